//! Zero-copy forwarding between sockets with splice(2).
//!
//! Pipes are pooled per thread. Their number is limited per process, because the kernel shrinks new pipes
//! once a user has too many pipe pages.

use std::{
    cell::RefCell,
    io, mem,
    os::fd::{AsFd, OwnedFd},
    sync::atomic::{AtomicUsize, Ordering},
};

use rustix::{
    buffer::spare_capacity,
    net::{RecvFlags, recv},
    pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice},
};

use super::{buffer::LARGE_BUFFER_SIZE, memory::BUDGET, options};

/// The requested pipe size. 1 MiB is the kernel's maximum for unprivileged users.
const PIPE_CAPACITY: usize = 1 << 20;

/// Maximum number of pipes per process. With 64 pipes of 1 MiB, the process would reach the kernel's per-user
/// soft limit on pipe memory.
const MAX_PIPES: usize = 32;

/// `SO_RCVLOWAT` for the source socket while the destination is blocked. Without it, every segment would wake
/// the thread needlessly.
const LOW_WATER_MARK_WHILE_SINK_BLOCKED: i32 = 256 * 1024;

/// Maximum idle pipes in a thread's pool.
const MAX_IDLE_PIPES: usize = 4;

static OPEN_PIPES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static IDLE_PIPES: RefCell<Vec<PipeFds>> = const { RefCell::new(Vec::new()) };
}

/// A pooled pipe, which is alternately filled from one socket and drained into another.
#[derive(Debug)]
pub struct Pipe {
    /// `None` only during drop.
    fds: Option<PipeFds>,
    /// These count against the memory budget.
    buffered_bytes: usize,
    /// Whether the source's low-water mark is currently raised.
    low_water_mark_raised: bool,
}

#[derive(Debug)]
struct PipeFds {
    read: OwnedFd,
    write: OwnedFd,
    capacity: usize,
}

impl Pipe {
    /// Returns an empty pipe, or `None` if the limit is reached or the kernel cannot create one.
    pub fn try_acquire() -> Option<Self> {
        let fds = IDLE_PIPES.with_borrow_mut(Vec::pop).or_else(PipeFds::open)?;
        Some(Self { fds: Some(fds), buffered_bytes: 0, low_water_mark_raised: false })
    }

    pub fn is_empty(&self) -> bool {
        self.buffered_bytes == 0
    }

    /// Returns `true` if the kernel granted the requested pipe size.
    pub fn has_requested_capacity(&self) -> bool {
        self.fds.as_ref().is_some_and(|fds| fds.capacity >= PIPE_CAPACITY)
    }

    /// Splices up to `max_bytes` from a socket into the pipe and returns the count, or 0 at EOF. The pipe
    /// must be empty: otherwise `WouldBlock` could mean either a full pipe or a socket without data.
    pub fn fill_from_socket(&mut self, from: impl AsFd, max_bytes: u64) -> io::Result<usize> {
        let Some(fds) = &self.fds else { return Ok(0) };
        let capacity = BUDGET.max_read_size().max(LARGE_BUFFER_SIZE).min(fds.capacity);
        let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX).min(capacity);
        let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
        let moved = splice(from, None, &fds.write, None, max_bytes, flags)?;
        self.buffered_bytes += moved;
        BUDGET.charge(moved);
        Ok(moved)
    }

    /// Like [`Self::fill_from_socket`], but also appends the bytes to `copy`, which must have enough spare capacity.
    pub fn fill_from_socket_and_copy(
        &mut self,
        from: impl AsFd,
        max_bytes: u64,
        copy: &mut Vec<u8>,
    ) -> io::Result<usize> {
        let before = copy.len();
        let (_, peeked) = recv(&from, spare_capacity(copy), RecvFlags::PEEK)?;
        let filled = self.fill_from_socket(from, max_bytes.min(peeked as u64));
        // The pipe may have accepted fewer bytes than were peeked.
        copy.truncate(before + filled.as_ref().map_or(0, |count| *count));
        filled
    }

    /// Splices the buffered bytes into a socket.
    pub fn drain_to_socket(&mut self, to: impl AsFd) -> io::Result<usize> {
        let Some(fds) = &self.fds else { return Ok(0) };
        let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
        let moved = splice(&fds.read, None, to, None, self.buffered_bytes, flags)?;
        self.buffered_bytes -= moved;
        BUDGET.refund(moved);
        Ok(moved)
    }

    /// Raises the low-water mark of a TCP source while the sink is blocked, so that not every segment wakes
    /// the thread.
    pub fn raise_low_water_mark(&mut self, source: impl AsFd) {
        // Ignore errors, because this is only an optimization.
        self.low_water_mark_raised = self.low_water_mark_raised
            || options::set_recv_low_water_mark(source, LOW_WATER_MARK_WHILE_SINK_BLOCKED).is_ok();
    }

    /// Resets `SO_RCVLOWAT` on the source socket once the destination has caught up. Call this before reading
    /// from the source in any other way or passing it to other code.
    pub fn reset_low_water_mark(&mut self, source: impl AsFd) -> io::Result<()> {
        if mem::take(&mut self.low_water_mark_raised) { reset_low_water_mark(source) } else { Ok(()) }
    }
}

