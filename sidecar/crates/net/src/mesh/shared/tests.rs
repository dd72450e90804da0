//! Connects both ends of a tunnel in memory, with a clock that only the test advances.

use std::{
    io::{self, ErrorKind, IoSlice},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use crds::mesh::lookup::{ClusterRecord, LookupAnswer, LookupKey};
use futures::{FutureExt, future::BoxFuture};
use http2::DecodedHead;
use parking_lot::Mutex;
use proptest::{collection::vec, prelude::*};
use tokio::io::ReadBuf;

use super::{
    Handshake, Session, SharedTunnel, TunnelSet, TunnelStream,
    liveness::{LinkSample, LivenessMonitor},
};
use crate::{
    AsyncTcpStream,
    memory::MemoryLevel,
    mesh::{LookupStatus, Lookups, TunnelHeader, TunnelReply},
    tls::Account,
};

const CLIENT: usize = 0;
const SERVER: usize = 1;
const TICK: Duration = Duration::from_millis(100);

/// Takes the place of both drivers and of the network.
struct Link {
    ends: [Arc<SharedTunnel>; 2],
    /// The monitor and the set of the client's end.
    monitor: LivenessMonitor,
    set: TunnelSet,
    lookups: Lookups,
    now: Instant,
    last_packet_at: Instant,
    is_down: bool,
    calls: Vec<Call>,
    _listener: TcpListener,
}

#[derive(Default)]
struct Call {
    opening: Option<BoxFuture<'static, io::Result<(TunnelStream, TunnelReply)>>>,
    ends: [StreamEnd; 2],
    /// Whether an end has been reset or dropped, or the tunnel has been retired before the reply.
    may_fail: bool,
}

#[derive(Default)]
struct StreamEnd {
    stream: Option<TunnelStream>,
    sent: usize,
    received: usize,
    has_sent_eof: bool,
    result: Option<Result<(), ErrorKind>>,
}

#[derive(Debug, Clone)]
enum Step {
    Open,
    Write(usize),
    Read(usize),
    HalfClose,
    Close,
    Reset,
    Deliver(usize),
    Wait,
    Retire,
    Cut,
}

fn content(call: usize, offset: usize, length: usize) -> Vec<u8> {
    let period: Vec<u8> = (0..251).map(|index| ((call + offset + index) % 251) as u8).collect();
    period.repeat(length / 251 + 1)[..length].to_vec()
}

impl Link {
    fn new() -> Self {
        let now = Instant::now();
        let monitor = LivenessMonitor::new(now);
        // The sockets carry no data, and only provide the addresses.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let ends = [CLIENT, SERVER].map(|side| {
            let peer = Account { namespace: "shop".into(), name: "web".into(), trust_domain: String::new() };
            Arc::new(SharedTunnel {
                session: Mutex::new(Session::new(side == SERVER)),
                socket: AsyncTcpStream::from_std(TcpStream::connect(listener.local_addr().unwrap()).unwrap())
                    .unwrap(),
                liveness: monitor.liveness.clone(),
                handshake: Handshake { peer, peer_expiry: i64::MAX, credentials: None },
            })
        });
        let set = TunnelSet::default();
        set.insert(&ends[CLIENT]);
        let mut link = Self {
            ends,
            monitor,
            set,
            lookups: Lookups::default(),
            now,
            last_packet_at: now,
            is_down: false,
            calls: Vec::new(),
            _listener: listener,
        };
        link.wait(TICK * 3);
        link
    }

    fn with_open_call() -> Self {
        let mut link = Self::new();
        link.apply(&Step::Open, 0, CLIENT);
        link.wait(Duration::from_secs(1));
        link
    }

    fn apply(&mut self, step: &Step, call: usize, side: usize) {
        match *step {
            Step::Open => {
                let (tunnel, header) =
                    (Arc::clone(&self.ends[CLIENT]), TunnelHeader::for_port(self.calls.len() as u16));
                let open =
                    async move { TunnelStream::open(&tunnel, Ipv4Addr::LOCALHOST.into(), &header).await };
                self.calls.push(Call { opening: Some(open.boxed()), ..Call::default() });
            }
            Step::Deliver(limit) => self.deliver(side, limit),
            Step::Wait => self.wait(TICK),
            Step::Retire => self.ends[side].retire(),
            Step::Cut => {
                self.ends.iter().for_each(|end| end.session.lock().fail(&ErrorKind::TimedOut.into()))
            }
            _ => {
                if let Some(index) = call.checked_rem(self.calls.len()) {
                    self.calls[index].apply(step, index, side);
                }
            }
        }
        self.poll_openings();
    }

    fn poll_openings(&mut self) {
        let is_retired = self.ends.iter().any(|end| end.session.lock().http2.is_draining());
        for call in &mut self.calls {
            match call.opening.as_mut().and_then(FutureExt::now_or_never) {
                None => continue,
                Some(Ok((stream, _))) => call.ends[CLIENT].stream = Some(stream),
                Some(Err(error)) => {
                    call.ends[CLIENT].result = Some(Err(error.kind()));
                    call.may_fail |= is_retired;
                }
            }
            call.opening = None;
        }
    }

    fn deliver(&mut self, from: usize, limit: usize) {
        let (mut head, mut opened) = (DecodedHead::default(), Vec::new());
        {
            let (mut sender, mut receiver) =
                (self.ends[from].session.lock(), self.ends[1 - from].session.lock());
            if self.is_down || sender.has_failed() {
                return;
            }
            let count = limit.min(sender.http2.output().len());
            receiver.receive(&sender.http2.output()[..count], &mut head, &mut opened).unwrap();
            sender.http2.consume_output(count);
            sender.receive(&[], &mut head, &mut opened).unwrap();
        }
        for (id, header) in opened {
            let mut stream = TunnelStream::new(&self.ends[SERVER], id, &header);
            stream.send_reply(TunnelReply::Accepted);
            assert!(self.calls[usize::from(header.port)].ends[SERVER].stream.replace(stream).is_none());
        }
    }

    fn wait(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            let has_output = !self.ends[CLIENT].session.lock().http2.output().is_empty();
            if has_output {
                self.monitor.record_write(self.now);
            }
            self.now += TICK;
            // The kernel sends a keepalive probe after 30 s.
            if !self.is_down && (has_output || self.now - self.last_packet_at >= Duration::from_secs(30)) {
                self.last_packet_at = self.now;
            }
            for side in [CLIENT, SERVER] {
                self.ends[side].session.lock().http2.tick(self.now).unwrap();
                self.deliver(side, usize::MAX);
            }
            if self.now >= self.monitor.next_check {
                let since_last_packet = self.now - self.last_packet_at;
                self.monitor.check(self.now, LinkSample { has_unacked_data: has_output, since_last_packet });
            }
            self.poll_openings();
        }
    }

    fn sweep(&self, seconds: u32, level: MemoryLevel) {
        (0..seconds).for_each(|_| self.set.sweep(Duration::from_secs(1), level, &self.lookups));
    }

    fn is_silent(&self) -> bool {
        self.monitor.liveness.is_silent()
    }

    /// Ends every stream in an orderly way, and reads it to its end.
    fn finish_calls(&mut self) {
        for step in [Step::HalfClose, Step::Read(1 << 22), Step::Close] {
            self.apply(&Step::Wait, 0, CLIENT);
            for (call, side) in (0..self.calls.len()).flat_map(|call| [(call, CLIENT), (call, SERVER)]) {
                let may_fail = self.calls[call].may_fail;
                self.apply(&step, call, side);
                self.calls[call].may_fail = may_fail;
            }
        }
    }
}

