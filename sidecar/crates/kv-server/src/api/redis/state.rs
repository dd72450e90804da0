//! The state that all Redis clients of a store share.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use gossip::database::DATABASE_COUNT;

use super::{script_cache::ScriptCache, subscribers::Subscribers};
use crate::keep_alive::KeepAlive;

#[derive(Default)]
pub(crate) struct ServerState {
    pub(in crate::api) keep_alive: Rc<KeepAlive>,
    pub(super) subscribers: Rc<Subscribers>,
    pub(super) scripts: RefCell<ScriptCache>,
    pub(super) client_count: Cell<usize>,
    pub(super) commands: Cell<u64>,
    pub(super) hits: Cell<u64>,
    pub(super) misses: Cell<u64>,
    /// The sizes that `INFO` reports, and the monotonic time until which it reuses them.
    pub(super) database_sizes: Cell<(DatabaseSizes, Duration)>,
}

impl ServerState {
    pub(crate) fn new(keep_alive: KeepAlive, subscribers: Rc<Subscribers>) -> Self {
        Self { keep_alive: Rc::new(keep_alive), subscribers, ..Self::default() }
    }

    pub(super) fn record_lookup(&self, is_hit: bool) {
        let counter = if is_hit { &self.hits } else { &self.misses };
        counter.update(|count| count + 1);
    }
}

pub(super) type DatabaseSizes = [DatabaseSize; DATABASE_COUNT as usize];

#[derive(Clone, Copy, Default)]
pub(super) struct DatabaseSize {
    pub(super) keys: usize,
    pub(super) expiring_keys: usize,
}
