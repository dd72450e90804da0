//! Divides the memory limit among the buffers of transfers: sockets, stream windows, pipes and copy buffers.
//!
//! Every socket and stream starts with an [initial size](Budget::initial_size), which needs no reservation, so it
//! can always make progress. Anything more is [reserved](Reservation) first, because a window that a peer has
//! been offered cannot be taken back. As with the dynamic thresholds of a switch's shared packet buffer, a holder
//! gets less the more the others have, so some memory is left for the next one.
//!
//! The reservation of an idle holder [lapses](Reservation::lapse), although its peer keeps the window. That
//! overcommits memory, so each kind of holder has a way to restrict itself once memory is measured to be short.
//!
//! A *multiplexed* buffer carries HTTP/2 streams. It is read at once, and can receive only what their windows allow.
//! Those are reserved already, so it is [charged](Reservation::set_max_charge) no more than if its peer were nearby.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::Mutex, time::sleep};

use super::demand::{Demand, EARLY_SIZE};

/// Linux's default receive buffer.
pub const MAX_INITIAL_SIZE: usize = 128 * 1024;
/// Holds TCP's initial congestion window.
pub const MIN_INITIAL_SIZE: usize = 16 * 1024;
/// Reservations get this share of the limit. The rest is for initial sizes, the heap and a safety margin.
const CAPACITY_PERCENT: usize = 30;
/// How full the budget may be for a buffer to get its preferred size, and its needed size. The last quarter is
/// kept for buffers of up to [`EARLY_SIZE`].
const PREFERRED_PERCENT: usize = 40;
const DISTANT_PERCENT: usize = 75;
/// The share of pipes and large copy buffers.
const LARGE_READ_PERCENT: usize = 20;
/// Lapsed reservations beyond this share make the budget overcommitted.
const IDLE_PERCENT: usize = 50;
/// Stands in for the limit of a process that has none.
pub(super) const DEFAULT_LIMIT: usize = 1 << 30;
/// The first waiter polls, so that returning memory never has to wake anyone.
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The budget of this process.
pub static BUDGET: Budget = Budget::new(DEFAULT_LIMIT);

#[derive(Debug)]
pub struct Budget {
    capacity: AtomicUsize,
    reserved: AtomicUsize,
    /// The bytes that holders may take, but are not charged for.
    lapsed: AtomicUsize,
    /// The bytes in pipes and large copy buffers.
    large_reads: AtomicUsize,
    /// How far the measured usage is below the level at which nothing may grow.
    headroom: AtomicUsize,
    /// The number of open sockets and streams.
    open: AtomicUsize,
    has_starved_transfer: AtomicBool,
    /// Keeps the callers of [`Self::reserve_whole`] in order.
    waiters: Mutex<()>,
}

/// A part of the budget, which is returned on drop.
#[derive(Debug, getset::CopyGetters, getset::Setters)]
pub struct Reservation {
    pub(crate) budget: &'static Budget,
    #[getset(get_copy = "pub(crate)")]
    bytes: usize,
    lapsed_bytes: usize,
    /// Whatever exceeds this counts as lapsed. A new limit applies from the next change on.
    #[getset(set = "pub(crate)")]
    max_charge: usize,
}

/// Counts sockets or streams as open until it is dropped.
#[derive(Debug)]
pub struct OpenCount {
    budget: &'static Budget,
    count: usize,
}

impl Budget {
    pub(crate) const fn new(limit: usize) -> Self {
        Self {
            capacity: AtomicUsize::new(limit / 100 * CAPACITY_PERCENT),
            reserved: AtomicUsize::new(0),
            lapsed: AtomicUsize::new(0),
            large_reads: AtomicUsize::new(0),
            headroom: AtomicUsize::new(usize::MAX),
            open: AtomicUsize::new(0),
            has_starved_transfer: AtomicBool::new(false),
            waiters: Mutex::const_new(()),
        }
    }

    pub(super) fn update(&self, limit: usize, headroom: usize) {
        self.capacity.store((limit / 100 * CAPACITY_PERCENT).max(1), Relaxed);
        self.headroom.store(headroom, Relaxed);
    }

