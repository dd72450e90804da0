//! The end of a partition, when two primaries meet. The side with the lower term finishes its batches, and then brings
//! its effects to the other primary before that one runs any of its requests.

use std::time::Duration;

use crate::{
    clock::Now,
    node::{Node, output::ConnectionId},
    wire::{OrderMessage, Position, Term},
};

/// How long a side may take to finish. The other primary skips it after [`super::PATIENCE`].
const MAX_FINISHING: Duration = Duration::from_millis(750);

impl Node {
    /// Returns whether this node's term still works, and so ends before it adopts that of the peer on `id`.
    pub(super) fn defer_term(&mut self, now: Now, id: ConnectionId, term: Term) -> bool {
        let followed = self.order.following.as_ref().filter(|following| following.applied().is_some());
        let followed = followed.map(|following| following.connection).filter(|primary| *primary != id);
        let is_working = self.with_primary(|primary, node| primary.carry_on_without(node, id));
        if !is_working.unwrap_or_else(|| followed.is_some() && self.hears_primary(now)) {
            return false;
        }
        if let Some(primary) = followed.filter(|_| self.order.rival.is_none()) {
            self.send_order(now, primary, OrderMessage::Stranded);
        }
        let (rival, _) = self.order.rival.get_or_insert((term, self.order.awake + MAX_FINISHING));
        *rival = term.max(*rival);
        true
    }

    pub(super) fn adopt_rival_if_due(&mut self, now: Now) {
        let order = &mut self.order;
        let is_working =
            order.following.is_some() || order.primary.as_ref().is_some_and(|own| own.is_waiting());
        if let Some((term, _)) = order.rival.take_if(|(_, deadline)| !is_working || order.awake >= *deadline)
        {
            self.adopt_term(now, term);
        }
    }

    /// Returns whether a node at `position` may have effects that the current term has begun without.
    pub(super) fn has_diverged(&self, position: Position) -> bool {
        let is_earlier = ![Term::default(), self.order.term].contains(&position.term);
        is_earlier && self.order.base.is_some_and(|base| position.term != base.term || position > base)
    }
}
