//! Persists an upper bound on the store's clock, slightly ahead of its current value. After a restart, the
//! clock resumes above that bound. New writes therefore win over all earlier ones, even if there is no
//! snapshot or the wall clock moved backward.

use std::{
    cell::{Cell, RefCell},
    path::Path,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use sidecar_core::state::StateDir;
use tokio::task::{spawn_blocking, spawn_local};

/// Minimum and maximum distance by which the persisted upper bound is set ahead of the clock. Within this
/// range, the distance is half the process uptime.
///
/// Each restart moves the clock forward by up to that distance. The clock then runs at half speed until real
/// time catches up. Tying the distance to the uptime keeps a crash loop from pushing the clock ever further
/// into the future.
const CLOCK_UPPER_BOUND_MARGIN_RANGE: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_secs(10));

/// The time that a store at rest leaves for writing the next bound.
const WRITE_ALLOWANCE: Duration = Duration::from_millis(900);

pub(super) struct PersistedClock {
    state_dir: RefCell<Arc<StateDir>>,
    /// Whether the bound is stored in the snapshot directory, because there is no state directory.
    uses_snapshot_dir: bool,
    upper_bound: Rc<ClockUpperBound>,
}

/// The persisted upper bound, in milliseconds since the Unix epoch.
#[derive(Debug, Default)]
struct ClockUpperBound {
    /// The upper bound that is currently on disk. A higher bound is written before the clock reaches this
    /// one, unless the disk is very slow.
    persisted_millis: Cell<u64>,
    is_writing: Cell<bool>,
}

impl PersistedClock {
    /// Loads the bound from the state directory or, if there is none, from the snapshot directory.
    pub(super) fn open(state: &Arc<StateDir>, snapshot_dir: Option<&Path>) -> Self {
        let uses_snapshot_dir = !state.is_enabled();
        let state = if uses_snapshot_dir {
            Arc::new(StateDir::new(snapshot_dir.map(Path::to_owned)))
        } else {
            Arc::clone(state)
        };
        let bound = ClockUpperBound {
            persisted_millis: Cell::new(state.load_kv_clock_upper_bound().unwrap_or_default()),
            ..ClockUpperBound::default()
        };
        Self { state_dir: RefCell::new(state), uses_snapshot_dir, upper_bound: Rc::new(bound) }
    }

    /// Moves the persisted upper bound of the clock to a new snapshot directory. Does nothing if the bound is
    /// stored in the state directory.
    pub(super) async fn set_snapshot_dir(&self, snapshot_dir: &Path) {
        if !self.uses_snapshot_dir {
            return;
        }
        let state = Arc::new(StateDir::new(Some(snapshot_dir.to_owned())));
        let persisted = self.upper_bound.persisted_millis.get();
        let moved = spawn_blocking({
            let state = Arc::clone(&state);
            move || {
                let bound = persisted.max(state.load_kv_clock_upper_bound().unwrap_or_default());
                state.save_kv_clock_upper_bound(bound);
                bound
            }
        });
        // The task only fails during shutdown.
        if let Ok(bound) = moved.await {
            self.upper_bound.persisted_millis.set(bound.max(self.upper_bound.persisted_millis.get()));
            self.state_dir.replace(state);
        }
    }

    /// Returns the highest clock value that a previous process may have reached.
    pub(super) fn upper_bound_millis(&self) -> u64 {
        self.upper_bound.persisted_millis.get()
    }

    /// Persists the first upper bound for the clock. This blocks on the disk, so call it before serving
    /// clients.
    pub(super) fn initialize(&self, clock: u64) {
        if let Some(bound) = self.next_upper_bound(clock, Duration::ZERO, None) {
            self.state_dir.borrow().save_kv_clock_upper_bound(bound);
            self.upper_bound.persisted_millis.set(bound);
        }
    }

    /// Persists a higher bound in the background when `clock` gets close to the current one. Call this
    /// whenever the clock advances. `uptime` is the process uptime. A store at rest may not call again for `rest`.
    pub(super) fn raise_upper_bound_if_needed(&self, clock: u64, uptime: Duration, rest: Option<Duration>) {
        let Some(bound) =
            self.next_upper_bound(clock, uptime, rest).filter(|_| !self.upper_bound.is_writing.replace(true))
        else {
            return;
        };
        let state = Arc::clone(&self.state_dir.borrow());
        let shared_bound = Rc::clone(&self.upper_bound);
        drop(spawn_local(async move {
            if spawn_blocking(move || state.save_kv_clock_upper_bound(bound)).await.is_ok() {
                shared_bound.persisted_millis.set(bound.max(shared_bound.persisted_millis.get()));
            }
            shared_bound.is_writing.set(false);
        }));
    }

