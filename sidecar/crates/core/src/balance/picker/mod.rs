//! Builds a snapshot of a listener's backends and picks one for each request. Performs no I/O.
//!
//! The first site with a live backend receives all traffic. Within a site, the tiers are tried in order:
//! backends in the local zone, backends in other zones, and terminating backends.

mod learning;
mod next_attempt;
mod sticky;

use std::{
    fmt::Write as _,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use crds::{diagnosis::Code, mesh::EdgeProtocol};
use itertools::Itertools;
use sidecar_net::{HopChain, mesh::EdgeCounters};

pub use self::next_attempt::{AttemptRules, NextAttempt};
use self::sticky::SiteAffinity;
use super::{
    AttemptLog, Backend, BackendSet, BalancerConfig, Endpoint, HealthStatus, IdleConnectionSignals,
    InFlightGuard,
    cause::Cause,
    feedback::Spillover,
    hash::stable_hash,
    health::DownReason,
    member::BackendSnapshot,
    method::LbAlgorithm,
    shared::SharedBalancerState,
    site_fault::SiteFault,
    tier::{PickContext, Tier, WeightedBackend},
    zone,
};

/// Maximum number of distinct failure messages listed for a site.
const MAX_LISTED_FAILURES: usize = 3;

/// An immutable snapshot of a listener's backends, from which workers pick one for each request. The default has no
/// backends, and serves until the first snapshot is built.
#[derive(educe::Educe, getset::CopyGetters)]
#[educe(Default(bound(false)))]
pub struct BackendPicker<D> {
    /// The backends of all sites, including unavailable ones, for metrics and connection pools.
    pub backends: Vec<Arc<Backend<D>>>,
    /// The sites that have backends to pick from.
    sites: Vec<SiteTiers>,
    /// Indices into `sites` of the sites that may serve any request, in failover order.
    failover_order: Vec<usize>,
    /// The rest of the failover order if a pending site interrupts it. These sites keep their existing
    /// connections, but get no new traffic.
    sites_after_pending: Option<Vec<usize>>,
    pending_sites: Vec<SiteId>,
    /// The sites that serve only the routes that name them.
    route_only_sites: Vec<SiteId>,
    /// Whether requests go to the first site in `failover_order` unless a route names another.
    #[educe(Default = true)]
    uses_failover: bool,
    /// The version of the listener's routes that matches this picker's sites.
    #[getset(get_copy = "pub")]
    route_generation: u64,
    /// Explains unavailable backends, one line per site. Used in the response when no backend is available.
    #[educe(Default = NOT_DISCOVERED_MESSAGE.to_owned())]
    pub unavailable_message: String,
    /// The byte range of each site's line in `unavailable_message`.
    message_range_by_site: Vec<(SiteId, Range<usize>)>,
    /// The discovery result of each site, including those without backends.
    backend_sets: Vec<(SiteId, Arc<BackendSet>)>,
    /// The sites that have failing backends or none, in failover order.
    pub(super) faults: Vec<SiteFault>,
    /// Whether any site that takes part in failover has a backend that is not known to fail.
    pub(super) has_working_site: bool,
    #[educe(Default = LbAlgorithm::PowerOfTwoChoices)]
    algorithm: LbAlgorithm,
    hash_header: Option<Arc<str>>,
    /// Whether backends are picked by a hash of the request's path.
    #[getset(get_copy = "pub")]
    hashes_path: bool,
    /// Whether backends are picked by a hash of the client's address.
    #[getset(get_copy = "pub")]
    hashes_source_ip: bool,
    /// Maximum number of in-flight requests per backend.
    #[educe(Default = usize::MAX)]
    max_requests: usize,
    shared: Arc<SharedBalancerState>,
}

/// The request attributes that influence a pick.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PickHint {
    /// The [`stable_hash`](super::stable_hash) for consistent hashing. It is computed from the client's
    /// address or from a header, depending on the configuration. `None` if the request lacks that header.
    pub hash: Option<u64>,
    /// The only site that may serve the request, or `None` to use the failover order.
    pub site: Option<SiteId>,
}

/// Identifies a site by the hash of its name, so it is stable across snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SiteId(u64);

