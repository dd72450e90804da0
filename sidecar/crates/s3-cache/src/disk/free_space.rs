//! Decides how much of a file system's free space a cache may take.
//!
//! A cache leaves a reserve free. On a node's disk, that keeps the kubelet from evicting pods and deleting images.
//! But a disk can be fuller than that and still have plenty of room, and a sidecar cannot read the kubelet's
//! thresholds. So a cache may always hold a share of the space that is left above the next threshold. The share
//! shrinks with that space, so any number of caches give way before the disk gets there. This is the dynamic
//! threshold with which switches divide a buffer among their ports.

/// Percentage of a node's disk to leave free.
const NODE_DISK_RESERVE_PERCENT: u64 = 17;
const DISK_RESERVE_PERCENT: u64 = 5;
/// The percentages of free space at which kubelets commonly evict pods, in descending order.
const EVICTION_THRESHOLD_PERCENTS: [u64; 3] = [15, 10, 5];
/// Within the reserve, a cache may hold this fraction of the space above the threshold.
const SHARES_PER_HEADROOM: u64 = 8;
/// The share is at least this large while `AMPLE_FREE_BYTES` are free, so that a large disk that happens to be
/// at a threshold still has a cache. The kubelet lets each container's log take about as much.
const MIN_SHARE_BYTES: u64 = 64 << 20;
const AMPLE_FREE_BYTES: u64 = 8 << 30;

/// The bytes of a file system, as the kubelet counts them.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskSpace {
    pub(super) size: u64,
    pub(super) free: u64,
}

/// One cache's limit on its file system.
#[derive(derive_ctor::ctor)]
pub(super) struct FreeSpaceLimit {
    is_node_disk: bool,
    /// The most that has been free, counting the cache's own bytes. A kubelet admits no pod while it lacks space,
    /// so its threshold is lower than this.
    #[ctor(default)]
    peak_free: u64,
}

impl DiskSpace {
    fn percent(self, percent: u64) -> u64 {
        self.size / 100 * percent
    }
}

impl FreeSpaceLimit {
    /// Returns `true` if a cache that holds `stored` bytes may keep them and add `needed` more.
    pub(super) fn has_room(&mut self, space: DiskSpace, stored: u64, needed: u64) -> bool {
        // Some file systems, such as ramfs, report no size.
        if space.size == 0 {
            return true;
        }
        self.peak_free = self.peak_free.max(space.free.saturating_add(stored));
        let Some(free) = space.free.checked_sub(needed) else { return false };
        let headroom = free.saturating_sub(space.percent(self.threshold_percent(space)));
        let min_share = if free >= AMPLE_FREE_BYTES { MIN_SHARE_BYTES } else { 0 };
        free >= space.percent(self.reserve_percent())
            || stored + needed < (headroom / SHARES_PER_HEADROOM).max(min_share)
    }

    /// Explains why there is no room.
    pub(super) fn describe(&self, space: DiskSpace) -> String {
        let free = format!("{} of {} MiB are free", space.free >> 20, space.size >> 20);
        match self.threshold_percent(space) {
            0 => free,
            percent => format!("{free}, and the kubelet may evict pods below {percent}%"),
        }
    }

    fn reserve_percent(&self) -> u64 {
        if self.is_node_disk { NODE_DISK_RESERVE_PERCENT } else { DISK_RESERVE_PERCENT }
    }

    /// Returns the highest threshold that the kubelet may have.
    fn threshold_percent(&self, space: DiskSpace) -> u64 {
        let is_possible = |percent: &u64| self.is_node_disk && space.percent(*percent) < self.peak_free;
        EVICTION_THRESHOLD_PERCENTS.into_iter().find(is_possible).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    /// Lets each cache shrink or grow in steps of 1 MiB until all are at their limits.
    fn settle(space: &mut DiskSpace, caches: &mut [(FreeSpaceLimit, u64)]) {
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for (limit, stored) in &mut *caches {
                if limit.has_room(*space, *stored, MIB) {
                    *stored += MIB;
                    space.free -= MIB;
                    has_changed = true;
                } else if *stored > 0 && !limit.has_room(*space, *stored, 0) {
                    *stored -= MIB;
                    space.free += MIB;
                    has_changed = true;
                }
            }
        }
    }

    #[test]
    fn limit_follows_size_and_free_space() {
        for (is_node_disk, size_gib, free_mib, expected_mib) in [
            // With room to spare, only the reserve stays free.
            (true, 100, 50 * 1024, 33 * 1024),
            (false, 100, 50 * 1024, 45 * 1024),
            // These disks are 84%, 88%, 90% and 97.5% full.
            (true, 250, 40 * 1024, 284),
            (true, 250, 30 * 1024, 568),
            (true, 250, 25 * 1024, 1422),
            (true, 2000, 50 * 1024, 5688),
            (false, 2000, 50 * 1024, 5688),
            // Just above a threshold, only a large disk has room.
            (true, 250, 25 * 1024 + 1, 63),
            (true, 20, 3 * 1024 + 1, 0),
            (true, 20, 2 * 1024 + 1, 0),
            (false, 20, 0, 0),
        ] {
            let mut caches = [(FreeSpaceLimit::new(is_node_disk), 0)];
            settle(&mut DiskSpace { size: size_gib * GIB, free: free_mib * MIB }, &mut caches);
            assert_eq!(caches[0].1 / MIB, expected_mib, "{is_node_disk}, {free_mib} MiB of {size_gib} GiB");
        }
    }

    #[test]
    fn caches_give_way_before_node_reaches_threshold() {
        for (free_percent, threshold_percent) in [(30, 15), (16, 15), (14, 10), (9, 5)] {
            let mut space = DiskSpace { size: 40 * GIB, free: 40 * GIB / 100 * free_percent };
            let threshold = space.percent(threshold_percent);
            let mut caches = Vec::new();
            for _ in 0..30 {
                caches.push((FreeSpaceLimit::new(true), 0));
                settle(&mut space, &mut caches);
                assert!(space.free > threshold, "{free_percent}%, {} caches", caches.len());
            }
            // Other programs then take all the space above the threshold, again and again.
            while space.free > threshold {
                space.free = threshold;
                settle(&mut space, &mut caches);
            }
            assert!(caches.iter().all(|(_, stored)| *stored == 0), "{free_percent}%");
        }
    }

    #[test]
    fn threshold_stays_when_disk_fills_up() {
        let mut limit = FreeSpaceLimit::new(true);
        assert!(limit.has_room(DiskSpace { size: 40 * GIB, free: 20 * GIB }, 0, MIB));
        let space = DiskSpace { size: 40 * GIB, free: 5 * GIB };
        assert!(!limit.has_room(space, 0, 0));
        assert_eq!(
            limit.describe(space),
            "5120 of 40960 MiB are free, and the kubelet may evict pods below 15%"
        );
    }

    #[test]
    fn file_system_without_size_has_room() {
        assert!(FreeSpaceLimit::new(true).has_room(DiskSpace { size: 0, free: 0 }, GIB, MIB));
    }
}
