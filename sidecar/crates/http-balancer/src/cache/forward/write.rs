//! Forwards writes, and invalidates the objects that they modify.

use std::collections::HashSet;

use sidecar_s3_cache::CacheKey;

use super::CacheForwarder;
use crate::{
    cache::{
        body::BodyPrefix,
        deletion, form,
        key::{self, split_target},
        path,
        request::CacheAction,
        revocations::WriteGuard,
        write_scope::{self, WriteScope},
    },
    upstream::{Result, UpstreamExchange},
};

/// Headers that announce a compressed or chunk-signed body, in which names cannot be read.
const ENCODING_HEADERS: [&str; 2] = ["content-encoding", "x-amz-decoded-content-length"];

impl CacheForwarder<'_> {
    /// Forwards the request unchanged and, if it succeeds, evicts the objects it modified.
    pub(super) async fn handle_write(&mut self, action: CacheAction) -> Result<UpstreamExchange> {
        let max_len = match action {
            CacheAction::BatchDelete => deletion::MAX_BODY_BYTES,
            CacheAction::FormUpload => form::MAX_BODY_BYTES,
            _ => 0,
        };
        // Batch deletes and form uploads name the affected objects in the request body.
        let body = BodyPrefix::with_limit(max_len);
        let mut guard = self.cache.grant_lifetime().map(|_| WriteGuard::new(&self.cache.grants.revocations));
        // Without grants and public prefixes, every read is revalidated, so the names are not needed.
        if max_len > 0 && (guard.is_some() || !self.cache.public_prefixes.is_empty()) {
            self.upload.add_tap(Box::new(body.clone()));
        }
        if let Some(guard) = guard.as_mut().filter(|_| action == CacheAction::Write) {
            guard.revoke(self.write_scope(action, &[], &[]));
        }
        let upload_step = self.start_upload_step();
        let exchange = self.send_to_origin().await?;
        let names = self.names_in_body(action, &body.bytes());
        if let Some(guard) = &mut guard {
            guard.revoke(self.write_scope(action, &body.bytes(), &names));
        }
        if (200..400).contains(&self.response.status) {
            self.modified_keys(action, &names).into_iter().for_each(|key| self.cache.record_write(key));
        }
        let mut exchange = exchange.with_body_tap(guard);
        if let Some(tap) = upload_step.and_then(|step| self.finish_upload_step(step)) {
            exchange.add_body_tap(Box::new(tap));
        }
        Ok(exchange)
    }

    fn names_in_body(&self, action: CacheAction, body: &[u8]) -> Vec<String> {
        match action {
            CacheAction::BatchDelete => deletion::object_names(body).collect(),
            CacheAction::FormUpload => form::boundary(&self.request().fields)
                .and_then(|boundary| form::object_name(body, boundary))
                .into_iter()
                .collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the reads that the request may affect, before and after a route has rewritten its path.
    fn write_scope(&self, action: CacheAction, body: &[u8], names: &[String]) -> WriteScope {
        let request = self.request();
        let is_encoded = ENCODING_HEADERS.iter().any(|name| request.fields.get(name).is_some());
        let has_all_names = match action {
            CacheAction::Write => true,
            _ if is_encoded || names.is_empty() => false,
            CacheAction::BatchDelete => deletion::is_complete(body),
            _ => form::names_single_object(body),
        };
        let targets = [request.path()].into_iter().chain(self.upstream_request.edits.path);
        let is_object_write =
            |target| write_scope::is_object_write(request, target, action == CacheAction::FormUpload);
        if !has_all_names || !targets.clone().all(is_object_write) {
            return WriteScope::Everything;
        }
        let paths = targets.map(|target| split_target(target).0);
        if action == CacheAction::Write {
            return WriteScope::for_paths(request, paths);
        }
        let objects = paths.flat_map(|bucket| names.iter().map(move |name| path::object_path(bucket, name)));
        WriteScope::for_paths(request, objects)
    }

    /// Returns the cache keys of all objects that the request modified.
    fn modified_keys(&self, action: CacheAction, names: &[String]) -> HashSet<CacheKey> {
        let request = self.upstream_request.request;
        let edits = &self.upstream_request.edits;
        let origin = &self.storage.origin.id();
        let mut keys = HashSet::new();
        let public = self.is_public;
        // If the route overrides the site, host or path, reads on it use the cache only under a public
        // prefix. Outside such a prefix there is nothing to evict.
        let may_be_cached =
            public || self.upstream_request.site.is_none() && edits.host.is_none() && edits.path.is_none();
        if may_be_cached && action != CacheAction::BatchDelete {
            keys.insert(self.key);
            // Also evict the key that includes this request's query string, because a write invalidates its
            // whole target URI (RFC 9111, 4.4).
            keys.extend(key::for_request(request, origin, public));
        }
        // A route may rewrite the path for writes, so cover both the original and the rewritten target.
        let rewritten = (request.upstream_host(edits), edits.path.unwrap_or(request.path()));
        for (host, target) in [(request.host(), request.path()), rewritten] {
            let (path, _) = split_target(target);
            keys.extend(self.cache.cache_keys_for_public_path(host, path));
            for name in names {
                keys.extend(self.cache.cache_keys_for_public_path(host, &path::object_path(path, name)));
            }
        }
        // The write may also have changed the resources that its response names (RFC 9111, 4.4).
        let host = request.host();
        for reference in
            ["location", "content-location"].into_iter().filter_map(|name| self.response.fields.get(name))
        {
            let target = path::resolve_reference(reference, host, split_target(request.path()).0);
            let target =
                target.filter(|target| self.cache.public_prefixes.matches(host, split_target(target).0));
            keys.extend(target.map(|target| key::for_target(host, &target, origin)));
        }
        keys
    }
}