/// The result of picking a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PickResult {
    /// Index into [`BackendPicker::backends`].
    Backend(usize),
    /// All candidate backends are at their request limit.
    AtCapacity,
    NoBackend,
}

/// The reason that is reported before discovery has produced any result.
const NOT_DISCOVERED_MESSAGE: &str = "backends have not been discovered yet\n";

/// The non-empty tiers of one site.
struct SiteTiers {
    id: SiteId,
    /// The site's position in the failover order. 0 is the most preferred.
    priority: usize,
    /// `false` if all of the site's backends are ejected or unhealthy. Failover skips such a site, but a
    /// route that names it explicitly can still use it.
    is_available: bool,
    name: Arc<str>,
    tiers: Vec<Tier>,
    /// Share of requests that go to the first tier (the local backends), in thousandths. The second tier gets
    /// the rest.
    local_traffic_permille: usize,
    /// Set if the first two tiers are the local and the other zones, and their load counts.
    spillover: Option<Arc<Spillover>>,
    affinity: Option<SiteAffinity>,
    round_robin_counter: Arc<AtomicUsize>,
}

/// The input to [`BackendPicker::build`] for one site.
pub(super) struct SiteSnapshot<D> {
    pub(super) name: Arc<str>,
    pub(super) backend_set: Arc<BackendSet>,
    /// One entry per endpoint of `set`, in the same order.
    pub(super) backend_snapshots: Vec<BackendSnapshot<D>>,
    /// Whether traffic must wait for the site's discovery or first health checks.
    pub(super) is_pending: bool,
}

impl<D> BackendPicker<D> {
    /// Returns the lowercase name of the header to hash, or `None` if header hashing is not configured.
    pub fn hash_header(&self) -> Option<&str> {
        self.hash_header.as_deref()
    }

    /// Returns `true` if a site keeps all of the pod's requests on one backend.
    pub fn has_affinity(&self) -> bool {
        self.sites.iter().any(|site| site.affinity.is_some())
    }

    /// Picks a backend from the most preferred site and tier that has one. Backends that recently failed to
    /// connect are a last resort. Traffic fails over to the next site only in an outage, not when a site is
    /// at capacity.
    ///
    /// `random(n)` must return a number in `0..n`.
    pub fn pick(
        &self,
        hint: &PickHint,
        tried: impl Fn(&Backend<D>) -> bool,
        mut random: impl FnMut(usize) -> usize,
    ) -> PickResult {
        for site in self.candidate_sites(hint.site) {
            let is_preferred = |backend: &Backend<D>| !backend.is_last_resort() && !tried(backend);
            let is_reachable = |backend: &Backend<D>| !backend.is_unreachable() && !tried(backend);
            if let Some(picked) = self
                .pick_in_site(site, hint, &is_preferred, &mut random)
                .or_else(|| self.pick_in_site(site, hint, &is_reachable, &mut random))
            {
                return picked;
            }
        }
        self.candidate_sites(hint.site)
            .find_map(|site| self.pick_in_site(site, hint, &|backend| !tried(backend), &mut random))
            .unwrap_or(PickResult::NoBackend)
    }