    pub fn capacity(&self) -> usize {
        self.capacity.load(Relaxed)
    }

    pub fn reserved(&self) -> usize {
        self.reserved.load(Relaxed) + self.large_reads.load(Relaxed)
    }

    /// Returns an empty reservation.
    pub fn reservation(&'static self) -> Reservation {
        Reservation { budget: self, bytes: 0, lapsed_bytes: 0, max_charge: usize::MAX }
    }

    /// Waits for `bytes` that are of no use in part. The caller must apply a timeout. These may exceed the
    /// capacity by a quarter, so that paused transfers cannot block them.
    pub async fn reserve_whole(&'static self, bytes: usize) -> Reservation {
        let _turn = self.waiters.lock().await;
        while self.free(self.capacity() + bytes.max(self.capacity() / 4), 0) < bytes {
            sleep(WAIT_POLL_INTERVAL).await;
        }
        let mut reservation = self.reservation();
        reservation.set(bytes);
        reservation
    }

    /// Counts the bytes of a pipe or a large copy buffer, which must [refund](Self::refund) them.
    pub(crate) fn charge(&self, bytes: usize) {
        self.large_reads.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn refund(&self, bytes: usize) {
        self.large_reads.fetch_sub(bytes, Relaxed);
    }

    pub fn count_open(&'static self, count: usize) -> OpenCount {
        let mut open = OpenCount { budget: self, count: 0 };
        open.set(count);
        open
    }

    pub(crate) fn headroom(&self) -> usize {
        self.headroom.load(Relaxed)
    }

    pub(crate) fn open_count(&self) -> usize {
        self.open.load(Relaxed)
    }

    /// Returns the size of a new receive buffer or window. It falls as more are open, because all of them may
    /// fill at once.
    pub fn initial_size(&self) -> usize {
        self.initial_size_among(self.open_count())
    }

    /// Like [`Self::initial_size`], for a socket whose peer is on another host. Less than the default would cost it
    /// round trips, so it gets less only when memory is short or transfers hold the budget.
    pub(crate) fn remote_initial_size(&'static self) -> usize {
        self.reservation().allowance(Demand { needed: MAX_INITIAL_SIZE, preferred: 0 }, self.initial_size())
    }

    /// Like [`Self::initial_size`], but keeps the `current` size near a threshold, so that it does not flap.
    pub(crate) fn next_initial_size(&self, current: usize) -> usize {
        let open = self.open_count();
        let size = self.initial_size_among(open);
        if size <= current { size } else { self.initial_size_among(open + open / 2).max(current) }
    }

    fn initial_size_among(&self, open: usize) -> usize {
        let share = (self.share(DISTANT_PERCENT) / open.max(1)).min(self.headroom());
        1 << share.clamp(MIN_INITIAL_SIZE, MAX_INITIAL_SIZE).ilog2()
    }

    /// Returns `true` if holders should give back what they do not use.
    pub(crate) fn is_contended(&self) -> bool {
        self.free(self.capacity() / 4, 0) == 0
    }

    /// Returns `true` if so little is reserved that a transfer may get a window before it has shown a need for it.
    pub(crate) fn is_lightly_used(&self) -> bool {
        self.reserved() < self.capacity() / 4
    }

    /// Returns `true` if idle holders keep so much that they should get no more than they need.
    pub(crate) fn is_overcommitted(&self) -> bool {
        self.room_for_idle() == 0
    }

    /// Returns how much more may lapse before the budget is overcommitted.
    pub(crate) fn room_for_idle(&self) -> usize {
        self.share(IDLE_PERCENT).saturating_sub(self.lapsed.load(Relaxed))
    }

    /// Returns the most that one read may take from its source. The bytes stay in memory if the sink is slow.
    pub(crate) fn max_read_size(&self) -> usize {
        let unused = self.share(LARGE_READ_PERCENT).saturating_sub(self.large_reads.load(Relaxed));
        unused.min(self.free(self.capacity(), 0)) / 4
    }

    /// Returns `true` if the budget has limited a transfer's rate since the last call.
    pub(super) fn take_starvation_flag(&self) -> bool {
        self.has_starved_transfer.swap(false, Relaxed)
    }

    fn share(&self, percent: usize) -> usize {
        self.capacity() / 100 * percent
    }

    /// Returns how much of the first `ceiling` bytes is available to a holder that already has `own`.
    fn free(&self, ceiling: usize, own: usize) -> usize {
        let others = self.reserved().saturating_sub(own);
        ceiling.saturating_sub(others).min(self.headroom().saturating_add(own))
    }
}

impl Reservation {
    /// Returns the size that a buffer may have for `demand`. It includes the `initial` size, which is free.
    pub fn allowance(&self, demand: Demand, initial: usize) -> usize {
        let free = |percent| self.budget.free(self.budget.share(percent), self.bytes);
        let distant = ((free(DISTANT_PERCENT) as u128).pow(2) / self.budget.capacity() as u128) as usize;
        let max_needed = (initial + distant).max((initial + free(100) / 4).min(EARLY_SIZE));
        let max_preferred = initial + free(PREFERRED_PERCENT) / 4;
        let size = demand.needed.min(max_needed).max(demand.preferred.min(max_preferred)).max(initial);
        if demand.is_starved_by(size) || size < demand.needed.min(MAX_INITIAL_SIZE) {
            self.budget.has_starved_transfer.store(true, Relaxed);
        }
        size
    }

