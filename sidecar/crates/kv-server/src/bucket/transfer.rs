//! Moves one snapshot between the store and a bucket, a part at a time.
//!
//! A snapshot is the objects `PREFIX/ID/00000`, `00001` and so on. The last one ends with `.last`, is written last and
//! is deleted first. The ID has the time, a random number, and the digest of the data when the snapshot began.

use std::collections::{BTreeMap, VecDeque};

use gossip::{MAX_VALUE_LEN, SnapshotError, SnapshotMerge, SnapshotReader};
use sidecar_base::problem::Problem;
use tokio::task::yield_now;

use super::objects::Objects;
use crate::{local::LocalStore, seal::SealKey};

/// A part ends with the block that takes it beyond this size.
const PART_BYTES: usize = 2 << 20;
const MAX_PART_BYTES: usize = PART_BYTES + 2 * MAX_VALUE_LEN;

const LAST_SUFFIX: &str = ".last";

#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) id: String,
    pub(super) millis: u64,
    pub(super) digest: u128,
    /// The names of its objects after the ID, in order.
    parts: Vec<String>,
}

pub(super) enum DownloadError {
    /// Another attempt may succeed.
    Failed(Problem),
    Unusable(Problem),
}

pub(super) struct Transfer<'a, O> {
    pub(super) objects: O,
    pub(super) key: SealKey,
    pub(super) prefix: &'a str,
}

impl Snapshot {
    fn new(millis: u64, random: u32, digest: u128) -> Self {
        Self { id: format!("{millis:013}-{random:08x}-{digest:032x}"), millis, digest, parts: Vec::new() }
    }

    fn parse(id: &str) -> Option<Self> {
        let [millis, random, digest] = id.split('-').collect::<Vec<_>>().try_into().ok()?;
        let (random, digest) =
            (u32::from_str_radix(random, 16).ok()?, u128::from_str_radix(digest, 16).ok()?);
        Some(Self::new(millis.parse().ok()?, random, digest)).filter(|snapshot| snapshot.id == id)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.parts.last().is_some_and(|part| part.ends_with(LAST_SUFFIX))
    }
}

impl<O: Objects> Transfer<'_, O> {
    /// Returns the snapshots, oldest first.
    pub(super) async fn list(&self) -> Result<Vec<Snapshot>, Problem> {
        let mut names = self.objects.list(self.prefix).await?;
        names.sort_unstable();
        let mut snapshots = BTreeMap::new();
        for (id, part) in names.iter().filter_map(|name| name.strip_prefix(self.prefix)?.split_once('/')) {
            if let Some(snapshot) = Snapshot::parse(id).filter(|_| !part.is_empty() && !part.contains('/')) {
                snapshots.entry(id).or_insert(snapshot).parts.push(part.to_owned());
            }
        }
        Ok(snapshots.into_values().collect())
    }

    /// Writes a snapshot whose ID follows that of `newest`, whatever the clocks say.
    pub(super) async fn upload(
        &self,
        local: &LocalStore,
        newest: Option<&Snapshot>,
    ) -> Result<Snapshot, Problem> {
        let now = local.now();
        let mut writer = local.node().begin_snapshot(now);
        let millis = local.node().clock(now).as_millis().max(newest.map_or(0, |newest| newest.millis + 1));
        let mut snapshot = Snapshot::new(millis, fastrand::u32(..), local.node().digest());
        while !snapshot.is_complete() {
            let (mut part, mut is_last) = (Vec::with_capacity(MAX_PART_BYTES), false);
            while part.len() < PART_BYTES && !is_last {
                let written = local.node().write_snapshot(&mut writer, &mut part);
                is_last = written.map_err(|error| Problem::new(error.to_string(), ""))?;
                yield_now().await;
            }
            let name = format!("{:05}{}", snapshot.parts.len(), if is_last { LAST_SUFFIX } else { "" });
            let part = self.key.seal(part).map_err(|error| Problem::new(error.to_string(), ""))?;
            self.objects.put(&self.object_name(&snapshot, &name), part).await?;
            snapshot.parts.push(name);
        }
        Ok(snapshot)
    }

    pub(super) async fn download(
        &self,
        local: &LocalStore,
        snapshot: &Snapshot,
    ) -> Result<SnapshotMerge, DownloadError> {
        let unusable = |error: SnapshotError| {
            let remedy = "restore the previous `sealKey`, or delete that folder to discard its data";
            DownloadError::Unusable(Problem::new(format!("{}/ is unusable ({error})", snapshot.id), remedy))
        };
        let mut parts = snapshot.parts.iter();
        let mut next_part = async || -> Result<VecDeque<u8>, DownloadError> {
            let name =
                self.object_name(snapshot, parts.next().ok_or_else(|| unusable(SnapshotError::Truncated))?);
            let replaced = || Problem::new(format!("{name} was deleted during the download"), "");
            let sealed =
                self.objects.get(&name, MAX_PART_BYTES).await.and_then(|found| found.ok_or_else(replaced));
            let part = self.key.open(&mut sealed.map_err(DownloadError::Failed)?.as_slice());
            part.map(VecDeque::from).map_err(|error| unusable(error.into()))
        };
        let mut reader = SnapshotReader::open(next_part().await?).map_err(unusable)?;
        let mut merge = SnapshotMerge::of_other_pod();
        while let Some(block) = reader.next_block().map_err(unusable)? {
            local.node().merge_snapshot_block(local.now(), &block, &mut merge).map_err(unusable)?;
            local.on_node_changed();
            yield_now().await;
            if reader.input.is_empty() {
                reader.input = next_part().await?;
            }
        }
        Ok(merge)
    }

    pub(super) async fn delete(&self, snapshot: &Snapshot) -> Result<(), Problem> {
        for part in snapshot.parts.iter().rev() {
            self.objects.delete(&self.object_name(snapshot, part)).await?;
        }
        Ok(())
    }

    fn object_name(&self, snapshot: &Snapshot, part: &str) -> String {
        format!("{}{}/{part}", self.prefix, snapshot.id)
    }
}