    /// Returns `None` if none of the site's backends is allowed.
    fn pick_in_site(
        &self,
        site: &SiteTiers,
        hint: &PickHint,
        allowed: &impl Fn(&Backend<D>) -> bool,
        random: &mut impl FnMut(usize) -> usize,
    ) -> Option<PickResult> {
        if let Some(affinity) = &site.affinity
            && let Some(index) = affinity.pick(self, site, allowed)
        {
            return Some(PickResult::Backend(index));
        }
        // A hash must lead to the same backend, whatever this sidecar has learned.
        let is_free = hint.hash.is_none();
        let spilled = site.spillover.as_ref().filter(|_| is_free).map_or(0, |spillover| spillover.permille());
        let local_permille = site.local_traffic_permille.min(zone::PERMILLE - spilled);
        let mut draw = || hint.hash.unwrap_or_else(|| random(zone::PERMILLE) as u64) % zone::PERMILLE as u64;
        let is_local = local_permille >= zone::PERMILLE || draw() < local_permille as u64;
        let tiers = if is_local { [0, 1, 2] } else { [1, 0, 2] };
        let avoids_backends = is_free && self.shared.avoids_backends.load(Ordering::Relaxed);
        let min_acceptance = if avoids_backends { 1 + random(zone::PERMILLE) } else { 0 };
        let has_room = |index: usize| allowed(&self.backends[index]) && !self.is_at_capacity(index);
        for tier in tiers.iter().filter_map(|&tier| site.tiers.get(tier)) {
            // A backend that is avoided is still better than another tier.
            for min_acceptance in [min_acceptance, 0] {
                let is_accepted = |index: usize| self.backends[index].answers.acceptance() >= min_acceptance;
                let picked = tier.pick(&mut PickContext {
                    algorithm: self.algorithm,
                    hash: hint.hash,
                    round_robin_counter: &site.round_robin_counter,
                    eligible: |index| has_room(index) && (min_acceptance == 0 || is_accepted(index)),
                    load: |index: usize| self.backends[index].load(),
                    latency: &|index| self.backends[index].latency.as_micros(),
                    answers: &|index| &self.backends[index].answers,
                    random: &mut *random,
                });
                let Some(index) = picked else { continue };
                let may_relieve = min_acceptance > 0 && self.algorithm == LbAlgorithm::Adaptive;
                let relief = if may_relieve { self.find_relief(tier, index, min_acceptance) } else { None };
                return Some(PickResult::Backend(relief.filter(|&other| has_room(other)).unwrap_or(index)));
            }
        }
        let mut backends = site.tiers.iter().flat_map(Tier::backends);
        backends.any(|index| allowed(&self.backends[index])).then_some(PickResult::AtCapacity)
    }

    /// Counts a request as in flight on the backend at `index`. Returns `None` if another worker has taken
    /// the last slot since the pick.
    pub fn try_start_request(&self, index: usize) -> Option<InFlightGuard<D>> {
        let guard = self.backends[index].start_request();
        (guard.backend().in_flight() <= self.max_requests).then_some(guard)
    }

    /// Returns how many optional requests each backend can take. Half of its limits are kept for the others.
    pub fn spare_requests(&self) -> usize {
        let spare = |backend: &Backend<D>| {
            (self.max_requests.min(backend.max_connections()) / 2).saturating_sub(backend.in_flight())
        };
        self.backends.iter().map(|backend| spare(backend)).min().unwrap_or(0)
    }

    fn is_at_capacity(&self, index: usize) -> bool {
        self.backends[index].in_flight() >= self.max_requests
    }

    /// Returns the sites that may serve a request, in the order in which they are tried.
    fn candidate_sites(&self, pinned_site: Option<SiteId>) -> impl Iterator<Item = &SiteTiers> {
        let pinned_site = pinned_site.map(|id| self.sites.iter().find(|site| site.id == id));
        let order = if pinned_site.is_none() { self.failover_order.as_slice() } else { &[] };
        pinned_site.flatten().into_iter().chain(order.iter().map(|&index| &self.sites[index]))
    }

    /// Returns `true` if some backend has not been tried and has spare capacity.
    pub fn has_untried_backend(&self, hint: &PickHint, tried: impl Fn(&Backend<D>) -> bool) -> bool {
        let mut backends =
            self.candidate_sites(hint.site).flat_map(|site| &site.tiers).flat_map(Tier::backends);
        backends.any(|index| !tried(&self.backends[index]) && !self.is_at_capacity(index))
    }

    /// Returns `true` if `backend` is in `site` or, if that is `None`, in a site that may serve any request.
    pub fn is_in_scope(&self, backend: &Backend<D>, site: Option<SiteId>) -> bool {
        let own_site = SiteId::from_name(&backend.site);
        site.map_or_else(|| !self.route_only_sites.contains(&own_site), |site| site == own_site)
    }

    /// Returns `true` if a client's session stays on `backend`. Weight and load do not matter, and a sidecar
    /// that has yet to check the backend relies on the one that started the session. A failing backend keeps
    /// its sessions only while it is used as a last resort.
    pub fn keeps_sessions(&self, backend: &Backend<D>, site: Option<SiteId>) -> bool {
        let health = backend.health();
        if (health.is_usable() || health == HealthStatus::Pending) && !backend.is_ejected() {
            return self.is_in_scope(backend, site);
        }
        let mut in_rotation =
            self.candidate_sites(site).flat_map(|site| &site.tiers).flat_map(Tier::backends);
        in_rotation.any(|index| self.backends[index].id == backend.id)
    }

