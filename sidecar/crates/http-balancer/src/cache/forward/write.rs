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
    },
    upstream::{ForwardError, UpstreamExchange},
};

impl CacheForwarder<'_> {
    /// Forwards the request unchanged and, if it succeeds, evicts the objects it modified.
    pub(super) async fn handle_write(
        &mut self,
        action: CacheAction,
    ) -> Result<UpstreamExchange, ForwardError> {
        let max_len = match action {
            CacheAction::BatchDelete => deletion::MAX_BODY_BYTES,
            CacheAction::FormUpload => form::MAX_BODY_BYTES,
            _ => 0,
        };
        // Batch deletes and form uploads name the affected objects in the request body.
        let body = BodyPrefix::with_limit(max_len);
        // Capture the request body only if public prefixes are configured. Objects outside those prefixes are
        // revalidated after every write, so it does not have to evict them.
        if max_len > 0 && !self.cache.public_prefixes.is_empty() {
            self.upload.add_tap(Box::new(body.clone()));
        }
        let guard = self.cache.grant_lifetime().map(|_| self.cache.grants.begin_write());
        let exchange = self.send_to_origin().await?;
        if (200..400).contains(&self.response.status) {
            self.modified_keys(action, &body.bytes())
                .into_iter()
                .for_each(|key| self.cache.record_write(key));
        }
        Ok(exchange.with_body_tap(guard))
    }

    /// Returns the cache keys of all objects that the request modified.
    fn modified_keys(&self, action: CacheAction, body: &[u8]) -> HashSet<CacheKey> {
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
        let names: Vec<_> = match action {
            CacheAction::BatchDelete => deletion::object_names(body).collect(),
            CacheAction::FormUpload => form::boundary(&request.fields)
                .and_then(|boundary| form::object_name(body, boundary))
                .into_iter()
                .collect(),
            _ => Vec::new(),
        };
        // A route may rewrite the path for writes, so cover both the original and the rewritten target.
        let rewritten = (request.upstream_host(edits), edits.path.unwrap_or(request.path()));
        for (host, target) in [(request.host(), request.path()), rewritten] {
            let (path, _) = split_target(target);
            keys.extend(self.cache.cache_keys_for_public_path(host, path));
            for name in &names {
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
