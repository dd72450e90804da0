//! A bounded history of recent changes, for watches. There is one log for all keys, and one for each watched
//! prefix, so that writes to other keys cannot evict a prefix's changes. A client that asks for an evicted
//! revision gets an error and must list the keys again.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::Duration,
};

/// Size limit of the log that covers all keys.
const MAX_GLOBAL_LOG_BYTES: usize = 256 * 1024;

/// Combined size limit of the per-prefix logs, divided equally among them.
const MAX_TOTAL_PREFIX_LOG_BYTES: usize = 4 * 1024 * 1024;

/// Maximum number of watched prefixes that get their own change log. The logs share one size limit, and at
/// this count each still holds a few changes. Further prefixes use the global log.
const MAX_WATCHED_PREFIXES: usize = 1024;

/// A prefix's log is dropped if no client polls it for this long.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Bytes that a change uses in addition to its key.
const CHANGE_OVERHEAD_BYTES: usize = 40;

#[derive(Debug, getset::CopyGetters)]
pub(crate) struct ChangeHistory {
    /// Revision of the most recent change.
    #[getset(get_copy = "pub(crate)")]
    revision: u64,
    global_log: ChangeLog,
    watched_prefixes: BTreeMap<Box<[u8]>, WatchedPrefix>,
    /// Number of watched prefixes of each length. A changed key needs one lookup per distinct length.
    prefix_lengths: BTreeMap<usize, usize>,
}

#[derive(Debug)]
struct WatchedPrefix {
    log: ChangeLog,
    last_polled_at: Duration,
}

/// Changed keys in revision order.
#[derive(Debug, Default)]
struct ChangeLog {
    /// The log contains every change after this revision.
    has_all_changes_after_revision: u64,
    /// The revision of each change, and the position of its key among all bytes that were ever logged.
    changes: VecDeque<(u64, Range<usize>)>,
    /// The keys share one buffer, which saves every write an allocation.
    keys: Vec<u8>,
    /// The position of the first byte in `keys`.
    keys_start: usize,
    bytes: usize,
}

impl ChangeHistory {
    pub(crate) fn new(revision: u64) -> Self {
        let global_log = ChangeLog { has_all_changes_after_revision: revision, ..ChangeLog::default() };
        Self { revision, global_log, watched_prefixes: BTreeMap::new(), prefix_lengths: BTreeMap::new() }
    }

    /// Continues the history after a restart. Discards all recorded changes, and raises the current revision
    /// to at least `revision`.
    pub(crate) fn resume_after_restart(&mut self, revision: u64) {
        *self = Self::new(self.revision.max(revision));
    }

    pub(crate) fn record_change(&mut self, key: &[u8]) {
        self.revision += 1;
        self.global_log.push(self.revision, key, MAX_GLOBAL_LOG_BYTES);
        let limit = self.max_log_bytes_per_prefix();
        for length in self.prefix_lengths.keys().take_while(|length| **length <= key.len()) {
            if let Some(watched) = self.watched_prefixes.get_mut(&key[..*length]) {
                watched.log.push(self.revision, key, limit);
            }
        }
    }

    /// Starts or refreshes a separate log for `prefix`. A new log is seeded from the global one.
    pub(crate) fn watch_prefix(&mut self, now: Duration, prefix: &[u8]) {
        if let Some(watched) = self.watched_prefixes.get_mut(prefix) {
            watched.last_polled_at = now;
            return;
        }
        self.prune_idle_watches(now);
        if prefix.is_empty() || self.watched_prefixes.len() == MAX_WATCHED_PREFIXES {
            return;
        }
        let mut log = ChangeLog {
            has_all_changes_after_revision: self.global_log.has_all_changes_after_revision,
            ..ChangeLog::default()
        };
        for (revision, key) in self.global_log.changes_after(0, prefix) {
            log.push(revision, key, MAX_GLOBAL_LOG_BYTES);
        }
        self.watched_prefixes.insert(prefix.into(), WatchedPrefix { log, last_polled_at: now });
        *self.prefix_lengths.entry(prefix.len()).or_default() += 1;
        let limit = self.max_log_bytes_per_prefix();
        self.watched_prefixes.values_mut().for_each(|watched| watched.log.trim(limit));
    }

    /// Drops the logs of prefixes that have not been polled within [`WATCH_IDLE_TIMEOUT`].
    pub(crate) fn prune_idle_watches(&mut self, now: Duration) {
        self.watched_prefixes.retain(|prefix, watched| {
            let is_active = now < watched.last_polled_at + WATCH_IDLE_TIMEOUT;
            if !is_active && let Some(count) = self.prefix_lengths.get_mut(&prefix.len()) {
                *count -= 1;
            }
            is_active
        });
        self.prefix_lengths.retain(|_, count| *count > 0);
    }