    /// Returns the index of a session's backend, unless it is unavailable, hung or at capacity.
    pub fn pick_for_session(&self, backend_id: u64, site: Option<SiteId>) -> Option<usize> {
        let index = self.backends.iter().position(|backend| backend.id == backend_id)?;
        let backend = &self.backends[index];
        (self.keeps_sessions(backend, site) && !backend.is_hung() && !self.is_at_capacity(index))
            .then_some(index)
    }

    /// Returns the IDs of the backends that would cause a proxy loop, because they point to a listener in
    /// `hops`.
    pub fn looping_backend_ids(&self, hops: Option<&Arc<HopChain>>) -> Vec<u64> {
        let Some(hops) = hops else { return Vec::new() };
        let backends =
            self.backends.iter().filter(|backend| backend.find_target_listener_in_hops(hops).is_some());
        backends.map(|backend| backend.id).collect()
    }

    /// Returns `true` if existing connections or sessions may stay on `backend`, because it is in rotation or
    /// only draining (weight 0).
    pub fn allows_existing_connections(&self, backend: &Backend<D>) -> bool {
        let Some(index) = self.backends.iter().position(|other| other.id == backend.id) else { return false };
        let drained = backend.weight() == 0 && backend.health().is_usable() && !backend.is_ejected();
        let sites = self.failover_order.iter().chain(self.sites_after_pending.iter().flatten());
        let mut in_rotation = sites.flat_map(|&site| &self.sites[site].tiers).flat_map(Tier::backends);
        drained || in_rotation.any(|other| other == index)
    }

    /// Returns `true` if `backend` is marked down and out of rotation. A backend that has left the set does
    /// not count as down.
    pub fn is_marked_down(&self, backend: &Backend<D>) -> bool {
        let is_listed = || self.backends.iter().any(|other| other.id == backend.id);
        backend.health().is_down() && is_listed() && !self.allows_existing_connections(backend)
    }

    /// Returns each backend's share of new traffic. The shares sum to 1. Backends in standby tiers have share
    /// 0, and backends out of rotation are omitted. Returns nothing for a site with session affinity.
    pub fn traffic_shares(&self) -> impl Iterator<Item = (&Arc<Backend<D>>, f64)> {
        self.candidate_sites(None).take(1).filter(|site| site.affinity.is_none()).flat_map(|site| {
            let local_share = site.local_traffic_permille as f64 / zone::PERMILLE as f64;
            let tiers = site.tiers.iter().zip([local_share, 1.0 - local_share, 0.0]);
            let shares = tiers.flat_map(|(tier, tier_share)| {
                tier.weight_shares().map(move |(index, share)| (index, tier_share * share))
            });
            shares.map(|(index, share)| (&self.backends[index], share))
        })
    }

    /// Records that a request has succeeded after the failures in `log`, which its session thus did not cause.
    pub fn record_successful_retry(&self, log: &AttemptLog) {
        let failed = self.backends.iter().filter(|backend| log.attempt_count(backend.id) > 0);
        failed.for_each(|backend| backend.failure_streak.clear_session());
    }

    /// Triggers an immediate health check of every backend, in case one has recovered.
    pub(crate) fn trigger_checks(&self) {
        for backend in &self.backends {
            backend.trigger_check();
        }
    }

    /// Triggers a health check of the backends of `site` that passed their last one. After a timeout, this
    /// shows whether the whole site is lost. Does nothing if there is no other site to fail over to.
    pub fn trigger_site_checks(&self, site: &str) {
        if self.failover_order.len() < 2 {
            return;
        }
        let backends =
            self.backends.iter().filter(|backend| &*backend.site == site && !backend.failed_last_check());
        backends.for_each(|backend| backend.trigger_check());
    }

    /// Returns the priority (starting at 0) and name of the site that receives the traffic. Returns `None` if
    /// no site is live or if failover is not used.
    pub fn active_site(&self) -> Option<(usize, &Arc<str>)> {
        let first = self.candidate_sites(None).next().filter(|_| self.uses_failover);
        first.map(|site| (site.priority, &site.name))
    }

