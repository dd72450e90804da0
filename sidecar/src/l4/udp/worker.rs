//! A listener's worker on one thread: its socket, its sessions and its snapshot of the backends. Nothing here is shared
//! but the limit and the counters, since the kernel gives all datagrams of a client to one worker.
//!
//! A batch comes in -> the datagrams of each client, in their order -> its session, or a new one -> out in as few calls
//! as go ([`requests`]). [`responses`] take the same way back. No datagram waits: what cannot be sent at once is dropped
//! and counted, as the network would.

mod receive;
mod release;
mod requests;
mod responses;
mod strays;

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    net::SocketAddr,
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwapOption;
use tokio::{
    net::UdpSocket,
    sync::{Notify, mpsc, watch},
    time::{Instant, sleep_until},
};

pub(super) use self::strays::{STRAYS, Stray};
use super::{
    metrics::{Counters, WorkerCounters},
    session::{Client, Requests, Session, Upstream},
    session_limit::SessionLimit,
    settings::Settings,
    table::Table,
};
use crate::{
    balance::BackendPicker,
    l4::access::{Access, Kind, LogRecord},
    net::{Descriptors, Passed},
    telemetry::journal::Journal,
};

/// While the listener is closing, a session ends when it was idle for this time.
const DRAINING_TIMEOUT: Duration = Duration::from_secs(1);

/// How far the listener is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Serving,
    /// There are no new sessions, and the address is released as soon as there are few enough.
    Draining,
    /// Another listener has the address by now: it is released at once.
    Replaced,
}

/// What a worker gets from its listener.
pub(super) struct WorkerInput {
    pub(super) listener: Arc<str>,
    /// Which of the listener's workers this is.
    pub(super) own: usize,
    /// Marks datagrams as coming through this listener.
    pub(super) passed: Arc<Passed>,
    pub(super) socket: std::net::UdpSocket,
    /// To each worker of the listener.
    pub(super) others: Vec<mpsc::Sender<Stray>>,
    pub(super) strays: mpsc::Receiver<Stray>,
    pub(super) picker: watch::Receiver<Arc<BackendPicker<Counters>>>,
    pub(super) settings: watch::Receiver<Settings>,
    pub(super) access: Arc<ArcSwapOption<Access>>,
    pub(super) counters: Arc<WorkerCounters>,
    pub(super) limit: Arc<SessionLimit>,
    pub(super) descriptors: Descriptors,
    /// The listener drops its end to cut everything off.
    pub(super) phase: watch::Receiver<Phase>,
    /// Dropped when the last session has ended.
    pub(super) done: mpsc::Sender<()>,
}

pub(super) struct UdpWorker {
    listener: Arc<str>,
    own: usize,
    passed: Arc<Passed>,
    /// The listener's address, which sessions keep when it is released.
    address: Option<SocketAddr>,
    others: Vec<mpsc::Sender<Stray>>,
    /// None once the address is released.
    listening: RefCell<Option<Requests>>,
    picker: RefCell<Arc<BackendPicker<Counters>>>,
    /// How many pickers there were.
    generation: Cell<u64>,
    settings: Cell<Settings>,
    /// None where nothing is logged.
    access: Arc<ArcSwapOption<Access>>,
    journal: RefCell<Journal>,
    counters: Arc<WorkerCounters>,
    limit: Arc<SessionLimit>,
    descriptors: Descriptors,
    sessions: RefCell<Table<Client, Session>>,
    /// Those whose backends have yet to respond, each once, and when it is looked whether they did.
    waiting: RefCell<VecDeque<(Instant, Weak<Upstream>)>>,
    phase: Cell<Phase>,
    random: RefCell<fastrand::Rng>,
    /// Notified when there is a session again, or a line to be written later.
    awake: Notify,
    /// Whether a session has ended in this batch because the kernel had no socket left.
    relieved: Cell<bool>,
    last_warning: Cell<Option<Instant>>,
}

