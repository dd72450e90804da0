//! The clients of this store that have subscribed to a topic, and the messages that they have yet to read.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    ops::Bound::{Included, Unbounded},
    rc::Rc,
    task::{Context, Waker},
};

use gossip::{Node, Now};

use super::{error::Error, glob, reply::Replies};
use crate::{
    api::{output::MAX_BATCH_BYTES, words::Words},
    local::Recipients,
};

/// Beyond this much of unread messages, the subscribers that are furthest behind are disconnected.
const MAX_UNREAD_BYTES: usize = 16 << 20;

/// The memory of a subscription or an unread message, besides its text.
const OVERHEAD_BYTES: usize = 64;

/// The pods' subscriptions share this much equally, because the primary holds all of them.
const MAX_TOPIC_BYTES: usize = 16 << 20;

const TOO_SLOW: Error = Error::Refused {
    message: "the subscribers have not read 16 MiB of messages",
    reported_as: "messages for a slow subscriber",
};

/// The first byte of a topic. The name of the channel, or the pattern, follows it.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Topic {
    Channel,
    Pattern,
}

#[derive(Default)]
pub(crate) struct Subscribers {
    by_topic: RefCell<BTreeMap<Box<[u8]>, Mailboxes>>,
    topic_bytes: Cell<usize>,
    unread_bytes: Rc<Cell<usize>>,
}

/// Mailboxes by their addresses.
type Mailboxes = BTreeMap<*const Mailbox, Rc<Mailbox>>;

/// The unread messages of one client.
#[derive(Default)]
pub(super) struct Mailbox {
    queue: RefCell<VecDeque<Delivery>>,
    /// How much of the first message has been taken.
    offset: Cell<usize>,
    unread_bytes: Cell<usize>,
    waker: Cell<Option<Waker>>,
    /// Whether the primary has yet to confirm a change of the client's subscriptions.
    pub(super) is_unconfirmed: Cell<bool>,
    /// Set once the client has missed a message, which it learns by being disconnected.
    is_closed: Cell<bool>,
    was_too_slow: Cell<bool>,
}

/// An encoded message in a mailbox. Its bytes are shared with the others, and count once.
struct Delivery {
    frame: Rc<[u8]>,
    total_bytes: Rc<Cell<usize>>,
}

impl Topic {
    pub(super) fn named(self, name: &[u8]) -> Box<[u8]> {
        [&[self as u8], name].concat().into()
    }
}

/// Returns the entries for the channel itself and for the patterns that match it.
pub(super) fn matching<'a, T>(
    topics: &'a BTreeMap<Box<[u8]>, T>,
    channel: &'a [u8],
) -> impl Iterator<Item = (&'a [u8], &'a T)> {
    let patterns = topics.range::<[u8], _>((Included(&[Topic::Pattern as u8][..]), Unbounded));
    let patterns = patterns.filter(move |(topic, _)| glob::matches(&topic[1..], channel));
    let exact = topics.get_key_value(&Topic::Channel.named(channel));
    exact.into_iter().chain(patterns).map(|(topic, entry)| (&**topic, entry))
}

impl Subscribers {
    pub(super) fn has_room(&self, node: &Node, names: &[&[u8]]) -> bool {
        let bytes: usize = names.iter().map(|name| OVERHEAD_BYTES + name.len()).sum();
        self.topic_bytes.get() + bytes <= MAX_TOPIC_BYTES / (node.peer_count() + 1).max(4)
    }

    /// Adds a subscription that does not exist, or removes one that does.
    pub(super) fn toggle(&self, node: &mut Node, now: Now, topic: &[u8], mailbox: &Rc<Mailbox>) {
        let mut by_topic = self.by_topic.borrow_mut();
        let mailboxes = by_topic.entry(topic.into()).or_default();
        let bytes = OVERHEAD_BYTES + topic.len();
        if mailboxes.remove(&Rc::as_ptr(mailbox)).is_some() {
            self.topic_bytes.update(|total| total - bytes);
        } else {
            mailboxes.insert(Rc::as_ptr(mailbox), Rc::clone(mailbox));
            self.topic_bytes.update(|total| total + bytes);
        }
        node.set_subscriber_count(now, topic, mailboxes.len() as u64);
        if mailboxes.is_empty() {
            by_topic.remove(topic);
        }
        mailbox.is_unconfirmed.set(true);
    }

