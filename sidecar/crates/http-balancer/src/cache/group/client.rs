//! One worker's connections to the other members. It finds the member for a read, and notices when one hangs.

use std::{
    cell::RefCell,
    collections::VecDeque,
    future::poll_fn,
    io,
    pin::pin,
    rc::Rc,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use crds::names::cache_zones::{OWN_ZONE, TARGET_HEADER};
use futures::{
    FutureExt, StreamExt,
    future::{LocalBoxFuture, join_all},
    stream,
};
use sidecar_base::problem::Problem;
use sidecar_http_types::message::{RequestHead, ResponseHead};
use sidecar_net::buffer::SMALL_BUFFER_SIZE;
use tokio::{
    task::spawn_local,
    time::{Instant, sleep, timeout},
};

use super::{
    CacheGroup,
    members::{Availability, Member},
    protocol::{EtagDigest, Lookup, MemberError, Reply, parse_disk_id, parse_zone},
};
use crate::{
    cache::{CacheRequest, request::RequestedRange, stripes::parse_vouchers},
    stream::BufferedStream,
    upstream::RemoteCache,
};

/// How many more members are asked for bytes that their owner lacks. Bytes never move, so this keeps them in use
/// while the group grows to several times its size.
const EARLIER_OWNERS: usize = 7;
/// A timeout is counted in steps, so that a pause of this sidecar, such as CPU throttling, uses up only one.
const TIMEOUT_STEPS: u32 = 10;
/// The limit for a member that keeps serving other requests, and so is only busy.
const MAX_BUSY_STEPS: u32 = 10 * TIMEOUT_STEPS;
const MAX_CONCURRENT_PINGS: usize = 64;
const MAX_IDLE_CONNECTIONS: usize = 256;
const IDLE_TIMEOUT: Duration = Duration::from_secs(50);

pub(crate) struct GroupClient {
    pub(in crate::cache) group: Arc<CacheGroup>,
    /// Replaces this sidecar's zone, for a read that warms another.
    pub(in crate::cache) target_zone: Option<Arc<str>>,
    /// Oldest first.
    idle: Rc<RefCell<VecDeque<IdleConnection>>>,
}

struct IdleConnection {
    member: Arc<Member>,
    stream: BufferedStream,
    since: Instant,
}

/// Watches a member while it sends a body.
pub(in crate::cache) struct MemberResponse {
    client: Rc<GroupClient>,
    member: Arc<Member>,
    /// The number of bytes at which the body last paused, and the check that started then.
    pause: Option<(u64, LocalBoxFuture<'static, ()>)>,
}

impl GroupClient {
    pub(crate) fn new(group: &Arc<CacheGroup>) -> Rc<Self> {
        Rc::new(Self { group: Arc::clone(group), target_zone: None, idle: Rc::default() })
    }

    /// Returns a client for the zone that `request` names, or `None` for an ordinary read.
    pub(in crate::cache) fn for_target_zone(&self, request: &RequestHead) -> Option<Rc<Self>> {
        let zone = str::from_utf8(request.fields.get(TARGET_HEADER)?).ok()?;
        (self.group.zones.is_separate && zone != OWN_ZONE).then(|| {
            let group = Arc::clone(&self.group);
            Rc::new(Self { group, target_zone: Some(zone.into()), idle: Rc::clone(&self.idle) })
        })
    }

    fn zone(&self) -> Option<Arc<str>> {
        self.target_zone.clone().or_else(|| self.group.zones.home_zone(&self.group.members))
    }

    /// Returns the zones that have a copy besides this sidecar's.
    pub(in crate::cache) async fn other_zones(self: &Rc<Self>) -> Vec<Arc<str>> {
        if !self.group.zones.is_separate {
            return Vec::new();
        }
        self.identify_members().await;
        self.group.zones.other_zones(&self.group.members).into_iter().collect()
    }

    pub(in crate::cache) async fn connect_to(
        &self,
        member: Arc<Member>,
    ) -> Option<(Arc<Member>, BufferedStream)> {
        let stream = match self.checkout(&member) {
            Some(stream) => stream,
            None => self.supervise(&member, self.connect(&member)).await?,
        };
        Some((member, stream))
    }

    /// Returns the first member that has the bytes, or else the first that is willing to store them. Also returns the
    /// version if that member has stored all of them.
    pub(in crate::cache) async fn find_holder(
        self: &Rc<Self>,
        lookup: Lookup,
        stripe_bytes: u64,
    ) -> Option<(Arc<Member>, Option<EtagDigest>)> {
        self.identify_members().await;
        let zone = self.zone();
        let mut ranked = self.group.members.rank(lookup.placement_hash(), zone.as_deref());
        let rotation = lookup.rotation(stripe_bytes).checked_rem(ranked.len())?;
        ranked.rotate_left(rotation);
        let mut candidates = ranked.into_iter().filter(|member| self.is_usable(member));
        let mut willing = None;
        for count in [1, EARLIER_OWNERS] {
            let members: Vec<_> = candidates.by_ref().take(count).collect();
            let replies = join_all(members.iter().map(|member| self.ask(member, lookup))).await;
            for (member, reply) in members.into_iter().zip(replies) {
                // The reply may have been the first to name the member's zone.
                match reply.filter(|_| member.may_be_in(zone.as_deref())) {
                    Some(Reply::Held(complete)) => return Some((member, complete)),
                    Some(Reply::NotHeld) => willing = willing.or(Some((member, None))),
                    _ => {}
                }
            }
        }
        willing
    }

    /// Asks the members that a later stripe's request names whether the origin has authorized its read.
    pub(crate) async fn ask_vouchers(self: &Rc<Self>, classified: &CacheRequest, request: &RequestHead) {
        let Some(read) = classified.striped_read else { return };
        let authorized_reads = &self.group.cache.authorized_reads;
        let lookup = Lookup { key: classified.key, range: RequestedRange::Full, read: Some(read.id) };
        let members = self.group.members.current();
        for address in parse_vouchers(request) {
            if authorized_reads.find(read.id, lookup.key).is_none()
                && let Some(member) =
                    members.iter().find(|member| member.address == address && self.is_usable(member))
                && let Some(Reply::Authorized(version)) = self.ask(member, lookup).await
            {
                authorized_reads.record(read.id, lookup.key, version);
            }
        }
    }

    /// Asks new members for the IDs of their disks, so that they keep their rank when their address changes, and
    /// for the zones that discovery does not know.
    async fn identify_members(self: &Rc<Self>) {
        self.group.members.wait_until_joined().await;
        let members = self.group.members.in_zone(self.zone().as_deref());
        // The members of a policy either all have IDs or all lack them.
        let may_have_ids = self.group.is_reader || self.group.disk_id().is_some();
        let is_new = |member: &&Arc<Member>| {
            let needs_zone = self.group.zones.is_separate && member.zone().is_none();
            (may_have_ids || needs_zone) && !member.is_identified() && self.is_usable(member)
        };
        if members.iter().any(|member| is_new(&member)) {
            // Concurrent reads wait for one round of handshakes instead of starting their own.
            let _guard = self.group.identification.lock().await;
            stream::iter(members.iter().filter(is_new))
                .for_each_concurrent(MAX_CONCURRENT_PINGS, |member| self.ask(member, Lookup::PING).map(drop))
                .await;
        }
    }

    fn is_usable(self: &Rc<Self>, member: &Arc<Member>) -> bool {
        let availability = member.check_availability();
        if availability == Availability::NeedsProbe {
            let client = Rc::clone(self);
            let member = Arc::clone(member);
            spawn_local(async move { client.ask(&member, Lookup::PING).await });
        }
        availability == Availability::Usable
    }

    /// Resolves once a member fails a ping. That tells a hung member from one that waits for a slow origin.
    pub(in crate::cache) async fn wait_until_hung(&self, member: &Arc<Member>) {
        loop {
            let half = self.group.timeout() / 2;
            // The jitter lets one ping serve all reads that paused together.
            let started_at = Instant::now();
            sleep(half + half.mul_f64(fastrand::f64())).await;
            if !member.has_answered_since(started_at) && self.ask(member, Lookup::PING).await.is_none() {
                return;
            }
        }
    }

    /// Returns `None` if the member has failed.
    async fn ask(&self, member: &Arc<Member>, lookup: Lookup) -> Option<Reply> {
        if member.is_local {
            member.identify(self.group.disk_id(), self.group.zones.configured_zone.as_deref());
            return Some(self.group.answer(lookup).await);
        }
        let asking = async {
            // The member may just have closed an idle connection.
            if let Some(stream) = self.checkout(member)
                && let Ok(reply) = self.send_lookup(member, stream, lookup).await
            {
                return Ok(reply);
            }
            self.send_lookup(member, self.connect(member).await?, lookup).await
        };
        self.supervise(member, asking).await.inspect(|_| member.record_answer())
    }

    /// Limits the time of a request to a member, and records its failure.
    async fn supervise<T>(
        &self,
        member: &Member,
        request: impl Future<Output = Result<T, MemberError>>,
    ) -> Option<T> {
        // One of the cache's timeouts is for a handshake, and one for the reply.
        let step = self.group.timeout() * 2 / TIMEOUT_STEPS;
        let mut request = pin!(request);
        let mut result = Err(MemberError::TimedOut);
        let mut silent_steps = 0;
        for _ in 0..MAX_BUSY_STEPS {
            let started_at = Instant::now();
            if let Ok(finished) = timeout(step, &mut request).await {
                result = finished;
                break;
            }
            silent_steps = if member.has_answered_since(started_at) { 0 } else { silent_steps + 1 };
            if silent_steps == TIMEOUT_STEPS {
                break;
            }
        }
        result.inspect_err(|error| self.group.record_failure(member, error)).ok()
    }

    async fn connect(&self, member: &Member) -> Result<BufferedStream, MemberError> {
        let stream = Box::pin(self.group.tls.connect(member.address)).await?;
        member.record_activity();
        Ok(BufferedStream::new(stream.into()))
    }

    async fn send_lookup(
        &self,
        member: &Arc<Member>,
        mut stream: BufferedStream,
        lookup: Lookup,
    ) -> Result<Reply, MemberError> {
        let invalid = || {
            MemberError::Failed(Problem::new("invalid reply", "check that the port belongs to a cache group"))
        };
        stream.output.buffer_mut().extend_from_slice(lookup.serialize(&self.group.id).as_bytes());
        poll_fn(|context| stream.poll_send(context, &[])).await?;
        let mut response = ResponseHead::default();
        let length = loop {
            if poll_fn(|context| stream.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE)).await? == 0
            {
                return Err(io::Error::from(io::ErrorKind::ConnectionReset).into());
            }
            if let Some(length) =
                response.parse(stream.input(), &RequestHead::default()).map_err(|_| invalid())?
            {
                break length;
            }
        };
        stream.consume(length);
        let reply = Reply::parse(&response).ok_or_else(invalid)?;
        (reply != Reply::OtherGroup).ok_or(MemberError::OtherGroup)?;
        member.identify(parse_disk_id(&response), parse_zone(&response));
        if response.keep_alive {
            self.checkin(member, stream);
        }
        Ok(reply)
    }

    fn checkout(&self, member: &Arc<Member>) -> Option<BufferedStream> {
        let mut idle = self.idle.borrow_mut();
        loop {
            let index = idle.iter().rposition(|connection| Arc::ptr_eq(&connection.member, member))?;
            let mut stream = idle.remove(index)?.stream;
            if stream.is_idle_and_open() {
                return Some(stream);
            }
        }
    }

    fn checkin(&self, member: &Arc<Member>, stream: BufferedStream) {
        let mut idle = self.idle.borrow_mut();
        if idle.len() == MAX_IDLE_CONNECTIONS {
            idle.pop_front();
        }
        idle.push_back(IdleConnection { member: Arc::clone(member), stream, since: Instant::now() });
    }

    /// Returns `true` if connections are idle, or a request or ping holds another reference and may return one.
    pub(crate) fn needs_sweep(self: &Rc<Self>) -> bool {
        !self.idle.borrow().is_empty() || Rc::strong_count(self) > 1 || Rc::strong_count(&self.idle) > 1
    }

    pub(crate) fn evict_idle(&self) {
        self.idle
            .borrow_mut()
            .retain_mut(|idle| idle.since.elapsed() < IDLE_TIMEOUT && idle.stream.is_idle_and_open());
    }
}

impl MemberResponse {
    pub(in crate::cache) fn new(client: &Rc<GroupClient>, member: Arc<Member>) -> Self {
        Self { client: Rc::clone(client), member, pause: None }
    }
}

impl RemoteCache for MemberResponse {
    fn poll_hung(&mut self, context: &mut Context<'_>, received: u64) -> Poll<()> {
        self.pause.take_if(|(paused_at, _)| *paused_at != received);
        let (_, check) = self.pause.get_or_insert_with(|| {
            self.member.record_activity();
            let client = Rc::clone(&self.client);
            let member = Arc::clone(&self.member);
            (received, async move { client.wait_until_hung(&member).await }.boxed_local())
        });
        check.poll_unpin(context)
    }

    fn record_body_bytes(&self, count: u64) {
        self.client.group.cache.counters.group_bytes.fetch_add(count, Relaxed);
    }

    fn release(&self, stream: BufferedStream) {
        self.client.checkin(&self.member, stream);
    }
}
