//! Pools the disks of several sidecars. A read goes to one member, which handles it like that of its own client, so
//! the origin still authorizes it. There is no shared index and no invalidation: members that disagree about where
//! bytes belong only cause a second download. A sidecar without a disk is a reader, which only asks the members.
//!
//! With `asPod`, the client's sidecar signs the read for the origin, but sends it with the client's host and path. The
//! member derives the origin's address from those, so a signature for another object cannot fill this one's entry.

mod authorized_reads;
mod client;
mod members;
mod protocol;
mod reserved_stripes;
mod tls;
mod zones;

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use crds::diagnosis::SidecarProblem;
use quick_cache::sync::Cache as Map;
use sidecar_base::problem::Problem;
use sidecar_core::discovery::BackendSetReceiver;
use sidecar_http_types::message::{Method, RequestHead};
use sidecar_net::{limits::LogThrottle, tls::TlsStore};
use sidecar_s3_cache::CacheKey;

pub(super) use self::{
    authorized_reads::AuthorizedReads, client::MemberResponse, members::Member, protocol::EtagDigest,
    reserved_stripes::ReservedStripes,
};
pub(crate) use self::{
    client::GroupClient,
    protocol::{Lookup, MemberError, Reply},
    zones::ZonePolicy,
};
use self::{members::MemberList, protocol::GroupId, tls::GroupTls};
pub(crate) use super::stripes::MEMBER_HEADERS;
use super::{
    CacheRequest, HttpCacheLayer, degraded,
    request::{CacheAction, RequestedRange},
    signing::SIGNATURE_HEADERS,
    storage::ReadMode,
    stripes::{self, MAX_AGE_HEADER, PAUSE_HEADER, PRINCIPAL_HEADER, ReadId, StripedRead, parse_header},
};
use crate::{context::RequestContext, upstream::read::SpanKind};

/// A member holds a longer range if it has this fraction of a stripe at its start. With less, the bytes that a client
/// reads ahead would draw the next stripe to the same member.
const HELD_STRIPE_DIVISOR: u64 = 4;
const MAX_UNSHARED_KEYS: usize = 4096;

/// One listener's view of its group.
pub(crate) struct CacheGroup {
    listener: String,
    /// Whether this sidecar only uses the disks of others.
    is_reader: bool,
    pub(crate) id: GroupId,
    pub(crate) cache: Arc<HttpCacheLayer>,
    pub(crate) tls: GroupTls,
    pub(crate) zones: ZonePolicy,
    members: MemberList,
    /// Held while new members are asked for their IDs.
    identification: tokio::sync::Mutex<()>,
    /// URLs whose responses can be neither stored nor resumed, so that another hop would only add a risk.
    pub(super) unshared_keys: Map<CacheKey, ()>,
    log_throttle: LogThrottle,
}

impl CacheGroup {
    /// Returns `None` if the cache has no group.
    pub(crate) fn new(
        listener: &str,
        cache: &Arc<HttpCacheLayer>,
        endpoints: BackendSetReceiver,
        zones: ZonePolicy,
        tls: &TlsStore,
    ) -> Result<Option<Self>, Problem> {
        let Some(settings) = &cache.settings.group else { return Ok(None) };
        let is_reader = cache.settings.is_group_reader();
        let name = (!is_reader).then_some(cache.settings.name.as_str());
        Ok(Some(Self {
            is_reader,
            listener: listener.to_owned(),
            id: GroupId::new(listener, name, &cache.storage.origin.backends_digest, cache.signs_as_pod()),
            cache: Arc::clone(cache),
            tls: GroupTls::new(settings, tls)?,
            zones,
            members: MemberList::new(settings, is_reader, endpoints),
            identification: tokio::sync::Mutex::default(),
            unshared_keys: Map::new(MAX_UNSHARED_KEYS),
            log_throttle: LogThrottle::default(),
        }))
    }

    fn timeout(&self) -> Duration {
        self.cache.settings.settings.timeout.as_std()
    }

    pub(crate) fn disk_id(&self) -> Option<u64> {
        self.cache.storage.disk_id()
    }

    /// Returns this sidecar's address among the members.
    pub(super) fn local_address(&self) -> Option<SocketAddr> {
        self.members.current().iter().find(|member| member.is_local).map(|member| member.address)
    }

    /// Returns the members that this sidecar's reads may go to.
    fn nearby_members(&self) -> Vec<Arc<Member>> {
        self.members.in_zone(self.zones.home_zone(&self.members).as_deref())
    }