    /// Records how much the holder can take now. Ask for the [allowance](Self::allowance) before growing.
    pub fn set(&mut self, bytes: usize) {
        self.split(bytes, bytes);
    }

    /// Like [`Self::set`], for a holder that has not grown. If its reservation has lapsed, it is renewed only for the
    /// bytes `in_use`, and as far as the capacity allows.
    pub(crate) fn renew(&mut self, bytes: usize, in_use: usize) {
        let unreserved = self.budget.capacity().saturating_sub(self.budget.reserved());
        self.split(bytes, in_use.clamp(self.bytes, self.bytes + unreserved).min(bytes));
    }

    /// Stops charging for a holder that is idle and empty.
    pub(crate) fn lapse(&mut self) {
        self.split(self.size(), 0);
    }

    /// Returns how much the holder can take, including what has lapsed.
    pub(crate) fn size(&self) -> usize {
        self.bytes + self.lapsed_bytes
    }

    fn split(&mut self, size: usize, charged: usize) {
        let charged = charged.min(self.max_charge);
        update_total(&self.budget.reserved, &mut self.bytes, charged);
        update_total(&self.budget.lapsed, &mut self.lapsed_bytes, size - charged);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl OpenCount {
    pub(crate) fn set(&mut self, count: usize) {
        update_total(&self.budget.open, &mut self.count, count);
    }
}

impl Drop for OpenCount {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[inline]
fn update_total(total: &AtomicUsize, part: &mut usize, new: usize) {
    if new != *part {
        total.fetch_add(new.wrapping_sub(*part), Relaxed);
        *part = new;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const DISTANT: Demand = Demand { needed: 6 * MIB, preferred: MIB };
    const NEARBY: Demand = Demand { needed: 0, preferred: MIB };

    fn reserve(budget: &'static Budget, demand: Demand) -> Reservation {
        let mut reservation = budget.reservation();
        reservation.set(reservation.allowance(demand, 0));
        reservation
    }

    #[test]
    fn reservations_stay_within_capacity_and_leave_room_for_small_ones() {
        static BUDGET: Budget = Budget::new(128 * MIB);
        let held: Vec<_> = (0..200).map(|_| reserve(&BUDGET, DISTANT)).collect();
        assert_eq!((held[2].bytes(), held[24].bytes()), (6 * MIB, EARLY_SIZE));
        assert!(BUDGET.reserved() <= BUDGET.capacity());
        drop(held);
        assert_eq!(BUDGET.reserved(), 0);
    }

    #[test]
    fn nearby_transfers_leave_room_for_distant_one() {
        static BUDGET: Budget = Budget::new(128 * MIB);
        let _held: Vec<_> = (0..200).map(|_| reserve(&BUDGET, NEARBY)).collect();
        assert!(BUDGET.max_read_size() >= MIB / 2);
        assert!(reserve(&BUDGET, DISTANT).bytes() >= 4 * MIB);
    }

    #[tokio::test(start_paused = true)]
    async fn whole_reservation_waits_for_others_but_not_for_paused_transfers() {
        static BUDGET: Budget = Budget::new(128 * MIB);
        let _paused: Vec<_> = (0..200).map(|_| reserve(&BUDGET, DISTANT)).collect();
        let reserve_body = || tokio::time::timeout(Duration::from_secs(1), BUDGET.reserve_whole(5 * MIB));
        let first = reserve_body().await.unwrap();
        assert!(reserve_body().await.is_err());
        drop(first);
        assert!(reserve_body().await.is_ok());
    }

    #[test]
    fn idle_holders_leave_a_new_transfer_the_size_of_the_first() {
        static BUDGET: Budget = Budget::new(128 * MIB);
        let first_size = reserve(&BUDGET, DISTANT).bytes();
        for seed in 0..20 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut holders = vec![BUDGET.reservation()];
            for _ in 0..5000 {
                let index = random.usize(..holders.len());
                let size = holders[index].size();
                let demand = Demand { needed: random.usize(..8 * MIB), preferred: random.usize(..MIB) };
                match random.u8(..8) {
                    0..2 => holders.push(reserve(&BUDGET, demand)),
                    2..4 => holders[index].renew(size, demand.needed),
                    4 => holders[index] = BUDGET.reservation(),
                    _ => holders[index].lapse(),
                }
                assert!(BUDGET.reserved() <= BUDGET.capacity(), "seed {seed}");
            }
            holders.iter_mut().for_each(Reservation::lapse);
            assert_eq!(reserve(&BUDGET, DISTANT).bytes(), first_size, "seed {seed}");
            assert!(BUDGET.is_overcommitted());
            drop(holders);
            assert_eq!((BUDGET.reserved(), BUDGET.lapsed.load(Relaxed)), (0, 0));
        }
    }

    #[test]
    fn nothing_grows_without_headroom() {
        static BUDGET: Budget = Budget::new(128 * MIB);
        BUDGET.update(128 * MIB, 0);
        assert_eq!((reserve(&BUDGET, DISTANT).bytes(), BUDGET.initial_size()), (0, MIN_INITIAL_SIZE));
    }

    #[test]
    fn remote_socket_gets_the_default_size_or_reports_why_not() {
        static BUDGET: Budget = Budget::new(128 * MIB);
        let _open = BUDGET.count_open(6000);
        let mut transfers = BUDGET.reservation();
        for (reserved_percent, headroom, size) in [
            (0, 40 * MIB, MAX_INITIAL_SIZE),
            (90, 40 * MIB, MAX_INITIAL_SIZE),
            (100, 40 * MIB, MIN_INITIAL_SIZE),
            (0, 0, MIN_INITIAL_SIZE),
        ] {
            BUDGET.update(128 * MIB, headroom);
            transfers.set(BUDGET.share(reserved_percent));
            assert_eq!(BUDGET.remote_initial_size(), size, "{reserved_percent} {headroom}");
            assert_eq!(BUDGET.take_starvation_flag(), size < MAX_INITIAL_SIZE);
        }
    }

    #[test]
    fn initial_size_follows_open_count_without_flapping() {
        static BUDGET: Budget = Budget::new(128 * MIB);
        let mut open = BUDGET.count_open(0);
        let mut size = BUDGET.initial_size();
        for (count, expected_kib) in [(230, 128), (231, 64), (230, 64), (20_000, 16), (150, 128)] {
            open.set(count);
            size = BUDGET.next_initial_size(size);
            assert_eq!(size / 1024, expected_kib, "{count}");
        }
    }
}