    /// Returns the signals that worker threads use to ask each other to close idle connections. All pickers
    /// of a listener share these signals.
    pub fn idle_connection_signals(&self) -> &Arc<IdleConnectionSignals> {
        &self.shared.idle_connection_signals
    }

    /// Returns how many times the active site has changed since the listener was opened.
    pub fn failover_count(&self) -> u64 {
        self.shared.failover_count.load(Ordering::Relaxed)
    }

    /// Returns `true` if any backend can receive traffic.
    pub fn has_live_backend(&self) -> bool {
        !self.failover_order.is_empty()
    }

    /// Returns `true` if any backend can receive the request that `hint` describes.
    pub fn has_live_backend_for(&self, hint: &PickHint) -> bool {
        self.candidate_sites(hint.site).next().is_some()
    }

    /// Returns `true` if the request's failover order ends at a site that is still being discovered or checked.
    pub(crate) fn has_pending_site(&self, hint: &PickHint) -> bool {
        hint.site.map_or(self.sites_after_pending.is_some(), |site| self.pending_sites.contains(&site))
    }

    /// Returns `true` if the site has backends that can serve requests, or is still pending.
    pub fn is_site_available(&self, site: SiteId) -> bool {
        self.sites.iter().any(|other| other.id == site && other.is_available)
            || self.pending_sites.contains(&site)
    }

    /// Explains why no backend is available for the request that `hint` describes.
    pub fn unavailable_reason(&self, hint: &PickHint) -> &str {
        let Some(id) = hint.site else { return &self.unavailable_message };
        let line = self.message_range_by_site.iter().find(|(site, _)| *site == id);
        line.map_or(NOT_DISCOVERED_MESSAGE, |(_, line)| &self.unavailable_message[line.clone()])
    }

    /// Like [`Self::unavailable_reason`], for the problem that such requests amount to.
    pub fn unavailable_cause(&self, hint: &PickHint) -> Option<Cause> {
        let mut faults = self.faults.iter().filter(|fault| fault.is_total);
        let fault =
            faults.find(|fault| hint.site.is_none_or(|site| site == SiteId::from_name(&fault.site)))?;
        Some(Cause { code: Code::NoBackends, ..fault.cause.clone() })
    }

    /// Returns `true` if traffic would go to the site if it worked.
    pub(super) fn is_preferred_to_active_site(&self, site: &str) -> bool {
        let id = SiteId::from_name(site);
        let priority = self.backend_sets.iter().position(|(other, _)| *other == id);
        let is_earlier = self.active_site().is_some_and(|(active, _)| priority < Some(active));
        !self.route_only_sites.contains(&id) && (is_earlier || !self.has_working_site)
    }

    pub(super) fn has_several_sites(&self) -> bool {
        self.backend_sets.len() > 1
    }

    /// Returns the Service that all sites lead to, as `NAMESPACE/NAME`.
    pub(super) fn sole_service(&self) -> Option<&str> {
        let mut services = self.backend_sets.iter().map(|(_, set)| {
            set.service.as_ref().filter(|_| set.sources.len() <= 1).map(|(service, _)| &**service)
        });
        let first = services.next()??;
        services.all(|service| service == Some(first)).then_some(first)
    }

    pub(super) fn has_service(&self) -> bool {
        self.backend_sets.iter().any(|(_, set)| set.service.is_some())
    }

    /// Returns the mesh's edge for a call that found no backend. It names the Service of the preferred site.
    pub fn unsent_mesh_edge(&self, hint: &PickHint, protocol: EdgeProtocol) -> Option<Arc<EdgeCounters>> {
        let (_, set) = self.backend_sets.iter().find(|(id, _)| hint.site.is_none_or(|site| site == *id))?;
        let (service, port) = set.service.as_ref()?;
        set.tunnels.as_ref()?.unsent_edge(service, *port, protocol)
    }
}

impl SiteId {
    pub fn from_name(name: &str) -> Self {
        Self(stable_hash(name.as_bytes()))
    }

    /// Returns the hash of the site's name, which is the same in every sidecar.
    pub fn as_u64(self) -> u64 {
        self.0
    }
}