    /// Returns whether this sidecar has the bytes or is downloading them, or whether it can vouch for a read.
    pub(crate) async fn answer(&self, lookup: Lookup) -> Reply {
        let Lookup { key, range, read } = lookup;
        if let Some(id) = read.filter(|_| lookup.asks_for_authorization()) {
            return self.cache.authorized_reads.find(id, key).map_or(Reply::NotHeld, Reply::Authorized);
        }
        let reserved = &self.cache.reserved_stripes;
        reserved.release_expired();
        if let (Some(id), RequestedRange::FirstToLast(first, Some(last))) = (read, range)
            && let Some(record) = reserved.find(id, first..last.saturating_add(1))
        {
            return Reply::Held(record.version.etag.as_deref().map(EtagDigest::new));
        }
        let storage = &self.cache.storage;
        if !storage.has_working_disk() {
            return Reply::Declined;
        }
        if let Some(load) = storage.load(key) {
            load.await;
        }
        let held = storage.object_record(&key).and_then(|record| {
            let range = range.resolve(record.version.size)?;
            let start = range.start..range.end.min(range.start + self.stripe_bytes() / HELD_STRIPE_DIVISOR);
            storage.cached_prefix(&record, &start, SpanKind::Shared).filter(|cached| *cached == start)?;
            let is_complete =
                storage.cached_prefix(&record, &range, SpanKind::Stored).as_ref() == Some(&range);
            if let Some(id) = read.filter(|_| is_complete)
                && let Some(body) = storage.start_read(&record, range, ReadMode::WithoutLookup, true)
            {
                reserved.reserve(id, Arc::clone(&record), body, self.max_fill_bytes());
            }
            Some(record.version.etag.as_deref().filter(|_| is_complete).map(EtagDigest::new))
        });
        match held {
            Some(complete) => Reply::Held(complete),
            None if storage.has_writable_disk() => Reply::NotHeld,
            None => Reply::Declined,
        }
    }

    /// Returns `None` for anything but a read that members may pass to each other.
    pub(crate) fn classify(&self, request: &RequestHead, context: &RequestContext) -> Option<CacheRequest> {
        let mut classified = self.cache.classify(request, request.uses_connection_auth, context)?;
        let max_age = parse_header(&request.fields, MAX_AGE_HEADER);
        classified.grant_lifetime = classified.grant_lifetime.min(max_age.map(Duration::from_millis));
        classified.striped_read =
            StripedRead::parse_id(request).map(|id| match request.fields.get("range") {
                Some(_) => StripedRead::for_range(id, request),
                None => self.striped_read(id),
            });
        classified.can_pause = request.fields.get(PAUSE_HEADER).is_some();
        classified.is_from_own_account = self.tls.has_member_account(context.peer.identity.as_ref());
        if self.cache.signs_as_pod() {
            classified.claimed_principal =
                Some(hex::FromHex::from_hex(request.fields.get(PRINCIPAL_HEADER)?).ok()?);
        }
        let is_read = request.method == Method::Head
            || matches!(classified.action, CacheAction::Read(_) | CacheAction::ReadPart(_));
        (is_read && !classified.is_public).then_some(classified)
    }

    /// Returns the header lines of the sender's signature, if the member must use that instead of its own identity.
    pub(crate) fn relayed_signature(&self, request: &RequestHead) -> Option<Vec<u8>> {
        let line = |name: &str| Some([name.as_bytes(), b": ", request.fields.get(name)?, b"\r\n"].concat());
        self.cache.signs_as_pod().then(|| SIGNATURE_HEADERS.into_iter().filter_map(line).flatten().collect())
    }

    pub(super) fn start_striped_read(&self) -> Option<StripedRead> {
        StripedRead::random_id().map(|id| self.striped_read(id))
    }

    fn striped_read(&self, id: ReadId) -> StripedRead {
        StripedRead::new(id, self.max_fill_bytes(), self.nearby_members().len())
    }

    pub(super) fn stripe_bytes(&self) -> u64 {
        stripes::stripe_bytes(self.max_fill_bytes())
    }

    fn max_fill_bytes(&self) -> u64 {
        self.cache.storage.max_parallel_fill_bytes().unwrap_or_default()
    }

    fn record_failure(&self, member: &Member, error: &MemberError) {
        if member.record_failure(error) && !self.is_expected(error) {
            self.cache.counters.group_failures.fetch_add(1, Relaxed);
            if self.log_throttle.should_log() {
                tracing::warn!(
                    listener = self.listener,
                    "skipping cache group member {}: {}",
                    member.address,
                    self.describe(error)
                );
            }
        }
    }

    /// One policy can select several workloads, which then form separate groups.
    fn is_expected(&self, error: &MemberError) -> bool {
        *error == MemberError::OtherAccount && !self.is_reader
    }

    /// A member rejects a reader by closing the connection.
    fn describe(&self, error: &MemberError) -> Problem {
        match error {
            MemberError::Failed(cause) if self.is_reader => Problem::new(
                cause.message.clone(),
                "check that its cache.group.readers lists this ServiceAccount",
            ),
            _ => error.into(),
        }
    }

    pub(crate) fn usable_member_count(&self) -> usize {
        self.nearby_members().iter().filter(|member| !member.has_failed()).count()
    }

    pub(crate) fn problem(&self) -> Option<SidecarProblem> {
        self.member_problem().or_else(|| {
            let context = format!("listener {} cannot use its cache group by zone", self.listener);
            Some(degraded(&self.listener, self.zones.problem(&self.members)?.with_context(context)))
        })
    }

    fn member_problem(&self) -> Option<SidecarProblem> {
        let members = self.nearby_members();
        let is_alone = members.iter().all(|member| member.is_local || member.has_failed());
        members.iter().find_map(|member| match member.lasting_error()? {
            error if self.is_expected(&error) => None,
            // That pod may still be starting, or may not have this listener.
            MemberError::Refused if !is_alone => None,
            error => {
                let context =
                    format!("listener {} cannot use cache group member {}", self.listener, member.address);
                Some(degraded(&self.listener, self.describe(&error).with_context(context)))
            }
        })
    }
}
