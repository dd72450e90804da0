//! Tells the peers that the primary is alive while a long request keeps the store's thread from answering them.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct KeepAlive {
    send: Option<Box<dyn Fn()>>,
    /// When the work began, and when the peers were last told. `None` between requests.
    busy: Cell<Option<(Instant, Instant)>>,
}

impl KeepAlive {
    pub(crate) fn new(send: impl Fn() + 'static) -> Self {
        Self { send: Some(Box::new(send)), busy: Cell::new(None) }
    }

    pub(crate) fn during(&self, work: impl FnOnce()) {
        let now = Instant::now();
        self.busy.set(Some((now, now)));
        work();
        self.busy.set(None);
    }

    /// Call this often during work that can take long.
    #[inline]
    pub(crate) fn pulse(&self) {
        if let Some(((started_at, sent_at), send)) = self.busy.get().zip(self.send.as_ref())
            && sent_at.elapsed() >= INTERVAL
        {
            send();
            self.busy.set(Some((started_at, Instant::now())));
        }
    }

    pub(crate) fn busy_time(&self) -> Duration {
        self.busy.get().map_or(Duration::ZERO, |(started_at, _)| started_at.elapsed())
    }
}
