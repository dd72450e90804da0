//! Publish and subscribe. Topics and messages are opaque bytes.
//!
//! Each node tells the primary how many subscribers it has for each topic. A message is published by a request, and
//! reaches every node after that request's other effects, at most once.

use std::{collections::BTreeMap, mem};

use crate::{
    clock::Now,
    node::{Node, output::ConnectionId},
    wire::OrderMessage,
};

/// Nothing more is published while this many bytes wait for the driver.
const MAX_PENDING_BYTES: usize = 8 << 20;

/// The number of subscribers of each topic that has any.
pub type Subscriptions = BTreeMap<Box<[u8]>, u64>;

#[derive(Debug, Default)]
pub(super) struct Messages {
    own: Subscriptions,
    /// The messages of the batch that is being executed.
    pub(super) published: Vec<Vec<u8>>,
    pub(super) arrived: Vec<Vec<u8>>,
    pending_bytes: usize,
    /// Whether this node has missed effects, which may have included messages.
    pub(super) has_gap: bool,
}

impl Node {
    pub fn set_subscriber_count(&mut self, now: Now, topic: &[u8], count: u64) {
        set_count(&mut self.order.messages.own, topic, count);
        let term = self.order.term;
        let informed = self.connections.iter().filter(|(_, peer)| peer.subscriptions_sent_in == Some(term));
        for id in informed.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.send_order(now, id, OrderMessage::Subscribers { topic, count });
        }
    }

    /// Returns the subscriptions of this node, and of its followers if it is the primary.
    pub fn subscriptions(&self) -> impl Iterator<Item = &Subscriptions> {
        let streams = self.order.primary.iter().flat_map(|primary| primary.connections());
        let followers = streams.filter_map(|id| Some(&self.connections.get(&id)?.subscriptions));
        followers.chain([&self.order.messages.own])
    }

    /// Sends a message, which is not empty, to this node, and to all others if a request is being executed. Returns
    /// `false` if too many are pending.
    pub fn publish(&mut self, message: Vec<u8>) -> bool {
        let messages = &mut self.order.messages;
        if messages.pending_bytes >= MAX_PENDING_BYTES {
            return false;
        }
        messages.pending_bytes += message.len() + size_of_val(&message);
        if self.order.effects.is_recording {
            messages.published.push(message.clone());
        }
        messages.arrived.push(message);
        true
    }

    /// Returns the messages that have arrived since the last call, and whether others may have been lost.
    pub fn take_messages(&mut self) -> (Vec<Vec<u8>>, bool) {
        let messages = &mut self.order.messages;
        messages.pending_bytes = 0;
        (mem::take(&mut messages.arrived), mem::take(&mut messages.has_gap))
    }

    /// Sends all subscriptions if the peer on `id` is the primary and lacks them. Call this before each report, because
    /// a new primary executes requests as soon as it has those.
    pub(super) fn announce_subscriptions(&mut self, now: Now, id: ConnectionId) {
        let term = self.order.term;
        let primary = self.connections.get_mut(&id).filter(|peer| peer.peer_boot_id == Some(term.primary));
        if primary.is_some_and(|primary| primary.subscriptions_sent_in.replace(term) != Some(term)) {
            for (topic, count) in self.order.messages.own.clone() {
                self.send_order(now, id, OrderMessage::Subscribers { topic: &topic, count });
            }
        }
    }

    pub(super) fn handle_subscribers(&mut self, id: ConnectionId, topic: &[u8], count: u64) {
        if let Some(connection) = self.connections.get_mut(&id) {
            set_count(&mut connection.subscriptions, topic, count);
        }
    }
}

fn set_count(subscriptions: &mut Subscriptions, topic: &[u8], count: u64) {
    if count == 0 {
        subscriptions.remove(topic);
    } else {
        subscriptions.insert(topic.into(), count);
    }
}
