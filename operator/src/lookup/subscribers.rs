//! Records which streams to wake when an answer may have changed.

use std::{
    collections::{BTreeSet, HashMap},
    mem,
    sync::Arc,
};

use crds::mesh::lookup::LookupKey;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The keys that one stream must check again. It never holds more than the stream's subscriptions.
#[derive(Default)]
pub(super) struct Mailbox {
    marked: Mutex<Marked>,
    changed: Notify,
}

#[derive(Default)]
pub(super) struct Marked {
    pub(super) keys: BTreeSet<Arc<LookupKey>>,
    pub(super) everything: bool,
}

impl Mailbox {
    pub(super) async fn take(&self) -> Marked {
        self.changed.notified().await;
        mem::take(&mut *self.marked.lock())
    }
}

/// A set of mailboxes. It is a sorted list, because most sets are tiny and there are many of them.
#[derive(Default)]
pub(super) struct Mailboxes(Vec<Arc<Mailbox>>);

impl Mailboxes {
    pub(super) fn insert(&mut self, mailbox: &Arc<Mailbox>) {
        if let Err(position) = self.search(mailbox) {
            self.0.insert(position, Arc::clone(mailbox));
        }
    }

    pub(super) fn remove(&mut self, mailbox: &Arc<Mailbox>) {
        if let Ok(position) = self.search(mailbox) {
            self.0.remove(position);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Marks one key, or all keys for `None`. Returns the number of streams that were woken.
    pub(super) fn mark(&self, key: Option<&Arc<LookupKey>>) -> usize {
        for mailbox in &self.0 {
            match key {
                Some(key) => _ = mailbox.marked.lock().keys.insert(Arc::clone(key)),
                None => mailbox.marked.lock().everything = true,
            }
            mailbox.changed.notify_one();
        }
        self.0.len()
    }

    fn search(&self, mailbox: &Arc<Mailbox>) -> Result<usize, usize> {
        self.0.binary_search_by_key(&Arc::as_ptr(mailbox), Arc::as_ptr)
    }
}

/// The subscribers of each key.
#[derive(Default)]
pub(super) struct Subscribers(Mutex<HashMap<Arc<LookupKey>, Mailboxes>>);

impl Subscribers {
    /// Adds a subscriber, and returns the copy of the key that all of its subscribers share.
    pub(super) fn insert(&self, key: LookupKey, mailbox: &Arc<Mailbox>) -> Arc<LookupKey> {
        let mut by_key = self.0.lock();
        let entry = by_key.entry(Arc::new(key));
        let shared = Arc::clone(entry.key());
        entry.or_default().insert(mailbox);
        shared
    }

    pub(super) fn remove(&self, key: &LookupKey, mailbox: &Arc<Mailbox>) {
        let mut by_key = self.0.lock();
        let Some(mailboxes) = by_key.get_mut(key) else { return };
        mailboxes.remove(mailbox);
        if mailboxes.is_empty() {
            by_key.remove(key);
        }
    }

    /// Wakes the key's subscribers, and returns their number.
    pub(super) fn mark(&self, key: &LookupKey) -> usize {
        self.0.lock().get_key_value(key).map_or(0, |(key, mailboxes)| mailboxes.mark(Some(key)))
    }

    pub(super) fn key_count(&self) -> usize {
        self.0.lock().len()
    }
}