impl Call {
    fn apply(&mut self, step: &Step, index: usize, side: usize) {
        let [end, peer] = self.ends.get_disjoint_mut([side, 1 - side]).unwrap();
        let Some(stream) = &mut end.stream else { return };
        let context = Context::from_waker(Waker::noop());
        match *step {
            Step::Write(length) if !end.has_sent_eof => {
                if let Poll::Ready(Ok(count)) =
                    stream.poll_write(&context, &[IoSlice::new(&content(index, end.sent, length))])
                {
                    end.sent += count;
                }
            }
            Step::Read(limit) => {
                let (mut bytes, stop) = (vec![0; limit.min(1 << 16)], end.received + limit);
                while end.received < stop && end.result.is_none() {
                    let mut buffer = ReadBuf::new(&mut bytes);
                    let Poll::Ready(result) = stream.poll_read(&context, &mut buffer) else { return };
                    assert!(buffer.filled() == content(index, end.received, buffer.filled().len()));
                    end.received += buffer.filled().len();
                    end.result = buffer.filled().is_empty().then(|| result.map_err(|error| error.kind()));
                }
                assert!(end.received <= peer.sent);
                assert!(
                    end.result != Some(Ok(())) || peer.has_sent_eof && end.received == peer.sent,
                    "a false EOF"
                );
            }
            Step::HalfClose => {
                stream.shutdown_write();
                end.has_sent_eof = true;
            }
            Step::Close => (end.stream, end.has_sent_eof, self.may_fail) = (None, true, true),
            Step::Reset => {
                stream.reset_on_drop();
                (end.stream, self.may_fail) = (None, true);
            }
            _ => {}
        }
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    let size = || prop_oneof![1..20usize, 1..100_000usize];
    prop_oneof![
        20 => Just(Step::Open),
        120 => size().prop_map(Step::Write),
        50 => size().prop_map(Step::Read),
        80 => size().prop_map(Step::Deliver),
        40 => Just(Step::Wait),
        6 => Just(Step::HalfClose),
        4 => Just(Step::Close),
        4 => Just(Step::Reset),
        2 => Just(Step::Retire),
        1 => Just(Step::Cut),
    ]
}

proptest! {
    #[test]
    fn streams_deliver_bytes_once_and_in_order_or_fail(steps in vec((any_step(), 0..64usize, 0..2usize), 0..200)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        let _entered = runtime.enter();
        let mut link = Link::new();
        steps.iter().for_each(|(step, call, side)| link.apply(step, *call, *side));
        link.finish_calls();
        let was_cut = steps.iter().any(|(step, ..)| matches!(step, Step::Cut));
        for call in &link.calls {
            let results = call.ends.each_ref().map(|end| end.result);
            prop_assert!(call.opening.is_none() && (call.may_fail || results[CLIENT].is_some()), "a stream hangs");
            prop_assert!(was_cut || call.may_fail || results == [Some(Ok(())); 2], "{:?}", results);
        }
        for end in &link.ends {
            end.retire();
            prop_assert!(end.session.lock().is_finished());
        }
    }
}

#[tokio::test]
async fn new_stream_leaves_silent_tunnel_and_open_one_survives() {
    let mut link = Link::with_open_call();
    link.is_down = true;
    link.apply(&Step::Write(1000), 0, CLIENT);
    link.apply(&Step::Open, 0, CLIENT);
    link.wait(Duration::from_millis(1500));
    assert!(link.is_silent());
    assert_eq!(link.calls[1].ends[CLIENT].result, Some(Err(ErrorKind::TimedOut)));
    link.wait(Duration::from_secs(120));
    link.sweep(120, MemoryLevel::Normal);
    link.is_down = false;
    link.wait(Duration::from_secs(1));
    assert!(!link.is_silent());
    link.finish_calls();
    let server = &link.calls[0].ends[SERVER];
    assert_eq!((server.received, server.result), (1000, Some(Ok(()))));
}

#[tokio::test]
async fn reachable_peer_is_never_silent() {
    let mut link = Link::with_open_call();
    for pause in [1, 1, 1, 4, 5, 9, 10, 11, 290, 1200] {
        link.apply(&Step::Write(1), 0, CLIENT);
        for _ in 0..pause {
            link.wait(TICK);
            assert!(!link.is_silent());
        }
    }
}

#[tokio::test]
async fn idle_stream_fails_only_if_tunnel_is_silent_and_pod_is_gone() {
    for (is_down, answer, expected) in [
        (true, LookupAnswer::Unknown, Some(Err(ErrorKind::ConnectionReset))),
        (true, LookupAnswer::Node, None),
        (false, LookupAnswer::Unknown, None),
    ] {
        let mut link = Link::with_open_call();
        let cluster =
            ClusterRecord { networks: vec!["127.0.0.0/8".parse().unwrap()], ..ClusterRecord::default() };
        link.lookups.restore(LookupKey::Cluster, LookupAnswer::Cluster(cluster));
        link.lookups.set_status(LookupStatus::Connected);
        let key = LookupKey::Address(Ipv4Addr::LOCALHOST.into());
        link.lookups.subscribe(key.clone());
        link.lookups.next_requests().await;
        link.lookups.insert(&key, answer).unwrap();
        link.is_down = is_down;
        link.wait(Duration::from_secs(46));
        link.sweep(1, MemoryLevel::Normal);
        link.apply(&Step::Read(1), 0, CLIENT);
        assert_eq!(link.calls[0].ends[CLIENT].result, expected);
    }
}

#[tokio::test]
async fn quiet_tunnel_is_retired_after_half_an_hour_or_for_memory() {
    for (link, level, retired_after) in [
        (Link::new(), MemoryLevel::Normal, Some(1800)),
        (Link::with_open_call(), MemoryLevel::Normal, None),
        (Link::with_open_call(), MemoryLevel::High, Some(2)),
    ] {
        let is_retired = |_: &u32| {
            link.sweep(1, level);
            !link.ends[CLIENT].session.lock().can_open_stream()
        };
        assert_eq!((1..4000).find(is_retired), retired_after);
    }
}
