//! What the control loop says of its state, at /status and in metrics.

use crds::admin::{self, RefusedConfiguration};
use tokio::time::Instant;

use super::{Control, FIRST_RETRY, SLOWEST_RETRY, SYNC_TIMEOUT};
use crate::admin::{Refused, Status, health::reported};

impl Control {
    /// Reports on /status what is in use and what is not. Two sources may have given the same. One of which a listener
    /// is refused is not in use as a whole, and counts as refused.
    pub(super) fn report_configuration(&self) {
        let version = self.current.as_ref().map(|(version, _)| version);
        let generation = version.and_then(|version| Some(version.policy.as_ref()?.generation));
        let hash = version.map(|version| admin::hash(version.fingerprint));
        let mut refused: Vec<RefusedConfiguration> = self.refused.values().cloned().collect();
        refused.sort_by(|a, b| a.hash.cmp(&b.hash));
        refused.dedup_by(|a, b| a.hash == b.hash);
        let whole = self.refused_listeners.is_empty();
        if let Some(hash) = hash.clone().filter(|_| !whole) {
            refused.push(RefusedConfiguration { hash, problems: reported(&self.refused_listeners) });
        }
        self.health.configured(generation, hash.filter(|_| whole), refused);
    }

    /// Records which listeners are not as they should be. The first start waits for those that may still be opened.
    pub(super) fn report(&mut self, refused: Vec<Refused>) {
        for refused in refused.iter().filter(|refused| !self.refused_listeners.contains(refused)) {
            tracing::error!(listener = refused.listener, "{refused}");
        }
        let same = |one: &Refused, other: &Refused| one.listener == other.listener;
        for before in
            self.refused_listeners.iter().filter(|before| !refused.iter().any(|now| same(before, now)))
        {
            tracing::info!(listener = before.listener, "listener recovered");
        }
        self.refused_listeners = refused;
        self.report_configuration();
        self.metrics.listeners_refused(self.refused_listeners.len());
        let may_open = self.may_open();
        self.retry = may_open.then(|| {
            let pause = self.retry.map_or(FIRST_RETRY, |(_, pause)| SLOWEST_RETRY.min(pause * 2));
            (Instant::now() + pause, pause)
        });
        if !self.health.is_started() && (self.restarted || !may_open) {
            let limit = Instant::now() + SYNC_TIMEOUT;
            self.sync_until.get_or_insert(limit);
        }
        self.update_health();
    }

    /// Whether there are listeners that could be opened later without another configuration.
    pub(super) fn may_open(&self) -> bool {
        let Some((_, config)) = &self.current else { return false };
        let withheld = |listener: &String| config.withheld(listener).is_some();
        self.refused_listeners.iter().any(|refused| !withheld(&refused.listener))
    }

    /// Reports what the start waits for, or what is wrong after it.
    pub(super) fn update_health(&self) {
        self.metrics.set_service_fallbacks(self.discovery.fallbacks());
        self.health.refuse(self.refused_listeners.clone());
        if self.current.is_some() && !self.health.is_started() {
            let waiting = self.listeners.unsynced().into_iter();
            let waiting =
                waiting.map(|name| format!("listener {name}: not all of its backends are known yet"));
            let store = (!self.listeners.store().is_ready())
                .then(|| "the key-value store does not have yet what its peers have".to_owned());
            let identity = self.identity.is_missing().then(|| "the identity is not there yet".to_owned());
            let refused = self.refused_listeners.iter().map(ToString::to_string);
            let waiting = refused.chain(waiting).chain(store).chain(identity).chain(self.files.problems());
            self.health.set(Status::Starting(waiting.collect()));
        } else {
            let identity = self.identity.problem();
            self.health.lack_identity(identity.is_some());
            let remarks = identity.into_iter().chain(self.listeners.store().problem());
            let remarks = remarks.chain(self.files.problems()).chain(self.caches.problems());
            let remarks = remarks.chain(self.listeners.problems()).chain(self.credentials.problem());
            let remarks = remarks.chain(self.certificates.problems());
            self.health.remark(remarks.chain(self.discovery.problems()).collect());
        }
    }
}
