//! Passes large receive buffers on from finished exchanges to new sessions, without waiting until they are idle.

use std::{
    collections::VecDeque,
    rc::{Rc, Weak},
};

use sidecar_net::memory::BUDGET;

use super::{session::Upstream, session_buffer::room_for_full_sizes};

/// A worker's sessions whose responses did not need their large buffers, oldest first.
#[derive(Default)]
pub(super) struct SpareBuffers(VecDeque<Weak<Upstream>>);

impl SpareBuffers {
    /// Call this when a session has got a response.
    #[inline]
    pub(super) fn offer(&mut self, upstream: &Rc<Upstream>) {
        if upstream.buffer.borrow_mut().offer_if_spare() {
            if self.0.len() == self.0.capacity() {
                self.0.retain(|upstream| upstream.strong_count() > 0);
            }
            self.0.push_back(Rc::downgrade(upstream));
        }
    }

    /// Shrinks the oldest buffers until half the room is free, so that other workers find some too.
    pub(super) fn make_room(&mut self) {
        while BUDGET.reserved() >= room_for_full_sizes() / 2
            && let Some(upstream) = self.0.pop_front()
        {
            if let Some(upstream) = upstream.upgrade() {
                upstream.buffer.borrow_mut().shrink_if_spare(&upstream.socket);
            }
        }
    }
}
