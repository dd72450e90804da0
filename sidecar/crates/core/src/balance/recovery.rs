//! Lets a worker's clients wait briefly for a backend to recover when none is live, or for a pending site.

use std::{cell::Cell, time::Duration};

use tokio::{sync::Notify, time::timeout};

use super::{BackendPicker, site_startup::PENDING_SITE_TIMEOUT};

/// Maximum time that a client waits for a live backend.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of concurrent waiters. Further clients fail immediately.
const MAX_WAITERS: usize = 256;

#[derive(Default)]
pub struct RecoveryWaiters {
    picker_changed: Notify,
    waiter_count: Cell<usize>,
}

/// Counts a client as waiting until the guard is dropped, which also covers a canceled wait.
struct WaiterGuard<'a>(&'a Cell<usize>);

impl RecoveryWaiters {
    /// Wakes all waiters because the worker has a new picker.
    pub fn notify(&self) {
        self.picker_changed.notify_waiters();
    }

    /// Waits for the next picker while a site is pending. Returns `false` on timeout. Only the listener's
    /// connection limit bounds these waiters, because there is no outage.
    pub async fn wait_for_pending_site(&self) -> bool {
        timeout(PENDING_SITE_TIMEOUT + RECOVERY_TIMEOUT, self.picker_changed.notified()).await.is_ok()
    }

    /// Triggers health checks and waits until `is_live` returns `true`. Returns `false` on timeout, or
    /// immediately if there are no backends or too many waiters.
    pub async fn wait_for_backend<D>(&self, picker: &BackendPicker<D>, is_live: impl Fn() -> bool) -> bool {
        if picker.backends.is_empty() || self.waiter_count.get() >= MAX_WAITERS {
            return false;
        }
        let _waiting = WaiterGuard::new(&self.waiter_count);
        let mut changed = self.picker_changed.notified();
        picker.trigger_checks();
        let until_live = async {
            loop {
                changed.await;
                changed = self.picker_changed.notified();
                if is_live() {
                    return;
                }
            }
        };
        timeout(RECOVERY_TIMEOUT, until_live).await.is_ok()
    }
}

impl<'a> WaiterGuard<'a> {
    fn new(count: &'a Cell<usize>) -> Self {
        count.set(count.get() + 1);
        Self(count)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;

    use super::*;
    use crate::balance::{Backend, outcome::LatencyEstimate};

    #[tokio::test(start_paused = true)]
    async fn canceled_waiters_release_their_slots() {
        let recovery = RecoveryWaiters::default();
        let mut picker = BackendPicker::<()>::default();
        assert_eq!(
            recovery.wait_for_backend(&picker, || true).now_or_never(),
            Some(false),
            "there is no backend that could recover"
        );
        let address = "127.0.0.1:1".parse().unwrap();
        let backend = Backend::new("site".into(), address, None, Arc::default(), LatencyEstimate::default());
        picker.backends.push(Arc::new(backend));
        let wait = || Box::pin(recovery.wait_for_backend(&picker, || true));
        for _ in 0..2 {
            let mut waiting: Vec<_> = (0..MAX_WAITERS).map(|_| wait()).collect();
            assert!(waiting.iter_mut().all(|client| client.now_or_never().is_none()));
            assert_eq!(wait().now_or_never(), Some(false), "the waiter limit is reached");
        }
        let mut client = wait();
        assert!((&mut client).now_or_never().is_none());
        recovery.notify();
        assert!(client.await);
        assert!(!wait().await, "no backend recovers");
    }
}