/// Builds a picker from the backend sets and the health of each backend.
impl<D> BackendPicker<D> {
    /// Groups the backends of each site into tiers, sets the failover order, and records why backends are
    /// unavailable.
    pub(super) fn build(
        states: &[SiteSnapshot<D>],
        config: &BalancerConfig,
        shared: &Arc<SharedBalancerState>,
    ) -> Self {
        let mut picker = Self {
            algorithm: config.algorithm,
            hash_header: config.hash_header.clone(),
            hashes_path: config.hashes_path,
            hashes_source_ip: config.hashes_source_ip(),
            max_requests: config.limits.max_requests,
            uses_failover: config.uses_failover,
            route_generation: config.route_generation,
            shared: Arc::clone(shared),
            unavailable_message: String::new(),
            ..Self::default()
        };
        let mut ejected = None;
        let mut panicking = None;
        let mut denied = None;
        for (priority, site) in states.iter().enumerate() {
            let first = picker.backends.len();
            picker.backends.extend(site.backend_snapshots.iter().map(|member| Arc::clone(&member.backend)));
            let tier = |is_in_tier: &dyn Fn(&BackendSnapshot<D>, &Endpoint) -> bool| {
                let members = (first..).zip(&site.backend_snapshots).zip(&site.backend_set.endpoints);
                let members = members.filter(|((_, member), endpoint)| is_in_tier(member, endpoint));
                let weighted = |((backend, member), _): ((usize, &BackendSnapshot<D>), _)| WeightedBackend {
                    backend_index: backend,
                    weight: member.weight,
                    address_hash: stable_hash(member.backend.address.to_string().as_bytes()),
                };
                Tier::new(members.map(weighted).collect(), config.algorithm)
            };
            let serving = |member: &BackendSnapshot<D>| member.is_usable() && !member.ejected;
            let zone = zone::locality_split(
                config.traffic_distribution,
                &site.backend_snapshots,
                &site.backend_set.endpoints,
            );
            let tiers = [
                tier(&|member, endpoint| serving(member) && !endpoint.terminating && zone.is_local(endpoint)),
                tier(&|member, endpoint| {
                    serving(member) && !endpoint.terminating && !zone.is_local(endpoint)
                }),
                tier(&|member, endpoint| serving(member) && endpoint.terminating),
            ];
            let has_zones = tiers[0].is_some() && tiers[1].is_some();
            let local_permille = if has_zones { zone.local_traffic_permille } else { zone::PERMILLE };
            let spillover = (has_zones && config.spills_by_load)
                .then(|| shared.spillovers.get_or_insert_with(Arc::clone(&site.name), Spillover::default));
            let tiers: Vec<_> = tiers.into_iter().flatten().collect();
            let id = SiteId::from_name(&site.name);
            let name = || Arc::clone(&site.name);
            let affinity = site
                .backend_set
                .affinity_timeout
                .map(|timeout| SiteAffinity::for_site(&site.name, timeout, shared));
            let site_tiers = |tiers, local_permille, is_available| SiteTiers {
                id,
                priority,
                is_available,
                name: name(),
                tiers,
                local_traffic_permille: local_permille,
                spillover: spillover.clone(),
                affinity: affinity.clone(),
                round_robin_counter: shared.round_robin_counter(&site.name),
            };
            let last_resort = |tier| site_tiers(vec![tier], zone::PERMILLE, false);
            let ejected_tiers = || tier(&|member, _| member.is_usable() && member.ejected).map(last_resort);
            let panic_tiers = || {
                let failed = HealthStatus::Down(DownReason::CheckFailed);
                tier(&|member, _| member.health == failed && member.weight > 0).map(last_resort)
            };
            let denied_tiers = || {
                let denied = HealthStatus::Denied { needs_role: false };
                tier(&|member, _| member.health == denied && member.weight > 0).map(last_resort)
            };
            let is_failover_site = config.is_failover_site(&site.name);
            if !tiers.is_empty() {
                let order = picker.sites_after_pending.as_mut().unwrap_or(&mut picker.failover_order);
                order.extend(is_failover_site.then_some(picker.sites.len()));
                picker.sites.push(site_tiers(tiers, local_permille, true));
            } else if site.is_pending {
                picker.pending_sites.push(id);
                if is_failover_site && config.uses_failover {
                    picker.sites_after_pending.get_or_insert_default();
                }
            } else if config.has_site_routes {
                // A route that names this site cannot fail over to another site. Give such routes the ejected
                // or unhealthy backends as a last resort.
                let failing = ejected_tiers().or_else(|| panic_tiers().filter(|_| config.panic_mode));
                picker.sites.extend(failing.or_else(denied_tiers));
            }
            picker.backend_sets.push((id, Arc::clone(&site.backend_set)));
            picker.append_unavailable_reasons(site);
            let fault = SiteFault::new(&site.name, &site.backend_set, &site.backend_snapshots);
            picker.has_working_site |= is_failover_site && fault.as_ref().is_none_or(|fault| !fault.is_total);
            picker.faults.extend(fault.filter(|_| !config.allows_no_live_backend));
            if !is_failover_site {
                picker.route_only_sites.push(id);
                continue;
            }
            ejected = ejected.or_else(ejected_tiers);
            denied = denied.or_else(denied_tiers);
            if !site.backend_snapshots.is_empty() {
                panicking = panic_tiers();
            }
        }
        if picker.failover_order.is_empty() && picker.sites_after_pending.is_none() {
            // No healthy backend is left, so use backends that may still work. Prefer ejected backends. If
            // there are none and panic mode is enabled, use the last site's unhealthy backends.
            if let Some(last) = ejected.or_else(|| panicking.filter(|_| config.panic_mode)).or(denied) {
                picker.failover_order.push(picker.sites.len());
                picker.sites.push(SiteTiers { is_available: true, ..last });
            }
        }
        picker
    }

