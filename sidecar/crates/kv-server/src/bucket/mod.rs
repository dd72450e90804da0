//! Snapshots in a bucket, which outlive all pods.
//!
//! No object is ever overwritten, and a snapshot is deleted only once a later one has all of its data. Stores therefore
//! need no lock, and one that is empty or cut off destroys nothing. A restore merges all snapshots.

mod objects;
mod transfer;

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use crds::config::KvBucketSettings;
use gossip::{Completeness, SnapshotMerge};
use sidecar_base::problem::Problem;
use tokio::{sync::Mutex, time::sleep};

pub(super) use self::objects::{Bucket, S3Bucket};
use self::{
    objects::Objects,
    transfer::{DownloadError, Snapshot, Transfer},
};
use super::local::LocalStore;

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A periodic snapshot that has failed is tried again after this time, or after the interval if that is shorter.
const MAX_PERIODIC_RETRY_DELAY: Duration = Duration::from_secs(30);

/// An unfinished snapshot is deleted once a finished one is this much newer.
const MAX_UPLOAD_MILLIS: u64 = 3_600_000;

pub(super) struct Archive<B> {
    local: Rc<LocalStore>,
    bucket: B,
    /// The bucket's name and the prefix, for messages.
    location: String,
    prefix: String,
    interval: Duration,
    /// The snapshots that this store has written or merged, and whether it has all of their data.
    known: RefCell<BTreeMap<String, bool>>,
    /// The last snapshot that this store has written. The mutex is held while one is being saved.
    last_written: Mutex<Option<String>>,
}

impl<B: Bucket> Archive<B> {
    pub(super) fn new(
        local: &Rc<LocalStore>,
        bucket: B,
        settings: &KvBucketSettings,
        group: &str,
    ) -> Rc<Self> {
        let folders = settings.prefix.iter().map(|prefix| prefix.trim_matches('/')).chain([group, ""]);
        let prefix = folders.collect::<Vec<_>>().join("/").trim_start_matches('/').to_owned();
        Rc::new(Self {
            local: Rc::clone(local),
            bucket,
            location: format!("s3://{}/{prefix}", settings.name),
            prefix,
            interval: settings.interval.as_std(),
            known: RefCell::default(),
            last_written: Mutex::default(),
        })
    }

