//! A timer for checks that matter only after something has happened. It ticks every second while the process is
//! active, and rarely while it is at rest.

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::ticks::next_tick;

pub const ACTIVE_INTERVAL: Duration = Duration::from_secs(1);
pub const REST_INTERVAL: Duration = Duration::from_secs(10);

/// The number of short intervals that follow the one with the last activity. Buffers count as idle by then.
const TRAILING_TICKS: u8 = 2;

static ACTIVITY: Activity = Activity::new();

#[derive(Debug)]
struct Activity {
    /// Set from a notification until the next tick, so that busy threads only read this flag.
    is_reported: AtomicBool,
    sender: LazyLock<watch::Sender<()>>,
}

impl Activity {
    const fn new() -> Self {
        Self { is_reported: AtomicBool::new(false), sender: LazyLock::new(watch::Sender::default) }
    }

    #[inline]
    fn record(&self) {
        if !self.is_reported.load(Ordering::Relaxed) && !self.is_reported.swap(true, Ordering::SeqCst) {
            self.sender.send_replace(());
        }
    }
}

/// Makes all [`HousekeepingTimer`]s tick within a second. This is cheap enough for every request.
#[inline]
pub fn record_activity() {
    ACTIVITY.record();
}

#[derive(Debug, educe::Educe)]
#[educe(Default(expression = Self::new(&ACTIVITY)))]
pub struct HousekeepingTimer {
    activity: &'static Activity,
    notifications: watch::Receiver<()>,
    active_ticks_left: u8,
    deadline: Instant,
}

impl HousekeepingTimer {
    fn new(activity: &'static Activity) -> Self {
        Self {
            activity,
            notifications: activity.sender.subscribe(),
            active_ticks_left: TRAILING_TICKS,
            deadline: next_tick(ACTIVE_INTERVAL),
        }
    }

    /// Makes this timer alone tick within a second.
    pub fn stay_active(&mut self) {
        self.active_ticks_left = self.active_ticks_left.max(1);
        self.deadline = self.deadline.min(next_tick(ACTIVE_INTERVAL));
    }

    /// Waits for the next tick, and returns the interval that it ends. This is cancel safe.
    pub async fn tick(&mut self) -> Duration {
        if self.active_ticks_left == 0 {
            tokio::select! {
                () = sleep_until(self.deadline) => {}
                _ = self.notifications.changed() => {
                    self.notifications.mark_changed();
                    self.stay_active();
                }
            }
        }
        sleep_until(self.deadline).await;
        let interval = self.interval();
        self.activity.is_reported.store(false, Ordering::SeqCst);
        let was_active = self.notifications.borrow_and_update().has_changed();
        self.active_ticks_left =
            if was_active { TRAILING_TICKS } else { self.active_ticks_left.saturating_sub(1) };
        self.deadline = next_tick(self.interval());
        interval
    }

    fn interval(&self) -> Duration {
        if self.active_ticks_left == 0 { REST_INTERVAL } else { ACTIVE_INTERVAL }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout_at;

    use super::*;

    /// Returns the seconds since `start` of each tick, until half a second past `end`.
    async fn ticks_until(timer: &mut HousekeepingTimer, start: Instant, end: u64) -> Vec<u64> {
        let mut ticks = Vec::new();
        while timeout_at(start + Duration::from_millis(end * 1000 + 500), timer.tick()).await.is_ok() {
            ticks.push(start.elapsed().as_secs());
        }
        ticks
    }

    #[tokio::test(start_paused = true)]
    async fn slows_down_at_rest_and_resumes_within_a_second() {
        static ACTIVITY: Activity = Activity::new();
        let start = Instant::now();
        let mut timer = HousekeepingTimer::new(&ACTIVITY);
        assert_eq!(ticks_until(&mut timer, start, 23).await, [1, 2, 10, 20]);
        ACTIVITY.record();
        assert_eq!(ticks_until(&mut timer, start, 25).await, [24, 25]);
        ACTIVITY.record();
        assert_eq!(ticks_until(&mut timer, start, 33).await, [26, 27, 28, 30]);
        timer.stay_active();
        assert_eq!(ticks_until(&mut timer, start, 40).await, [34, 40]);
    }

    #[tokio::test(start_paused = true)]
    async fn activity_reaches_every_timer() {
        static ACTIVITY: Activity = Activity::new();
        let start = Instant::now();
        let ticks = async || ticks_until(&mut HousekeepingTimer::new(&ACTIVITY), start, 10).await;
        let (first, second, ()) = tokio::join!(ticks(), ticks(), async {
            sleep_until(start + Duration::from_millis(4_500)).await;
            ACTIVITY.record();
        });
        assert_eq!([first, second], [[1, 2, 5, 6, 7, 10]; 2]);
    }
}
