//! Sizes the receive windows of HTTP/2 streams within the [memory budget](crate::memory::BUDGET). Each window
//! follows its own reader, so a paused stream does not slow the others.

use std::time::Instant;

use http2::{Connection, StreamId};

use crate::memory::{BUDGET, DemandMeter, EARLY_SIZE, IDLE_PERIOD, OpenCount, Reservation};

/// Streams are counted in groups, so that a request rarely touches a counter that all threads share.
const COUNT_GRANULARITY: usize = 8;

/// Keeps a connection's initial window at the budget's initial size.
#[derive(Debug)]
pub struct InitialWindow(OpenCount);

/// The receive window of one stream.
#[derive(Debug, Default)]
pub struct StreamWindow {
    total: u64,
    total_at_sample: u64,
    /// Absent until the stream has used a good part of its initial window.
    growth: Option<Box<Growth>>,
}

#[derive(Debug)]
struct Growth {
    stream: StreamId,
    meter: DemandMeter,
    sampled_at: Instant,
    reservation: Reservation,
    was_starved: bool,
}

impl Default for InitialWindow {
    fn default() -> Self {
        Self(BUDGET.count_open(0))
    }
}

impl InitialWindow {
    /// Call this before writing the connection's output.
    pub fn update(&mut self, connection: &mut Connection) {
        self.0.set(connection.active_stream_count() / COUNT_GRANULARITY * COUNT_GRANULARITY);
        connection.set_initial_window(BUDGET.next_initial_size(connection.initial_window() as usize) as u32);
    }
}

impl StreamWindow {
    /// Lets the peer replace `count` bytes that were read. Returns `true` when the budget first limits the
    /// stream's rate.
    #[inline]
    pub fn release(&mut self, connection: &mut Connection, stream: StreamId, count: usize) -> bool {
        connection.release_capacity(stream, count);
        self.total += count as u64;
        self.total - self.total_at_sample >= u64::from(connection.initial_window() / 4)
            && self.resize(connection, stream)
    }

    fn resize(&mut self, connection: &mut Connection, stream: StreamId) -> bool {
        self.total_at_sample = self.total;
        let now = connection.now();
        let growth = self.growth.get_or_insert_with(|| {
            let meter = DemandMeter::new(now, EARLY_SIZE);
            Box::new(Growth {
                stream,
                meter,
                sampled_at: now,
                reservation: BUDGET.reservation(),
                was_starved: false,
            })
        });
        growth.sampled_at = now;
        let initial = connection.initial_window() as usize;
        let demand = growth.meter.sample(now, self.total, connection.round_trip_time());
        // A window that falls just short costs a whole round trip.
        let demand = demand.map(|size| size.max(size.next_power_of_two().min(EARLY_SIZE)));
        let demand = demand.map(|size| size.min(connection.max_stream_window() as usize));
        let allowed = growth.reservation.allowance(demand, initial);
        let current = initial + connection.window_growth(stream) as usize;
        let should_shrink = allowed < current / 2 && BUDGET.is_contended();
        let size = if should_shrink || allowed > current + current / 8 { allowed } else { current };
        connection.set_window_growth(stream, (size - initial) as u32);
        growth.reservation.set(connection.window_growth(stream) as usize);
        demand.is_starved_by(size) && !std::mem::replace(&mut growth.was_starved, true)
    }

