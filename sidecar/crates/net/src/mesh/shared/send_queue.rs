//! Sizes the queue in front of a tunnel's link by the link's rate. A small message has to wait for everything that
//! was written before it, so on a full link, bulk data stays with its streams until the kernel can send it.

use std::{
    task::Context,
    time::{Duration, Instant},
};

use crate::{AsyncTcpStream, options};

/// How long the queue may take to drain, unless that is negligible next to the round-trip time.
const TARGET_DELAY: Duration = Duration::from_micros(400);
const ROUND_TRIP_DIVISOR: u32 = 8;
const MIN_SIZE: usize = 8 * 1024;
const MAX_SIZE: usize = 256 * 1024;
/// With its frame and record headers, a batch fits into one offloaded packet of 64 KiB.
const MAX_BATCH_SIZE: usize = 62 * 1024;
const SAMPLE_PERIOD: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct SendQueue {
    size: usize,
    target_delay: Duration,
    /// The start of the current sample, in which the socket was full at least once.
    sample_start: Option<Instant>,
    sample_bytes: usize,
    bytes_since_full: usize,
    /// The bytes written since the socket was last known to have room.
    unchecked_bytes: usize,
}

impl SendQueue {
    pub(super) fn new(socket: &AsyncTcpStream) -> Self {
        let round_trip = options::tcp_times(socket).map_or(Duration::ZERO, |times| times.min_round_trip);
        let target_delay = TARGET_DELAY.max(round_trip / ROUND_TRIP_DIVISOR);
        Self { size: MAX_SIZE, target_delay, ..Self::default() }
    }

    pub(super) fn record_write(&mut self, count: usize) {
        self.sample_bytes += count;
        self.bytes_since_full += count;
        self.unchecked_bytes += count;
    }

    /// Returns how much bulk data the streams may write next. If that is none, the task is woken when it changes.
    pub(super) fn next_batch_size(
        &mut self,
        context: &mut Context<'_>,
        socket: &AsyncTcpStream,
        is_write_blocked: bool,
        now: Instant,
    ) -> usize {
        let is_short = self.size < MAX_BATCH_SIZE;
        let mut is_full = is_write_blocked;
        if !is_full && is_short && self.unchecked_bytes >= self.size / 2 {
            is_full = socket.poll_below_unsent_limit(context).is_pending();
            if !is_full {
                self.unchecked_bytes = 0;
            }
        }
        if let Some(size) = self.measure(is_full, now) {
            self.size = size.clamp(MIN_SIZE, MAX_SIZE);
            socket.set_max_unsent(self.size);
        }
        if is_full && is_short { 0 } else { self.size.min(MAX_BATCH_SIZE) }
    }

    /// Returns a new size once a sample is complete, or if the link is no longer the bottleneck.
    fn measure(&mut self, is_full: bool, now: Instant) -> Option<usize> {
        if !is_full {
            if self.bytes_since_full < 4 * MAX_SIZE || self.size == MAX_SIZE {
                return None;
            }
            (self.sample_start, self.bytes_since_full) = (None, 0);
            return Some(2 * self.size);
        }
        self.bytes_since_full = 0;
        let elapsed = self.sample_start.map(|start| now.saturating_duration_since(start));
        if elapsed.is_some_and(|elapsed| elapsed < SAMPLE_PERIOD.max(self.target_delay * ROUND_TRIP_DIVISOR))
        {
            return None;
        }
        self.sample_start = Some(now);
        let size =
            std::mem::take(&mut self.sample_bytes) as f64 * self.target_delay.div_duration_f64(elapsed?);
        // A sample may include a pause, so one alone only halves the size.
        Some((size as usize).max(self.size / 2))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        net::{TcpListener, TcpStream},
        task::Waker,
    };

    use super::*;

    #[tokio::test]
    async fn size_follows_rate_of_full_link() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket =
            AsyncTcpStream::from_std(TcpStream::connect(listener.local_addr().unwrap()).unwrap()).unwrap();
        let mut queue = SendQueue { target_delay: TARGET_DELAY, ..SendQueue::new(&socket) };
        let mut now = Instant::now();
        for (bytes_per_milli, expected) in
            [(50_000, (19, 0)), (1000, (8, 0)), (1_000_000, (256, MAX_BATCH_SIZE))]
        {
            let mut batch_size = 0;
            for _ in 0..200 {
                now += Duration::from_millis(1);
                queue.record_write(bytes_per_milli);
                batch_size =
                    queue.next_batch_size(&mut Context::from_waker(Waker::noop()), &socket, true, now);
            }
            assert_eq!((queue.size / 1024, batch_size), expected);
        }
    }
}
