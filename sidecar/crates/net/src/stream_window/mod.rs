//! Sizes the receive windows of HTTP/2 streams within the [memory budget](crate::memory::BUDGET). Each window
//! follows its own reader, so a paused stream does not slow the others, and a quiet one costs nothing.

use std::time::Instant;

use http2::{Connection, StreamId};

use crate::{
    Socket,
    memory::{
        BUDGET, Budget, Demand, DemandMeter, EARLY_SIZE, IDLE_PERIOD, MAX_INITIAL_SIZE, MAX_PREFERRED_SIZE,
        OpenCount, Reservation, is_nearby, must_shed_overdraft,
    },
    options,
};

/// Streams are counted in groups, so that a request rarely touches a counter that all threads share.
const COUNT_GRANULARITY: usize = 8;
/// This many sweeps are at least [`IDLE_PERIOD`] apart.
const IDLE_SWEEPS: u8 = 2;
/// This many streams start with a large window after one has needed it. Later ones are probably of another kind.
const WARM_STARTS: u8 = 64;

/// State shared by the receive windows of one connection.
#[derive(Debug)]
pub struct ConnectionWindows {
    budget: &'static Budget,
    /// Counts the streams that are not quiet.
    open: OpenCount,
    quiet_streams: usize,
    has_reservations: bool,
    next_sweep: Instant,
    /// The largest window that a stream has needed on this path.
    warm_size: usize,
    warm_starts_left: u8,
    /// The latest stream whose warm start has counted as a need.
    warm_lead: Option<StreamId>,
    /// Whether TCP finds the peer nearby. To HTTP/2, one that was slow to answer looks distant.
    is_peer_nearby: bool,
}

/// The receive window of one stream.
#[derive(Debug, Default)]
pub struct StreamWindow {
    total: u64,
    total_at_sample: u64,
    /// Absent unless the stream is open.
    sweeps_since_use: Option<u8>,
    is_multiplexed: bool,
    /// Absent until the stream has used a good part of its initial window, or is expected to.
    growth: Option<Box<Growth>>,
}

#[derive(Debug)]
struct Growth {
    stream: StreamId,
    meter: DemandMeter,
    sweeps_since_sample: u8,
    reservation: Reservation,
    has_lapsed: bool,
    was_starved: bool,
}

impl ConnectionWindows {
    pub fn new(connection: &Connection) -> Self {
        Self::with_budget(connection, &BUDGET)
    }

    /// Like [`Self::new`], for a peer that may be on the same host.
    pub fn for_socket(connection: &Connection, socket: Option<&Socket>) -> Self {
        let is_peer_nearby = match socket {
            Some(Socket::Tcp(stream)) => {
                options::tcp_times(stream).is_ok_and(|times| is_nearby(times.min_round_trip))
            }
            socket => matches!(socket, Some(Socket::Unix(_))),
        };
        Self { is_peer_nearby, ..Self::new(connection) }
    }

    fn with_budget(connection: &Connection, budget: &'static Budget) -> Self {
        Self {
            budget,
            open: budget.count_open(0),
            quiet_streams: 0,
            has_reservations: false,
            next_sweep: connection.now(),
            warm_size: 0,
            warm_starts_left: 0,
            warm_lead: None,
            is_peer_nearby: false,
        }
    }