    /// Restores the store if no peer has its data, and then saves it whenever it has changed. Never returns.
    pub(super) async fn run(self: Rc<Self>) {
        let local = &self.local;
        let was_empty = local.node().digest() == 0;
        while local
            .wait_for(|node| {
                (node.is_restore_due() || node.readiness().is_ready()).then(|| node.is_restore_due())
            })
            .await
        {
            let impact = "the key-value store stays unready, because it cannot restore its data from";
            if self.report(impact, self.restore(was_empty).await) || local.node().has_own_snapshot() {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        local.node().set_awaits_restore(local.now(), false);
        local.on_node_changed();
        local.publish_status();
        let mut saved_digest = None;
        // An early attempt shows whether the bucket can be written.
        let mut delay = RETRY_DELAY.min(self.interval);
        loop {
            sleep(delay).await;
            delay = self.interval;
            let digest = Some(local.node().digest());
            if digest != saved_digest {
                let saved = self.save(false).await;
                saved_digest = digest.filter(|_| saved == Ok(true));
                if !self.report("the key-value store cannot save its data to", saved.map(drop)) {
                    delay = delay.min(MAX_PERIODIC_RETRY_DELAY);
                }
            }
        }
    }

    /// Returns once the bucket has this store's data. The caller limits the wait.
    pub(super) async fn save_before_exit(&self) {
        let has_data =
            matches!(self.local.node().completeness(), Completeness::Complete | Completeness::Partial);
        let impact = "the key-value store cannot save its last writes to";
        while has_data && !self.report(impact, self.save(true).await.map(drop)) {
            sleep(RETRY_DELAY).await;
        }
    }

    async fn restore(&self, mut is_empty: bool) -> Result<(), Problem> {
        let transfer = self.open()?;
        let mut snapshots = transfer.list().await?;
        snapshots.retain(Snapshot::is_complete);
        for (age, snapshot) in snapshots.iter().rev().enumerate() {
            match self.merge(&transfer, snapshot, &snapshots).await {
                Ok(Some(merge)) if merge.store_full > 0 => {
                    return Err(Problem::new(
                        "the data does not fit",
                        "raise `kv.maxSize` to its previous value",
                    ));
                }
                Ok(Some(merge)) if is_empty => self.local.node().adopt_watermark_of(&merge),
                Ok(_) => {}
                // The group that wrote the newest snapshot has had this one's data, or had started without it.
                Err(DownloadError::Unusable(problem)) if age > 0 => {
                    tracing::warn!(%problem, "skipped a snapshot")
                }
                Err(DownloadError::Unusable(problem) | DownloadError::Failed(problem)) => {
                    return Err(problem);
                }
            }
            is_empty = false;
        }
        let keys = self.local.node().key_count();
        tracing::info!(
            location = self.location,
            snapshots = snapshots.len(),
            keys,
            "restored the key-value store"
        );
        Ok(())
    }

    /// Makes sure that a snapshot has the store's data, and deletes those that it replaces. Returns `false` if it has
    /// left that to the pod that wrote the last one.
    async fn save(&self, is_stopping: bool) -> Result<bool, Problem> {
        let mut last_written = self.last_written.lock().await;
        let transfer = self.open()?;
        let (complete, unfinished): (Vec<_>, Vec<_>) =
            transfer.list().await?.into_iter().partition(Snapshot::is_complete);
        self.known.borrow_mut().retain(|id, _| complete.iter().any(|snapshot| snapshot.id == *id));
        let find_equal = || complete.last().filter(|newest| newest.digest == self.local.node().digest());
        if !is_stopping && let Some(newest) = complete.last() {
            let age = self.local.node().clock(self.local.now()).as_millis().abs_diff(newest.millis);
            let has_other_writer = u128::from(age) < self.interval.as_millis() * 5 / 4
                && last_written.as_ref() != Some(&newest.id);
            if has_other_writer && complete.len() == 1 {
                return Ok(find_equal().is_some());
            }
            for snapshot in complete.iter().rev() {
                if let Err(DownloadError::Unusable(problem) | DownloadError::Failed(problem)) =
                    self.merge(&transfer, snapshot, &complete).await
                {
                    tracing::warn!(%problem, "keeping a snapshot that cannot be read");
                }
            }
        }
        let kept = match find_equal() {
            Some(equal) => equal.clone(),
            None => {
                let written = transfer.upload(&self.local, complete.last()).await?;
                *last_written = Some(written.id.clone());
                self.local.stats.record_snapshot_success();
                written
            }
        };
        self.known.borrow_mut().insert(kept.id.clone(), true);
        // The order of the IDs keeps two stores from each deleting the snapshot that the other one keeps.
        let replaced =
            complete.iter().filter(|old| old.id < kept.id && self.known.borrow().get(&old.id) == Some(&true));
        for snapshot in
            replaced.chain(unfinished.iter().filter(|old| old.millis + MAX_UPLOAD_MILLIS < kept.millis))
        {
            transfer.delete(snapshot).await?;
        }
        Ok(true)
    }

    /// Merges a snapshot, unless this store knows it or one of `all` that is equal to it.
    async fn merge(
        &self,
        transfer: &Transfer<'_, impl Objects>,
        snapshot: &Snapshot,
        all: &[Snapshot],
    ) -> Result<Option<SnapshotMerge>, DownloadError> {
        let equal = all.iter().filter(|other| other.digest == snapshot.digest);
        let is_held = equal.filter_map(|other| self.known.borrow().get(&other.id).copied()).max();
        if let Some(is_held) = (snapshot.digest == self.local.node().digest()).then_some(true).or(is_held) {
            self.known.borrow_mut().insert(snapshot.id.clone(), is_held);
            return Ok(None);
        }
        let merge = transfer.download(&self.local, snapshot).await?;
        if merge.below_watermark > 0 {
            let values = merge.below_watermark;
            tracing::warn!(
                snapshot.id,
                values,
                "keeping a snapshot with values that are too old for the group"
            );
        }
        if merge.store_full == 0 {
            self.known.borrow_mut().insert(snapshot.id.clone(), merge.below_watermark == 0);
        }
        Ok(Some(merge))
    }

    fn open(&self) -> Result<Transfer<'_, impl Objects>, Problem> {
        let (objects, key) = self.bucket.open()?;
        Ok(Transfer { objects, key, prefix: &self.prefix })
    }

    /// Publishes an outcome, and returns whether it is a success.
    fn report(&self, impact: &str, outcome: Result<(), Problem>) -> bool {
        let failure =
            outcome.err().map(|problem| problem.with_context(format!("{impact} {}", self.location)));
        let is_success = failure.is_none();
        if let Some(problem) = &failure {
            self.local.stats.record_snapshot_failure();
            tracing::error!("{problem}");
        }
        self.local.stats.problems.lock().update_bucket(failure);
        is_success
    }
}

#[cfg(test)]
mod tests;