impl UdpWorker {
    /// Serves until the listener is dropped, or has drained.
    pub(super) async fn run(mut input: WorkerInput) {
        let socket = match UdpSocket::from_std(input.socket) {
            Ok(socket) => socket,
            Err(error) => {
                let listener = &input.listener;
                input.limit.begin_drain();
                return tracing::error!(%listener, %error, "a worker of the listener cannot serve");
            }
        };
        let worker = Rc::new(Self {
            listener: input.listener,
            own: input.own,
            passed: input.passed,
            address: socket.local_addr().ok(),
            others: input.others,
            listening: RefCell::default(),
            picker: RefCell::new(input.picker.borrow_and_update().clone()),
            generation: Cell::new(0),
            settings: Cell::new(*input.settings.borrow_and_update()),
            access: input.access,
            journal: RefCell::default(),
            counters: input.counters,
            limit: Arc::clone(&input.limit),
            descriptors: input.descriptors.of_worker(),
            sessions: RefCell::default(),
            waiting: RefCell::default(),
            phase: Cell::new(Phase::Serving),
            random: RefCell::new(fastrand::Rng::new()),
            awake: Notify::new(),
            relieved: Cell::new(false),
            last_warning: Cell::new(None),
        });
        let listening = worker.serve(socket);
        worker.listening.replace(Some(listening));
        let mut following = true;
        while !worker.limit.all_drain() || !worker.sessions.borrow().is_empty() {
            let end = worker.next_end();
            let due = worker.journal.borrow().due();
            tokio::select! {
                biased;
                changed = input.phase.changed() => match changed {
                    Ok(()) => worker.enter(*input.phase.borrow_and_update()),
                    Err(_) => break,
                },
                changed = input.picker.changed(), if following => match changed {
                    Ok(()) => worker.set_picker(input.picker.borrow_and_update().clone()),
                    Err(_) => following = false,
                },
                Ok(()) = input.settings.changed() => worker.change(*input.settings.borrow_and_update()),
                () = input.limit.eviction_requested(worker.own) => worker.evict_excess(),
                () = worker.descriptors.eviction_requested() => worker.evict_excess(),
                () = sleep_until(end.unwrap_or_else(Instant::now)), if end.is_some() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => worker.flush(),
                () = worker.awake.notified() => {}
                Some(stray) = input.strays.recv() => worker.take_stray(&stray),
            }
            worker.end_idle(Instant::now());
            worker.release_address().await;
        }
        worker.close_listening().await;
        while worker.end_most_idle(Some("CutOff")).is_some() {}
        worker.flush();
        worker.publish(None);
        drop(worker);
        drop(input.done);
    }

    fn is_draining(&self) -> bool {
        self.phase.get() != Phase::Serving
    }

    fn set_picker(&self, picker: Arc<BackendPicker<Counters>>) {
        *self.picker.borrow_mut() = picker;
        self.generation.set(self.generation.get() + 1);
    }

    fn change(&self, settings: Settings) {
        self.settings.set(settings);
        self.evict_excess();
    }

    /// Ends sessions while there are too many, and no other worker has to end its own.
    fn evict_excess(&self) {
        let must_evict =
            || self.limit.must_evict(self.own, self.settings.get().most) || self.descriptors.must_evict();
        while must_evict() && self.evict() {}
    }

    fn timeout(&self) -> Duration {
        let timeout = self.settings.get().timeout;
        if self.is_draining() { timeout.min(DRAINING_TIMEOUT) } else { timeout }
    }

    /// When the next session ends, if nothing comes or goes.
    fn next_end(&self) -> Option<Instant> {
        let (_, used) = self.sessions.borrow().most_idle()?;
        used.checked_add(self.timeout())
    }

    fn end_idle(&self, now: Instant) {
        let timeout = self.timeout();
        let idle = || self.sessions.borrow().most_idle();
        while idle().is_some_and(|(_, used)| now.saturating_duration_since(used) >= timeout) {
            self.end_most_idle(None);
        }
        self.publish(None);
    }

    /// None if there is none. It counts until it is dropped.
    fn end_most_idle(&self, cause: Option<&str>) -> Option<Session> {
        let mut sessions = self.sessions.borrow_mut();
        let ended = sessions.most_idle().and_then(|(index, _)| sessions.remove(index));
        drop(sessions);
        if let Some(session) = &ended {
            self.log(&session.upstream, cause);
        }
        ended
    }

    /// Writes the line of a session that has ended, if it gets one.
    fn log(&self, upstream: &Upstream, cause: Option<&str>) {
        let access = self.access.load();
        let Some(access) =
            access.as_ref().filter(|access| access.includes(cause.is_some(), |below| self.random(below)))
        else {
            return;
        };
        let (tally, backend) = (&upstream.tally, upstream.backend());
        let mut journal = self.journal.borrow_mut();
        if journal.due().is_none() {
            self.awake.notify_one();
        }
        access.write(
            &mut journal,
            &LogRecord {
                kind: Kind::Session,
                listener: &self.listener,
                client: Some(upstream.client.address),
                host: None,
                client_id: None,
                received: tally.received.get(),
                sent: tally.sent.get(),
                duration: tally.since.elapsed(),
                connect: None,
                site: Some(&backend.site),
                backend: Some(&backend.shown),
                tries: tally.tries.get(),
                cause,
            },
        );
    }

    /// Hands over the lines that there are.
    fn flush(&self) {
        self.journal.borrow_mut().flush();
    }

    fn random(&self, below: usize) -> usize {
        self.random.borrow_mut().usize(..below)
    }

    fn publish(&self, latest: Option<Instant>) {
        let idle = self.sessions.borrow().most_idle().map(|(_, used)| used);
        self.limit.publish(self.own, idle, latest);
    }

    /// Ends the session that is idle for longest. False without one.
    fn evict(&self) -> bool {
        let evicted = self.end_most_idle(Some("Evicted"));
        if evicted.is_some() {
            // The counter first: an observer of the free slot also sees why it is free.
            self.counters.evicted();
            self.publish(None);
        }
        evicted.is_some()
    }
}