    /// Call this after the connection's tick, and before writing its output. `streams` returns each window, and
    /// whether its stream has unread data.
    pub fn update<'a, I>(&mut self, connection: &mut Connection, streams: impl FnOnce() -> I)
    where
        I: Iterator<Item = (&'a mut StreamWindow, bool)>,
    {
        let active = connection.active_stream_count();
        if (self.has_reservations || active >= COUNT_GRANULARITY) && connection.now() >= self.next_sweep {
            self.sweep(connection, streams());
        }
        let counted = active.saturating_sub(self.quiet_streams) / COUNT_GRANULARITY * COUNT_GRANULARITY;
        if self.has_reservations || counted > 0 {
            connection.request_tick(self.next_sweep);
        }
        self.open.set(counted);
        connection
            .set_initial_window(self.budget.next_initial_size(connection.initial_window() as usize) as u32);
    }

    fn sweep<'a>(
        &mut self,
        connection: &mut Connection,
        streams: impl Iterator<Item = (&'a mut StreamWindow, bool)>,
    ) {
        self.next_sweep = connection.now() + IDLE_PERIOD;
        (self.quiet_streams, self.has_reservations) = (0, false);
        for (window, has_backlog) in streams {
            if let Some(sweeps) = &mut window.sweeps_since_use {
                *sweeps = if has_backlog { 0 } else { sweeps.saturating_add(1) };
            }
            self.quiet_streams += usize::from(window.is_quiet());
            if let Some(growth) = &mut window.growth {
                growth.sweep(connection, has_backlog);
                self.has_reservations |= growth.reservation.bytes() > 0;
                self.warm_lead.take_if(|lead| *lead == growth.stream && growth.reservation.bytes() == 0);
            }
        }
    }

    /// Call this when a stream opens, or when a quiet one sends something that its peer may answer. If the path has
    /// recently needed a large window, the stream gets it ahead of the data.
    #[inline]
    pub fn expect_data(&mut self, window: &mut StreamWindow, connection: &mut Connection, stream: StreamId) {
        if window.sweeps_since_use.is_none() || window.is_quiet() {
            self.record_use(window, Some(0));
            if self.warm_starts_left > 0 {
                self.start_warm(window, connection, stream);
            }
        }
    }

    fn start_warm(&mut self, window: &mut StreamWindow, connection: &mut Connection, stream: StreamId) {
        self.warm_starts_left -= 1;
        let growth = window.growth(self.budget, connection, stream);
        // A stream may not need it, so only one at a time competes with the transfers that do.
        let is_lead = self.warm_lead.is_none_or(|lead| connection.window_growth(lead) == 0);
        if is_lead {
            self.warm_lead = Some(stream);
        }
        let demand = Demand { needed: if is_lead { self.warm_size } else { 0 }, preferred: self.warm_size };
        let size = growth.reservation.allowance(demand, connection.initial_window() as usize);
        if size > growth.size(connection) {
            growth.set_size(connection, size, 0);
            self.schedule_sweep(connection);
        }
    }

    /// Lets the peer replace `count` bytes that were read. Returns `true` when the budget first limits the
    /// stream's rate.
    #[inline]
    pub fn release(
        &mut self,
        window: &mut StreamWindow,
        connection: &mut Connection,
        stream: StreamId,
        count: usize,
    ) -> bool {
        connection.release_capacity(stream, count);
        self.record_use(window, Some(0));
        window.total += count as u64;
        window.total - window.total_at_sample >= u64::from(connection.initial_window() / 4)
            && self.resize(window, connection, stream)
    }

    fn resize(&mut self, window: &mut StreamWindow, connection: &mut Connection, stream: StreamId) -> bool {
        let total = window.total;
        window.total_at_sample = total;
        let growth = window.growth(self.budget, connection, stream);
        let round_trip = connection.round_trip_time();
        let demand =
            growth.meter.sample_window(connection.now(), total, round_trip, MAX_INITIAL_SIZE, self.budget);
        // A window that falls just short costs a whole round trip.
        let demand = demand.map(|size| size.max(size.next_power_of_two().min(EARLY_SIZE)));
        let mut demand = demand.map(|size| size.min(connection.max_stream_window() as usize));
        // It may be a proxy for a distant peer, so its window still follows the measured need.
        if self.is_peer_nearby {
            demand.preferred = demand.preferred.min(MAX_PREFERRED_SIZE);
        }
        let in_use = demand.size();
        if total > MAX_INITIAL_SIZE as u64 && demand.needed > MAX_INITIAL_SIZE {
            self.warm_size = self.warm_size.max(demand.needed.min(2 * total as usize));
            self.warm_starts_left = WARM_STARTS;
            demand.preferred = demand.preferred.max(self.warm_size);
        }
        let allowed = growth.reservation.allowance(demand, connection.initial_window() as usize);
        let current = growth.size(connection);
        let is_in_lull = growth.meter.is_in_lull(demand, current);
        let should_shrink = allowed < current / 2 && !is_in_lull && self.budget.is_contended();
        let size = if should_shrink || allowed > current + current / 8 { allowed } else { current };
        growth.set_size(connection, size, in_use);
        if growth.reservation.bytes() > 0 {
            self.schedule_sweep(connection);
        }
        demand.is_starved_by(size) && !std::mem::replace(&mut growth.was_starved, true)
    }

    /// Returns the window of a stream that has ended to the budget.
    pub fn close(&mut self, window: &mut StreamWindow) {
        self.record_use(window, None);
        *window = StreamWindow::default();
    }

    #[inline]
    fn record_use(&mut self, window: &mut StreamWindow, sweeps_since_use: Option<u8>) {
        if window.is_quiet() {
            self.quiet_streams = self.quiet_streams.saturating_sub(1);
        }
        window.sweeps_since_use = sweeps_since_use;
    }

    fn schedule_sweep(&mut self, connection: &mut Connection) {
        self.has_reservations = true;
        connection.request_tick(self.next_sweep);
    }
}

impl StreamWindow {
    /// Returns `true`, and counts a rejection, if there is no memory for data that a reader has left waiting. That
    /// can happen only if the stream's window was not reserved all along.
    #[inline]
    pub fn must_shed_backlog(&self) -> bool {
        self.growth.as_ref().is_some_and(|growth| growth.has_lapsed) && must_shed_overdraft()
    }

