use std::{
    io::{Read, Write},
    net::TcpListener,
    thread,
    time::Duration,
};

use rustix::{
    io::ioctl_fionread,
    net::sockopt::{socket_recv_buffer_size, socket_send_buffer_size},
};

use super::*;
use crate::{
    buffer::SMALL_BUFFER_SIZE,
    memory::{Budget, IDLE_PERIOD, MAX_INITIAL_SIZE, MIN_INITIAL_SIZE},
    options,
};

const MIB: usize = 1 << 20;

/// A sized socket, and its peer with the kernel's defaults.
struct Pair {
    socket: Arc<TcpStream>,
    buffers: Arc<SocketBuffers>,
    peer: TcpStream,
}

impl Pair {
    fn new(grown: &'static GrownSockets, initial_size: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        set_initial_receive_buffer(&listener, initial_size);
        let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        Self { socket: Arc::new(listener.accept().unwrap().0), buffers: SocketBuffers::new(grown), peer }
    }

    fn receive_quickly(&self, mut remaining: usize) {
        thread::scope(|scope| {
            scope.spawn(move || (&self.peer).write_all(&vec![0; remaining]).unwrap());
            let mut bytes = vec![0; MIB];
            while remaining > 0 {
                remaining -=
                    self.buffers.read(&self.socket, MIB, || (&*self.socket).read(&mut bytes)).unwrap();
            }
        });
    }

    /// Lets the peer send until it blocks, and returns how much the socket holds.
    fn fill(&self) -> usize {
        self.peer.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
        while (&self.peer).write(&vec![0; MIB]).is_ok() {}
        ioctl_fionread(&self.socket).unwrap() as usize
    }

    /// Sends at least `count` bytes, and lets the peer read everything that was sent so far.
    fn send_quickly(&self, count: usize) {
        const END: u8 = 1;
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut bytes = vec![0; MIB];
                while (&self.peer).read(&mut bytes).map(|count| bytes[count - 1]).unwrap() != END {}
            });
            let mut sent = 0;
            while sent < count {
                sent += self.send_chunk().unwrap();
            }
            (&*self.socket).write_all(&[END]).unwrap();
        });
    }

    /// Sends while the peer is not reading, and returns how much the socket then holds.
    fn send_until_full(&self) -> usize {
        self.socket.set_nonblocking(true).unwrap();
        while self.send_chunk().is_ok() {}
        self.socket.set_nonblocking(false).unwrap();
        options::unacked_bytes(&self.socket).unwrap()
    }

    fn send_chunk(&self) -> io::Result<usize> {
        static CHUNK: [u8; MAX_INITIAL_SIZE] = [0; _];
        self.buffers.write(&self.socket, CHUNK.len(), || (&*self.socket).write(&CHUNK))
    }

    fn size(&self) -> usize {
        socket_recv_buffer_size(&self.socket).unwrap()
    }
}

fn sweep_later(grown: &GrownSockets, level: MemoryLevel) {
    grown.sweep(Instant::now() + IDLE_PERIOD, level);
}

#[test]
fn reader_that_was_fast_holds_only_its_reservation() {
    static BUDGET: Budget = Budget::new(16 * MIB);
    static GROWN: GrownSockets = GrownSockets::new(&BUDGET);
    for initial_size in [16 * 1024, MAX_INITIAL_SIZE] {
        let pair = Pair::new(&GROWN, initial_size);
        pair.receive_quickly(64 * MIB);
        let held = pair.fill();
        sweep_later(&GROWN, MemoryLevel::High);
        assert!(held > MAX_INITIAL_SIZE, "the buffer should have grown: {held}");
        assert!(
            held <= BUDGET.reserved() + 2 * MAX_INITIAL_SIZE && held < BUDGET.capacity(),
            "{held} {BUDGET:?}"
        );
        drop(pair);
        assert_eq!(BUDGET.reserved(), 0);
    }
}

#[test]
fn idle_receive_buffer_is_free_and_shrinks_only_while_memory_is_short() {
    static BUDGET: Budget = Budget::new(1024 * MIB);
    static GROWN: GrownSockets = GrownSockets::new(&BUDGET);
    let pair = Pair::new(&GROWN, MAX_INITIAL_SIZE);
    for _ in 0..2 {
        pair.receive_quickly(32 * MIB);
        let size = pair.size();
        assert!(BUDGET.reserved() > 0 && size > MAX_INITIAL_SIZE);
        sweep_later(&GROWN, MemoryLevel::Normal);
        assert_eq!((BUDGET.reserved(), pair.size()), (0, size));
        sweep_later(&GROWN, MemoryLevel::High);
        assert_eq!((BUDGET.reserved(), pair.size()), (0, MAX_INITIAL_SIZE));
    }
}

#[test]
fn large_idle_buffers_stay_within_capacity() {
    static BUDGET: Budget = Budget::new(16 * MIB);
    static GROWN: GrownSockets = GrownSockets::new(&BUDGET);
    let use_once = |_| {
        let pair = Pair::new(&GROWN, MAX_INITIAL_SIZE);
        pair.receive_quickly(8 * MIB);
        sweep_later(&GROWN, MemoryLevel::Normal);
        pair
    };
    let pairs: Vec<_> = (0..40).map(use_once).collect();
    let large: Vec<_> = pairs.iter().map(Pair::size).filter(|size| *size > MAX_INITIAL_SIZE).collect();
    assert!(!large.is_empty() && large.iter().sum::<usize>() <= BUDGET.capacity(), "{large:?}");
    assert_eq!(BUDGET.reserved(), 0);
}

