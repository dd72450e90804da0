use std::{
    io::{Read, Write},
    net::TcpListener,
    thread,
    time::Duration,
};

use rustix::{io::ioctl_fionread, net::sockopt::socket_recv_buffer_size};

use super::*;
use crate::{
    memory::{IDLE_PERIOD, MAX_INITIAL_SIZE},
    options,
};

const MIB: usize = 1 << 20;

/// A sized socket, and its peer with the kernel's defaults.
struct Pair {
    socket: Arc<TcpStream>,
    buffers: SocketBuffers,
    peer: TcpStream,
}

impl Pair {
    fn new(budget: &'static Budget, initial_size: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        set_initial_receive_buffer(&listener, initial_size);
        let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        Self { socket: Arc::new(listener.accept().unwrap().0), buffers: SocketBuffers::new(budget), peer }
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

    fn reclaim(&self, is_starved: bool) {
        let later = Instant::now() + IDLE_PERIOD;
        self.buffers.sized(&self.socket).lock().reclaim_if_idle(later, is_starved).unwrap();
    }
}

#[test]
fn reader_that_was_fast_holds_only_its_reservation() {
    static BUDGET: Budget = Budget::new(16 * MIB);
    for initial_size in [16 * 1024, MAX_INITIAL_SIZE] {
        let pair = Pair::new(&BUDGET, initial_size);
        pair.receive_quickly(64 * MIB);
        let held = pair.fill();
        pair.reclaim(true);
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
fn idle_receive_buffer_is_reclaimed_for_starved_transfer_and_grows_again() {
    static BUDGET: Budget = Budget::new(128 * MIB);
    let pair = Pair::new(&BUDGET, MAX_INITIAL_SIZE);
    for _ in 0..2 {
        pair.receive_quickly(32 * MIB);
        pair.reclaim(false);
        assert!(BUDGET.reserved() > 0);
        pair.reclaim(true);
        assert_eq!(
            (BUDGET.reserved(), socket_recv_buffer_size(&pair.socket).unwrap()),
            (0, MAX_INITIAL_SIZE)
        );
    }
}

#[test]
fn paused_peer_leaves_little_unsent() {
    static BUDGET: Budget = Budget::new(128 * MIB);
    let Pair { socket, buffers, peer: _peer } = Pair::new(&BUDGET, MAX_INITIAL_SIZE);
    socket.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
    while buffers.write(&socket, MIB, || (&*socket).write(&vec![0; MIB])).is_ok() {}
    let unsent = options::unacked_bytes(&socket).unwrap();
    assert!(unsent <= BUDGET.reserved() + MAX_INITIAL_SIZE, "{unsent} {BUDGET:?}");
}