    /// Asks another sidecar to give back the window of a stream that is not in use. The next call returns it to
    /// the budget.
    pub(crate) fn reclaim_if_idle(&mut self, connection: &mut Connection) {
        if let Some(growth) = self.growth.as_mut().filter(|growth| growth.sweeps_since_sample >= IDLE_SWEEPS)
        {
            connection.reclaim_window(growth.stream);
            growth.reservation.renew(connection.window_growth(growth.stream) as usize, 0);
        }
    }

    /// Declares that the stream carries HTTP/2 streams, whose own windows limit what it receives.
    pub(crate) fn set_multiplexed(&mut self) {
        self.is_multiplexed = true;
    }

    #[inline]
    fn is_quiet(&self) -> bool {
        matches!(self.sweeps_since_use, Some(IDLE_SWEEPS..))
    }

    fn growth(&mut self, budget: &'static Budget, connection: &Connection, stream: StreamId) -> &mut Growth {
        let growth = self.growth.get_or_insert_with(|| {
            Box::new(Growth {
                stream,
                meter: DemandMeter::new(connection.now(), EARLY_SIZE),
                sweeps_since_sample: 0,
                reservation: budget.reservation(),
                has_lapsed: false,
                was_starved: false,
            })
        });
        if self.is_multiplexed {
            growth.reservation.set_max_charge(MAX_PREFERRED_SIZE);
        }
        growth
    }
}

impl Growth {
    fn size(&self, connection: &mut Connection) -> usize {
        (connection.initial_window() + connection.window_growth(self.stream)) as usize
    }

    /// Resizes the window, of which the stream's rate calls for `in_use` bytes.
    fn set_size(&mut self, connection: &mut Connection, size: usize, in_use: usize) {
        self.sweeps_since_sample = 0;
        let initial = connection.initial_window() as usize;
        let grows = size > self.size(connection);
        connection.set_window_growth(self.stream, (size - initial) as u32);
        let bytes = connection.window_growth(self.stream) as usize;
        if grows {
            self.reservation.set(bytes);
        } else {
            self.reservation.renew(bytes, in_use.saturating_sub(initial));
        }
    }

    fn sweep(&mut self, connection: &mut Connection, has_backlog: bool) {
        self.sweeps_since_sample = self.sweeps_since_sample.saturating_add(1);
        if self.sweeps_since_sample >= IDLE_SWEEPS && has_backlog {
            self.reservation.set_max_charge(usize::MAX);
        }
        let in_use = if has_backlog { usize::MAX } else { 0 };
        self.reservation.renew(connection.window_growth(self.stream) as usize, in_use);
        if self.sweeps_since_sample >= IDLE_SWEEPS && !has_backlog && self.reservation.bytes() > 0 {
            self.reservation.lapse();
            self.has_lapsed = true;
        }
    }
}

#[cfg(test)]
mod tests;