    /// Returns the revision and key of each change under `prefix` after revision `since`, oldest first, or
    /// `None` if the history is incomplete.
    pub(crate) fn changes_since<'a>(
        &'a self,
        since: u64,
        prefix: &'a [u8],
    ) -> Option<impl Iterator<Item = (u64, &'a [u8])>> {
        let watched = self.watched_prefixes.get(prefix).map(|watched| &watched.log);
        let mut logs = watched.into_iter().chain([&self.global_log]);
        let log = logs.find(|log| (log.has_all_changes_after_revision..=self.revision).contains(&since))?;
        Some(log.changes_after(since, prefix))
    }

    fn max_log_bytes_per_prefix(&self) -> usize {
        MAX_TOTAL_PREFIX_LOG_BYTES / self.watched_prefixes.len().max(1)
    }
}

impl ChangeLog {
    fn changes_after<'a>(&'a self, since: u64, prefix: &'a [u8]) -> impl Iterator<Item = (u64, &'a [u8])> {
        let first = self.changes.partition_point(|(revision, _)| *revision <= since);
        let key_at = |range: &Range<usize>| &self.keys[range.start - self.keys_start..][..range.len()];
        let changes = self.changes.range(first..).map(move |(revision, range)| (*revision, key_at(range)));
        changes.filter(|(_, key)| key.starts_with(prefix))
    }

    fn push(&mut self, revision: u64, key: &[u8], limit: usize) {
        self.bytes += key.len() + CHANGE_OVERHEAD_BYTES;
        let start = self.keys_start + self.keys.len();
        self.changes.push_back((revision, start..start + key.len()));
        self.keys.extend_from_slice(key);
        self.trim(limit);
    }

    fn trim(&mut self, limit: usize) {
        while self.bytes > limit
            && let Some((revision, key)) = self.changes.pop_front()
        {
            self.bytes -= key.len() + CHANGE_OVERHEAD_BYTES;
            self.has_all_changes_after_revision = revision;
            let unused_bytes = key.end - self.keys_start;
            if unused_bytes > limit / 8 {
                self.keys.drain(..unused_bytes);
                self.keys.shrink_to(2 * limit);
                self.keys_start = key.end;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn keys(history: &ChangeHistory, since: u64, prefix: &str) -> Option<Vec<String>> {
        let changes = history.changes_since(since, prefix.as_bytes())?;
        Some(changes.map(|(_, key)| String::from_utf8(key.to_vec()).unwrap()).collect())
    }

    #[test]
    fn watched_prefix_survives_unrelated_changes() {
        let mut history = ChangeHistory::new(0);
        history.record_change(b"config/a");
        history.watch_prefix(NOW, b"config/");
        for number in 0..100_000 {
            history.record_change(format!("session/{number}").as_bytes());
        }
        assert_eq!(keys(&history, 0, "config/").unwrap(), ["config/a"]);
        assert_eq!(keys(&history, 1, "config/").unwrap(), [""; 0]);
        assert_eq!(keys(&history, 0, "config"), None, "this prefix is not watched");
        assert_eq!(keys(&history, history.revision() - 1, "").unwrap(), ["session/99999"]);
        history.record_change(b"config/b");
        assert_eq!(keys(&history, 1, "config/").unwrap(), ["config/b"]);
        assert_eq!(
            keys(&history, history.revision() + 1, "config/"),
            None,
            "a future revision must be from another run"
        );

        history.watch_prefix(NOW + WATCH_IDLE_TIMEOUT, b"other");
        assert_eq!(keys(&history, 1, "config/"), None, "the idle watch has expired");
    }

    #[test]
    fn memory_is_bounded_with_many_prefixes() {
        let mut history = ChangeHistory::new(0);
        for prefix in 0..2 * MAX_WATCHED_PREFIXES {
            history.watch_prefix(NOW, format!("{prefix:04}/").as_bytes());
        }
        assert_eq!(history.watched_prefixes.len(), MAX_WATCHED_PREFIXES);
        for number in 0..200_000 {
            let prefix = number % (2 * MAX_WATCHED_PREFIXES);
            history.record_change(format!("{prefix:04}/{number:0>1000}").as_bytes());
        }
        let retained: usize = history.watched_prefixes.values().map(|watched| watched.log.bytes).sum();
        assert!(
            retained <= MAX_TOTAL_PREFIX_LOG_BYTES && history.global_log.bytes <= MAX_GLOBAL_LOG_BYTES,
            "{retained}"
        );
        let last = history.revision() - 1;
        let prefixes = [format!("{:04}/", 199_999 % (2 * MAX_WATCHED_PREFIXES)), "0000/".to_owned()];
        assert_eq!(prefixes.map(|prefix| keys(&history, last, &prefix).unwrap().len()), [1, 0]);
    }
}