    fn shed_slowest(&self) {
        let is_full = || self.unread_bytes.get() > MAX_UNREAD_BYTES;
        if is_full() {
            let mut mailboxes = self.all();
            mailboxes.sort_unstable_by_key(|mailbox| mailbox.unread_bytes.get());
            for mailbox in mailboxes.iter().rev().take_while(|_| is_full()) {
                mailbox.was_too_slow.set(true);
                mailbox.close();
            }
        }
    }

    fn all(&self) -> Vec<Rc<Mailbox>> {
        self.by_topic.borrow().values().flat_map(|mailboxes| mailboxes.values().cloned()).collect()
    }
}

impl Recipients for Subscribers {
    fn deliver(&self, node: &mut Node) {
        let (messages, has_gap) = node.take_messages();
        for [channel, payload] in messages.iter().flat_map(|message| Words(message).pairs()) {
            for (topic, mailboxes) in matching(&self.by_topic.borrow(), channel) {
                let frame = encode(topic, channel, payload);
                for mailbox in mailboxes.values().filter(|mailbox| !mailbox.is_closed.get()) {
                    mailbox.push(Delivery::new(&frame, &self.unread_bytes));
                }
                drop(frame);
                self.shed_slowest();
            }
        }
        if has_gap {
            self.all()
                .iter()
                .filter(|mailbox| !mailbox.is_unconfirmed.get())
                .for_each(|mailbox| mailbox.close());
        }
    }

    fn close_all(&self) {
        self.all().iter().for_each(|mailbox| mailbox.close());
    }
}

impl Mailbox {
    /// Tops up `replies` to one batch, and returns whether more is left. Nothing else may be appended until then.
    pub(super) fn take(&self, replies: &mut Replies) -> bool {
        let (mut queue, output) = (self.queue.borrow_mut(), &mut replies.output.bytes);
        while let Some(Delivery { frame, .. }) = queue.front().filter(|_| output.len() < MAX_BATCH_BYTES) {
            let (start, offset) = (output.len(), self.offset.get());
            let end = frame.len().min(offset + MAX_BATCH_BYTES - start);
            output.extend_from_slice(&frame[offset..end]);
            if offset == 0 && replies.is_resp3 {
                output[start] = b'>';
            }
            self.unread_bytes.update(|total| total - (end - offset));
            self.offset.set(end % frame.len());
            if end == frame.len() {
                queue.pop_front();
            }
        }
        if queue.is_empty() {
            queue.shrink_to(4);
        }
        !queue.is_empty()
    }

    /// Returns whether there are messages, and arranges a wakeup for the next one and for the end.
    pub(super) fn poll_has_messages(&self, context: &Context<'_>) -> bool {
        self.waker.set(Some(context.waker().clone()));
        self.unread_bytes.get() > 0
    }

    /// Returns `Some` once the client must be disconnected, with the error to report if it is to blame.
    pub(super) fn closure(&self) -> Option<Option<Error>> {
        self.is_closed.get().then(|| self.was_too_slow.get().then_some(TOO_SLOW))
    }

    fn push(&self, delivery: Delivery) {
        self.unread_bytes.update(|total| total + delivery.frame.len());
        self.queue.borrow_mut().push_back(delivery);
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    fn close(&self) {
        self.is_closed.set(true);
        self.queue.take();
        self.unread_bytes.set(0);
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

impl Delivery {
    /// The caller holds one other reference to `frame`, and drops that before any delivery.
    fn new(frame: &Rc<[u8]>, total_bytes: &Rc<Cell<usize>>) -> Self {
        let bytes = if Rc::strong_count(frame) == 1 { frame.len() } else { 0 };
        total_bytes.update(|total| total + OVERHEAD_BYTES + bytes);
        Self { frame: Rc::clone(frame), total_bytes: Rc::clone(total_bytes) }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let bytes = if Rc::strong_count(&self.frame) == 1 { self.frame.len() } else { 0 };
        self.total_bytes.update(|total| total - OVERHEAD_BYTES - bytes);
    }
}

/// Encodes a message in RESP2, from which RESP3 differs only in its first byte.
fn encode(topic: &[u8], channel: &[u8], payload: &[u8]) -> Rc<[u8]> {
    let words: &[&[u8]] = if topic[0] == Topic::Pattern as u8 {
        &[b"pmessage", &topic[1..], channel, payload]
    } else {
        &[b"message", channel, payload]
    };
    let mut frame = Replies::default();
    frame.array(words.len());
    words.iter().for_each(|word| frame.string(word));
    frame.output.bytes.into()
}