    /// Asks another sidecar to give back the window of a stream that is not in use. The next call returns it to
    /// the budget.
    pub(crate) fn reclaim_if_idle(&mut self, connection: &mut Connection, now: Instant) {
        if let Some(growth) = self.growth.as_mut().filter(|growth| now >= growth.sampled_at + IDLE_PERIOD) {
            connection.reclaim_window(growth.stream);
            growth.reservation.set(connection.window_growth(growth.stream) as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http2::{DecodedHead, Event, PseudoHeaders, Settings};

    use super::*;
    use crate::memory::MAX_INITIAL_SIZE;

    const ONE_WAY_DELAY: Duration = Duration::from_millis(50);

    /// A client that uploads to a distant server.
    struct Link {
        client: Connection,
        server: Connection,
        now: Instant,
    }

    impl Link {
        fn new() -> Self {
            let settings = Settings {
                initial_stream_window: MAX_INITIAL_SIZE as u32,
                max_stream_window: 12 << 20,
                connection_window: 24 << 20,
                ..Settings::with_max_streams(100)
            };
            let now = Instant::now();
            let mut link = Self {
                client: Connection::client(settings, now),
                server: Connection::server(settings, now),
                now,
            };
            link.client.set_max_queued_data(24 << 20);
            link.round_trip(|_, _, _| {});
            link
        }

        fn round_trip(&mut self, on_data: impl FnMut(&mut Connection, StreamId, usize)) {
            self.now += ONE_WAY_DELAY;
            deliver(&mut self.client, &mut self.server, self.now, on_data);
            self.now += ONE_WAY_DELAY;
            deliver(&mut self.server, &mut self.client, self.now, |_, _, _| {});
        }

        /// Sends `size` bytes to a reader that stops after `readable`. Returns the round trips until then.
        fn upload(&mut self, mut size: usize, mut readable: usize) -> (usize, StreamWindow) {
            let pseudo = PseudoHeaders {
                method: b"PUT",
                scheme: b"http",
                authority: b"a",
                path: b"/",
                protocol: b"",
                never_indexed: false,
            };
            let id = self.client.send_request(&pseudo, |_| {}, false).unwrap();
            let mut window = StreamWindow::default();
            let mut round_trips = 0;
            loop {
                while let sent @ 1.. = self.client.send_data(id, &[0; 16_000][..size.min(16_000)], false) {
                    size -= sent;
                }
                let is_done = readable == 0;
                self.round_trip(|server, stream, count| {
                    window.release(server, stream, count.min(readable));
                    readable = readable.saturating_sub(count);
                });
                if is_done {
                    return (round_trips, window);
                }
                round_trips += 1;
            }
        }
    }

    fn deliver(
        from: &mut Connection,
        to: &mut Connection,
        now: Instant,
        mut on_data: impl FnMut(&mut Connection, StreamId, usize),
    ) {
        to.tick(now).unwrap();
        let mut input = from.output();
        while let Some(event) = to.receive(&mut input, &mut DecodedHead::default()).unwrap() {
            if let Event::Data { stream, data, .. } = event {
                on_data(to, stream, data.len());
            }
        }
        from.consume_output(from.output().len());
    }

    fn reserved(window: &StreamWindow) -> usize {
        window.growth.as_ref().unwrap().reservation.bytes()
    }

    #[test]
    fn paused_streams_hold_little_and_slow_no_other() {
        const MESSAGE: usize = 513 * 1024;
        let mut link = Link::new();
        assert_eq!(link.upload(MESSAGE, MESSAGE).0, 2);
        let paused: Vec<_> = (0..24).map(|_| link.upload(usize::MAX, 300_000).1).collect();
        assert!(paused.iter().all(|window| reserved(window) < EARLY_SIZE));
        assert_eq!(link.upload(MESSAGE, MESSAGE).0, 2);
    }

    #[test]
    fn window_grows_for_fast_reader_and_returns_when_idle() {
        let mut link = Link::new();
        let (round_trips, mut window) = link.upload(16 << 20, 16 << 20);
        assert!(round_trips <= 6, "{round_trips}");
        for (idle_time, is_returned) in [(Duration::ZERO, false), (IDLE_PERIOD, true)] {
            for _ in 0..3 {
                window.reclaim_if_idle(&mut link.server, link.now + idle_time);
                link.round_trip(|_, _, _| {});
            }
            assert_eq!(reserved(&window) == 0, is_returned);
        }
    }
}
