//! Moves bytes between a shared tunnel's socket and its session. It never waits for a stream, and writes the
//! output of all streams together.

use std::{
    future::poll_fn,
    io::{self, BufRead, IoSlice, Write},
    slice,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use http2::{DecodedHead, StreamId};
use parking_lot::Mutex;
use rustls::Connection;
use socket2::SockRef;

use super::{
    Handshake, SharedTunnel, TunnelSet, TunnelStream,
    liveness::{LinkSample, LivenessMonitor},
    send_queue::SendQueue,
    session::Session,
    set::wait_until_delivered,
};
use crate::{
    AsyncTcpStream, DeadlineTimer, Keepalive,
    buffer::{Buffer, LARGE_BUFFER_SIZE, SMALL_BUFFER_SIZE},
    mesh::TunnelHeader,
    options,
    tls::explain_session_error,
};

/// After an outage, all streams wait for the next retransmission, even those that were idle.
const MAX_RETRANSMIT_INTERVAL: Duration = Duration::from_secs(2);

/// Dropping the driver resets the tunnel's streams.
pub(in crate::mesh) struct TunnelDriver {
    pub(in crate::mesh) tunnel: Arc<SharedTunnel>,
    io: SessionIo,
}

struct SessionIo {
    tls: Connection,
    head: DecodedHead,
    opened: Vec<(StreamId, TunnelHeader)>,
    timer: DeadlineTimer,
    /// Small until a read has filled it, so that light traffic never needs a large buffer.
    read_size: usize,
    send_queue: SendQueue,
    monitor: LivenessMonitor,
}

/// Lets rustls write to the socket.
struct SocketWriter<'a, 'b>(&'a AsyncTcpStream, &'a mut Context<'b>);

impl TunnelDriver {
    pub(in crate::mesh) fn new(
        socket: AsyncTcpStream,
        mut tls: Connection,
        handshake: Handshake,
        set: &TunnelSet,
    ) -> io::Result<Box<Self>> {
        // Keepalive probes pause while any stream's data is unacknowledged, so this timeout has to take their place.
        SockRef::from(&socket).set_tcp_user_timeout(Some(Keepalive::MESH.timeout()))?;
        // Older kernels only resume later.
        let _ = options::set_max_retransmit_interval(&socket, MAX_RETRANSMIT_INTERVAL);
        socket.set_multiplexed();
        // The session limits its own output, and rustls gets more only when it has sent everything.
        tls.set_buffer_limit(None);
        let mut session = Session::new(matches!(tls, Connection::Server(_)));
        let timer = DeadlineTimer::new(Duration::ZERO);
        let mut io = SessionIo {
            tls,
            head: DecodedHead::default(),
            opened: Vec::new(),
            timer,
            read_size: SMALL_BUFFER_SIZE,
            send_queue: SendQueue::new(&socket),
            monitor: LivenessMonitor::new(Instant::now()),
        };
        // The first frames may have arrived with the handshake.
        io.decrypt(&mut session)?;
        let liveness = io.monitor.liveness.clone();
        let tunnel = Arc::new(SharedTunnel { session: Mutex::new(session), socket, liveness, handshake });
        set.insert(&tunnel);
        Ok(Box::new(Self { tunnel, io }))
    }

    /// Runs the tunnel until it closes, and calls `accept` for each stream that the peer opens.
    pub(in crate::mesh) async fn run(
        mut self: Box<Self>,
        mut accept: impl FnMut(TunnelStream, TunnelHeader),
    ) -> io::Result<()> {
        let Self { tunnel, io } = &mut *self;
        let result = poll_fn(|context| {
            let polled = io.poll(context, &tunnel.socket, &mut tunnel.session.lock());
            if polled.is_pending() && !io.opened.is_empty() {
                for (id, header) in std::mem::take(&mut io.opened) {
                    accept(TunnelStream::new(tunnel, id, &header), header);
                }
            }
            polled
        });
        result.await.inspect_err(|error| tunnel.session.lock().fail(error))?;
        wait_until_delivered(slice::from_ref(tunnel)).await;
        Ok(())
    }
}

impl Drop for TunnelDriver {
    fn drop(&mut self) {
        self.tunnel.session.lock().fail(&closed());
        // Streams keep the socket open, so tell the peer now. This fails only if the peer is already gone.
        let _ = self.tunnel.socket.shutdown_write();
    }
}

impl SessionIo {
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        socket: &AsyncTcpStream,
        session: &mut Session,
    ) -> Poll<io::Result<()>> {
        let now = Instant::now();
        session.http2.tick(now).map_err(io::Error::other)?;
        if self.poll_receive(context, socket, session)?.is_ready() {
            // Let the streams take their data before reading more.
            context.waker().wake_by_ref();
        }
        if now >= self.monitor.next_check && self.monitor.check(now, sample(socket)?) {
            session.wake_readers();
        }
        session.update_windows();
        session.is_write_blocked = self.poll_send(context, socket, session, now)?.is_pending();
        let batch_size = self.send_queue.next_batch_size(context, socket, session.is_write_blocked, now);
        session.http2.set_max_queued_data(batch_size);
        if session.http2.has_pending_events() {
            session.receive(&[], &mut self.head, &mut self.opened)?;
        }
        if session.is_finished() && !session.is_write_blocked {
            return Poll::Ready(Ok(()));
        }
        if session.take_finished_check() {
            self.monitor.stop_watching(now);
            // A timer that is only extended would still wake the thread at its old deadline.
            self.timer = DeadlineTimer::new(self.monitor.next_check.saturating_duration_since(now));
        }
        self.timer.set(session.http2.deadline().min(self.monitor.next_check).into());
        if self.timer.poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
        session.driver.get_or_insert_with(|| context.waker().clone());
        Poll::Pending
    }

    /// Reads until the socket is empty. Ready if it has stopped early, after a full buffer.
    fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
        socket: &AsyncTcpStream,
        session: &mut Session,
    ) -> Poll<io::Result<()>> {
        loop {
            // On its own, rustls would read only 4 KiB per system call.
            let mut buffer = None;
            let count =
                ready!(socket.poll_read_into(context, || {
                    buffer.insert(Buffer::acquire(self.read_size)).spare_mut()
                }))?;
            let (Some(buffer), 1..) = (&mut buffer, count) else { return Poll::Ready(Err(closed())) };
            session.record_traffic();
            let mut input = &buffer.spare_mut()[..count];
            while !input.is_empty() {
                self.tls.read_tls(&mut input)?;
                self.decrypt(session)?;
            }
            if count == self.read_size {
                self.read_size = LARGE_BUFFER_SIZE;
                return Poll::Ready(Ok(()));
            }
        }
    }

    fn decrypt(&mut self, session: &mut Session) -> io::Result<()> {
        let invalid = |error| explain_session_error(io::Error::new(io::ErrorKind::InvalidData, error));
        let state = self.tls.process_new_packets().map_err(invalid)?;
        let mut remaining = state.plaintext_bytes_to_read();
        while remaining > 0 {
            let mut reader = self.tls.reader();
            let plaintext = reader.fill_buf()?;
            let count = plaintext.len();
            session.receive(plaintext, &mut self.head, &mut self.opened)?;
            reader.consume(count);
            remaining -= count;
        }
        if state.peer_has_closed() { Err(closed()) } else { Ok(()) }
    }

    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        socket: &AsyncTcpStream,
        session: &mut Session,
        now: Instant,
    ) -> Poll<io::Result<()>> {
        loop {
            while self.tls.wants_write() {
                // A failed socket is reported by the read side, after the data that has already arrived.
                if self.tls.write_tls(&mut SocketWriter(socket, context)).is_err() {
                    return Poll::Pending;
                }
            }
            let output = session.http2.output();
            if output.is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.tls.writer().write_all(output)?;
            self.send_queue.record_write(output.len());
            session.http2.consume_output(output.len());
            session.record_traffic();
            self.monitor.record_write(now);
        }
    }
}

impl Write for SocketWriter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.0.poll_send_vectored(self.1, slices) {
            Poll::Ready(written) => written,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn sample(socket: &AsyncTcpStream) -> io::Result<LinkSample> {
    let times = options::tcp_times(socket)?;
    Ok(LinkSample {
        has_unacked_data: options::unacked_bytes(socket)? > 0,
        since_last_packet: times.since_ack_received.min(times.since_data_received),
    })
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, "the tunnel was closed")
}
