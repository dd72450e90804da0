//! A single timer for all deadlines of a connection. Most deadlines are extended and never reached, so
//! extending one only stores the new value. The underlying timer is reset when it fires too early.

use std::{
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use tokio::{
    task::unconstrained,
    time::{Instant, Sleep, sleep_until},
};

#[derive(Debug)]
pub struct DeadlineTimer {
    timer: Pin<Box<Sleep>>,
    deadline: Instant,
    /// The waker that is registered with the timer, cached to avoid redundant polls.
    waker: Option<Waker>,
}

impl DeadlineTimer {
    pub fn new(timeout: Duration) -> Self {
        let deadline = Instant::now() + timeout;
        Self { timer: Box::pin(sleep_until(deadline)), deadline, waker: None }
    }

    pub fn set(&mut self, deadline: Instant) {
        self.deadline = deadline;
        if deadline < self.timer.deadline() {
            self.reset_timer();
        }
    }

    pub fn set_timeout(&mut self, timeout: Duration) {
        self.set(Instant::now() + timeout);
    }

    /// Returns `Ready` once the deadline has passed.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let is_registered = self.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker()));
        if is_registered && !self.timer.is_elapsed() {
            return Poll::Pending;
        }
        // Poll the timer outside tokio's cooperative scheduling budget. If the task had used up that budget,
        // the timer would not register the waker.
        while Pin::new(&mut unconstrained(self.timer.as_mut())).poll(context).is_ready() {
            if self.timer.deadline() >= self.deadline {
                return Poll::Ready(());
            }
            self.reset_timer();
        }
        self.waker = Some(context.waker().clone());
        Poll::Pending
    }

    fn reset_timer(&mut self) {
        self.waker = None;
        self.timer.as_mut().reset(self.deadline);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::{task::coop::poll_proceed, time::timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fires_at_most_recent_deadline() {
        for (first, last) in [(10, 30), (30, 10), (10, 10)] {
            let start = Instant::now();
            let mut timer = DeadlineTimer::new(Duration::from_secs(first));
            // Register the waker of a different task first.
            assert!(timer.poll(&mut Context::from_waker(Waker::noop())).is_pending());
            timer.set_timeout(Duration::from_secs(last));
            poll_fn(|context| timer.poll(context)).await;
            assert_eq!(start.elapsed().as_secs(), last);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wakes_task_with_exhausted_coop_budget() {
        let mut timer = DeadlineTimer::new(Duration::from_secs(1));
        poll_fn(|context| {
            while poll_proceed(context).map(|budget| budget.made_progress()).is_ready() {}
            assert!(timer.poll(context).is_pending());
            Poll::Ready(())
        })
        .await;
        timeout(Duration::from_secs(60), poll_fn(|context| timer.poll(context))).await.unwrap();
    }
}