impl PipeFds {
    fn open() -> Option<Self> {
        if OPEN_PIPES.fetch_add(1, Ordering::Relaxed) >= MAX_PIPES {
            OPEN_PIPES.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        let Ok((read, write)) = pipe_with(PipeFlags::NONBLOCK | PipeFlags::CLOEXEC) else {
            OPEN_PIPES.fetch_sub(1, Ordering::Relaxed);
            return None;
        };
        // A smaller pipe still works, but needs more system calls.
        let capacity = fcntl_setpipe_size(&write, PIPE_CAPACITY).unwrap_or(64 * 1024);
        Some(Self { read, write, capacity })
    }
}

impl Drop for PipeFds {
    fn drop(&mut self) {
        OPEN_PIPES.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        BUDGET.refund(self.buffered_bytes);
        let Some(fds) = self.fds.take().filter(|_| self.buffered_bytes == 0) else { return };
        // If the thread is exiting, the pool may be gone and the pipe is simply closed.
        let _ = IDLE_PIPES.try_with(|idle| {
            let mut idle = idle.borrow_mut();
            if idle.len() < MAX_IDLE_PIPES {
                idle.push(fds);
            }
        });
    }
}

/// Resets `SO_RCVLOWAT` on a source socket. Use this if the socket's pipe was dropped while it still held
/// data.
pub fn reset_low_water_mark(source: impl AsFd) -> io::Result<()> {
    options::set_recv_low_water_mark(source, 1)
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        os::unix::net::UnixStream,
        sync::Mutex,
        time::Duration,
    };

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
        time::timeout,
    };

    use super::*;

    /// Serializes these tests, because the pipe limit is process-wide.
    static TEST_LOCK: Mutex<()> = Mutex::new(());

    #[test]
    fn splices_only_requested_bytes() {
        let _serial = TEST_LOCK.lock();
        let (mut source, from) = UnixStream::pair().unwrap();
        let (to, mut sink) = UnixStream::pair().unwrap();
        source.write_all(b"hello world").unwrap();
        let mut pipe = Pipe::try_acquire().unwrap();
        assert_eq!(pipe.fill_from_socket(&from, 5).unwrap(), 5);
        assert_eq!(pipe.drain_to_socket(&to).unwrap(), 5);
        assert!(pipe.is_empty());
        let mut bytes = [0; 5];
        sink.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"hello");
    }

    #[test]
    fn copy_matches_spliced_bytes() {
        let _serial = TEST_LOCK.lock();
        let (mut source, from) = UnixStream::pair().unwrap();
        let (to, mut sink) = UnixStream::pair().unwrap();
        source.write_all(b"hello world").unwrap();
        let mut pipe = Pipe::try_acquire().unwrap();
        let mut copy = Vec::with_capacity(64);
        copy.push(b'>');
        for (max_bytes, expected) in [(5, &b">hello"[..]), (100, b">hello world")] {
            let filled = pipe.fill_from_socket_and_copy(&from, max_bytes, &mut copy).unwrap();
            assert_eq!((pipe.drain_to_socket(&to).unwrap(), &copy[..]), (filled, expected));
        }
        let mut bytes = [0; 11];
        sink.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"hello world");
        drop(source);
        assert_eq!((pipe.fill_from_socket_and_copy(&from, 5, &mut copy).unwrap(), copy.len()), (0, 12));
    }

    #[tokio::test]
    async fn raised_low_water_mark_defers_readiness() {
        async fn is_readable(source: &TcpStream) -> bool {
            timeout(Duration::from_secs(5), source.readable()).await.is_ok()
        }
        let _serial = TEST_LOCK.lock();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connect = async || {
            let sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            (sender, listener.accept().await.unwrap().0)
        };
        let (mut sender, mut source) = connect().await;
        // The kernel never waits for more than the receive window, so grow the window first.
        let large = vec![7; 4 << 20];
        let mut received = vec![0; large.len()];
        let (sent, received) = tokio::join!(sender.write_all(&large), source.read_exact(&mut received));
        sent.unwrap();
        received.unwrap();
        assert!(source.try_read(&mut [0]).is_err(), "this read should block and clear tokio's readiness");
        let mut pipe = Pipe::try_acquire().unwrap();
        pipe.raise_low_water_mark(&source);
        sender.write_all(b"a").await.unwrap();
        assert!(
            timeout(Duration::from_millis(50), source.readable()).await.is_err(),
            "one byte is below the low-water mark"
        );
        pipe.reset_low_water_mark(&source).unwrap();
        assert!(is_readable(&source).await, "the pending byte should be readable after the reset");

        let (mut sender, source) = connect().await;
        pipe.raise_low_water_mark(&source);
        let (_, readable) =
            tokio::join!(timeout(Duration::from_secs(1), sender.write_all(&large)), is_readable(&source));
        assert!(readable, "a large write should make the source readable");

        let (sender, source) = connect().await;
        pipe.raise_low_water_mark(&source);
        drop(sender);
        assert!(is_readable(&source).await, "EOF should make the source readable");
    }

    #[test]
    fn non_empty_pipe_is_not_reused() {
        let _serial = TEST_LOCK.lock();
        let (mut source, from) = UnixStream::pair().unwrap();
        source.write_all(b"secret").unwrap();
        let mut pipe = Pipe::try_acquire().unwrap();
        pipe.fill_from_socket(&from, 6).unwrap();
        drop(pipe);
        let (to, mut sink) = UnixStream::pair().unwrap();
        source.write_all(b"public").unwrap();
        let mut pipe = Pipe::try_acquire().unwrap();
        pipe.fill_from_socket(&from, 6).unwrap();
        pipe.drain_to_socket(&to).unwrap();
        let mut bytes = [0; 6];
        sink.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"public");
    }

    #[test]
    fn pipe_count_is_bounded() {
        let _serial = TEST_LOCK.lock();
        let pipes: Vec<_> = std::iter::from_fn(Pipe::try_acquire).take(MAX_PIPES * 2).collect();
        assert!(pipes.len() <= MAX_PIPES);
        drop(pipes);
        assert!(Pipe::try_acquire().is_some());
    }
}