    fn append_unavailable_reasons(&mut self, site: &SiteSnapshot<D>) {
        let mut reasons: Vec<String> =
            site.backend_set.unavailable_sources.iter().map(ToString::to_string).collect();
        let total = site.backend_snapshots.len();
        let down = site.backend_snapshots.iter().filter(|member| member.health.is_down());
        let failures = summarize_failures(down.clone().filter_map(BackendSnapshot::check_error));
        if !failures.is_empty() {
            let down = down.count();
            reasons.push(match (down, total) {
                (_, 1) => format!("the only backend failed its last check: {failures}"),
                _ if down == total => format!("all {total} backends failed their last check: {failures}"),
                _ => format!("{down} of {total} backends failed their last check: {failures}"),
            });
        }
        let denied = site.backend_snapshots.iter().find(|member| member.health.is_denied());
        reasons.extend(denied.and_then(BackendSnapshot::check_error).map(str::to_owned));
        let pending =
            site.backend_snapshots.iter().filter(|member| member.health == HealthStatus::Pending).count();
        if pending > 0 {
            reasons.push(match total {
                1 => "the only backend has not been checked yet".to_owned(),
                _ => format!("{pending} of {total} backends have not been checked yet"),
            });
        }
        let drained = site.backend_snapshots.iter().filter(|member| member.weight == 0).count();
        if drained > 0 {
            reasons.push(format!("{drained} of {total} backends have weight 0 and receive no requests"));
        }
        if reasons.is_empty() && total == 0 {
            reasons.push(
                if site.backend_set.synced {
                    "no backends found"
                } else {
                    "backends have not been discovered yet"
                }
                .to_owned(),
            );
        }
        if !reasons.is_empty() {
            let start = self.unavailable_message.len();
            // Writing to a String cannot fail.
            let _ = writeln!(self.unavailable_message, "site {}: {}", site.name, reasons.join("; "));
            self.message_range_by_site
                .push((SiteId::from_name(&site.name), start..self.unavailable_message.len()));
        }
    }
}

/// Lists the distinct failure messages. If there are several, each is followed by its count.
fn summarize_failures<'a>(failures: impl Iterator<Item = &'a str>) -> String {
    let mut counts: Vec<(&str, usize)> = Vec::new();
    for failure in failures {
        match counts.iter().position(|(other, _)| *other == failure) {
            Some(index) => counts[index].1 += 1,
            None if counts.len() < MAX_LISTED_FAILURES => counts.push((failure, 1)),
            None => {}
        }
    }
    match counts[..] {
        [(failure, _)] => failure.to_owned(),
        _ => counts.iter().map(|(failure, count)| format!("{failure} ({count})")).join(", "),
    }
}

#[cfg(test)]
mod tests;