#[test]
fn new_remote_buffer_is_free_and_is_given_up_while_memory_is_short() {
    static BUDGET: Budget = Budget::new(128 * MIB);
    static GROWN: GrownSockets = GrownSockets::new(&BUDGET);
    let _idle = BUDGET.count_open(6000);
    let connect = |index: usize| {
        let size_at_handshake = [MIN_INITIAL_SIZE, MAX_INITIAL_SIZE][index % 2];
        let pair = Pair::new(&GROWN, size_at_handshake);
        pair.buffers.start_with_size(&pair.socket, BUDGET.remote_initial_size());
        pair
    };
    let burst: Vec<_> = (0..200).map(connect).collect();
    assert_eq!(BUDGET.reserved(), 0);
    for (level, size) in [(MemoryLevel::Normal, MAX_INITIAL_SIZE), (MemoryLevel::High, MIN_INITIAL_SIZE)] {
        sweep_later(&GROWN, level);
        assert!(burst.iter().all(|pair| pair.size() == size), "{level:?}");
    }
}

#[test]
fn new_remote_buffer_is_charged_once_its_reader_falls_behind() {
    static BUDGET: Budget = Budget::new(128 * MIB);
    static GROWN: GrownSockets = GrownSockets::new(&BUDGET);
    let _idle = BUDGET.count_open(6000);
    let pair = Pair::new(&GROWN, MAX_INITIAL_SIZE);
    pair.buffers.start_with_size(&pair.socket, MAX_INITIAL_SIZE);
    pair.fill();
    for count in [UNSIZED_BYTES as usize + 1, 1] {
        pair.buffers.read(&pair.socket, count, || (&*pair.socket).read(&mut vec![0; count])).unwrap();
    }
    sweep_later(&GROWN, MemoryLevel::Normal);
    assert_eq!(BUDGET.reserved(), MAX_INITIAL_SIZE - MIN_INITIAL_SIZE);
}

#[test]
fn small_buffer_grows_only_with_a_reservation() {
    static BUDGET: Budget = Budget::new(128 * MIB);
    static GROWN: GrownSockets = GrownSockets::new(&BUDGET);
    for open in [300, 600, 6000] {
        let _idle = BUDGET.count_open(open);
        let initial_size = BUDGET.initial_size();
        let pair = Pair::new(&GROWN, initial_size);
        pair.buffers.start_with_size(&pair.socket, initial_size);
        let mut bytes = [0; SMALL_BUFFER_SIZE];
        for read in 0..3 {
            pair.fill();
            pair.buffers.read(&pair.socket, bytes.len(), || (&*pair.socket).read(&mut bytes)).unwrap();
            let unreserved = pair.size() - BUDGET.reserved();
            assert_eq!(unreserved, initial_size, "{open} open, read {read}");
        }
    }
}

#[test]
fn paused_peer_leaves_little_unsent() {
    static BUDGET: Budget = Budget::new(128 * MIB);
    static GROWN: GrownSockets = GrownSockets::new(&BUDGET);
    let Pair { socket, buffers, peer: _peer } = Pair::new(&GROWN, MAX_INITIAL_SIZE);
    socket.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
    while buffers.write(&socket, MIB, || (&*socket).write(&vec![0; MIB])).is_ok() {}
    let unsent = options::unacked_bytes(&socket).unwrap();
    assert!(unsent <= BUDGET.reserved() + MAX_INITIAL_SIZE, "{unsent} {BUDGET:?}");
}

#[test]
fn local_peer_that_pauses_leaves_only_the_reservation_unacknowledged() {
    static BUDGET: Budget = Budget::new(128 * MIB);
    static GROWN: GrownSockets = GrownSockets::new(&BUDGET);
    /// The kernel fills its last segment, and the limit may just have been halved.
    const MAX_EXCESS: usize = 4 * MAX_INITIAL_SIZE;
    for seed in 0..8 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut others = BUDGET.reservation();
        others.set(BUDGET.capacity() / 100 * random.usize(40..=100));
        let pair = Pair::new(&GROWN, MAX_INITIAL_SIZE);
        for _ in 0..4 {
            pair.send_quickly(random.usize(4 * MIB..32 * MIB));
            let unacked = pair.send_until_full();
            let reserved = BUDGET.reserved() - others.bytes();
            assert!(unacked <= reserved + MAX_EXCESS, "seed {seed}: {unacked} bytes, {reserved} reserved");
        }
    }
}

#[test]
fn local_send_buffer_grows_again_once_the_budget_is_free() {
    static BUDGET: Budget = Budget::new(128 * MIB);
    static GROWN: GrownSockets = GrownSockets::new(&BUDGET);
    let pair = Pair::new(&GROWN, MAX_INITIAL_SIZE);
    let mut others = BUDGET.reservation();
    others.set(BUDGET.capacity());
    pair.send_quickly(8 * MIB);
    assert_eq!(socket_send_buffer_size(&pair.socket).unwrap(), MAX_INITIAL_SIZE);
    drop(others);
    pair.send_quickly(MIB);
    pair.send_until_full();
    pair.send_quickly(8 * MIB);
    assert!(socket_send_buffer_size(&pair.socket).unwrap() > MAX_INITIAL_SIZE);
}