    /// Returns a new upper bound to persist if `clock` is close to the current one. Close means within half
    /// of the margin that is added to `clock`, or within reach of the `rest`.
    fn next_upper_bound(&self, clock: u64, uptime: Duration, rest: Option<Duration>) -> Option<u64> {
        let margin = (uptime / 2)
            .clamp(CLOCK_UPPER_BOUND_MARGIN_RANGE.0, CLOCK_UPPER_BOUND_MARGIN_RANGE.1)
            .as_millis() as u64;
        let reach = rest.map_or(margin / 2, |rest| (rest + WRITE_ALLOWANCE).as_millis() as u64);
        let is_near = clock.saturating_add(reach) >= self.upper_bound.persisted_millis.get();
        (is_near && self.state_dir.borrow().is_enabled()).then(|| clock.saturating_add(margin))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::task::{LocalSet, yield_now};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    impl PersistedClock {
        /// Like `raise_upper_bound_if_needed`, but waits for the write to complete.
        async fn advance_to(&self, clock: u64, uptime: Duration) {
            self.raise_upper_bound_if_needed(clock, uptime, None);
            self.wait_for_write().await;
        }

        async fn wait_for_write(&self) {
            while self.upper_bound.is_writing.get() {
                yield_now().await;
            }
        }
    }

    #[tokio::test]
    async fn bound_stays_ahead_with_few_writes() {
        let directory = tempfile::tempdir().unwrap();
        let state = Arc::new(StateDir::new(Some(directory.path().to_owned())));
        let clock = PersistedClock::open(&state, None);
        clock.initialize(5_000_000);
        let steps = async {
            let mut writes = 0;
            for second in 1..=100_u32 {
                let now = 5_000_000 + u64::from(second) * 1000;
                let before = state.load_kv_clock_upper_bound();
                clock.advance_to(now, second * SECOND).await;
                assert!(state.load_kv_clock_upper_bound() > Some(now));
                writes += u32::from(state.load_kv_clock_upper_bound() != before);
            }
            writes
        };
        let writes = LocalSet::new().run_until(steps).await;
        assert!((15..=30).contains(&writes), "{writes}");
        assert_eq!(PersistedClock::open(&state, None).upper_bound_millis(), clock.upper_bound_millis());
    }

    #[tokio::test]
    async fn bound_outlasts_rest() {
        let directory = tempfile::tempdir().unwrap();
        let clock = PersistedClock::open(&Arc::default(), Some(directory.path()));
        let steps = async {
            clock.advance_to(5_000_000, 60 * SECOND).await;
            for second in 2..11 {
                let now = 5_000_000 + u64::from(second) * 1000;
                clock.raise_upper_bound_if_needed(now, 60 * SECOND, Some((11 - second) * SECOND));
                clock.wait_for_write().await;
                assert_eq!(clock.upper_bound_millis(), 5_012_000, "one write should cover the whole rest");
            }
        };
        LocalSet::new().run_until(steps).await;
    }

    #[tokio::test]
    async fn advancing_does_not_block_on_disk() {
        let directory = tempfile::tempdir().unwrap();
        let clock = PersistedClock::open(&Arc::default(), Some(directory.path()));
        clock.initialize(5_000_000);
        let steps = async {
            clock.raise_upper_bound_if_needed(5_001_000, SECOND, None);
            assert!(
                clock.upper_bound_millis() < 5_001_000,
                "the call should return before the bound is persisted"
            );
            clock.raise_upper_bound_if_needed(5_001_001, SECOND, None);
            clock.wait_for_write().await;
            assert_eq!(clock.upper_bound_millis(), 5_001_500, "only one write should be in flight");
        };
        LocalSet::new().run_until(steps).await;
    }

    #[tokio::test]
    async fn crash_loop_stays_near_wall_clock() {
        let directory = tempfile::tempdir().unwrap();
        let mut wall = 5_000_000;
        let steps = async {
            for _ in 0..100 {
                let clock = PersistedClock::open(&Arc::default(), Some(directory.path()));
                let start = clock.upper_bound_millis();
                clock.initialize(start.max(wall));
                for uptime in (0..1000).step_by(10) {
                    // The clock runs at half speed while it is ahead of the wall clock.
                    clock.advance_to(wall.max(start + uptime / 2), Duration::from_millis(uptime)).await;
                    wall += 10;
                }
            }
        };
        LocalSet::new().run_until(steps).await;
        let ahead = PersistedClock::open(&Arc::default(), Some(directory.path()))
            .upper_bound_millis()
            .saturating_sub(wall);
        assert!(ahead <= 1000, "{ahead} ms");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
