//! Simulates sidecars that call the same backends in an open loop. Each has its own picker, and the seed and the
//! simulated clock decide everything.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    time::Duration,
};

use super::*;
use crate::balance::liveness::EPOCH;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Method {
    Default,
    /// A method that the policy names.
    Written(&'static str),
    /// `LeastRequest` that learns nothing, as in the release at 988ba528.
    Unlearning,
    /// A random choice, as with a plain Service.
    PlainService,
}

#[derive(Debug, Clone)]
pub(super) struct Scenario {
    pub(super) callers: usize,
    /// If set, callers prefer their zone. This share is in the first of three, and the others are spread evenly.
    pub(super) first_zone_share: Option<f64>,
    pub(super) servers: Vec<Server>,
    pub(super) rate: f64,
    pub(super) requests: usize,
    /// The first requests, which are not measured.
    pub(super) warm_up: usize,
    /// The median work of a cheap request in seconds, and the standard deviation of its logarithm.
    pub(super) work: (f64, f64),
    /// The share of expensive requests, and how many times the work they are.
    pub(super) expensive: (f64, f64),
    /// The share of requests that wait for an event before they are answered.
    pub(super) long_polls: f64,
    /// The share of requests whose response stays open.
    pub(super) streams: f64,
    /// The share of requests that every server answers with 404.
    pub(super) not_found: f64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Server {
    /// Further requests queue.
    pub(super) workers: usize,
    /// It rejects a request that would queue for longer than this many seconds.
    pub(super) max_wait: f64,
    pub(super) slowness: f64,
    /// Each request in progress adds this share to the work of a new one.
    pub(super) contention: f64,
    /// It is five times slower at first, and warms up over this many requests.
    pub(super) cold_requests: usize,
    /// The share of requests that it fails at once, and how.
    pub(super) failures: (f64, AttemptOutcome),
    /// The second at which its slowness and its failures end.
    pub(super) recovers_at: f64,
}

#[derive(Debug, Default, Clone)]
pub(super) struct Outcome {
    /// The seconds that the successful requests other than long polls took, in ascending order.
    pub(super) latencies: Vec<f64>,
    pub(super) failed: f64,
    pub(super) local: f64,
    pub(super) shares: Vec<f64>,
}

impl Outcome {
    pub(super) fn p99(&self) -> f64 {
        self.p99_of(self)
    }

    /// Returns the time within which this run has answered as many requests as `other` has within its p99. A run that
    /// fails fewer requests has more to serve, so the two p99s themselves would favor failing.
    pub(super) fn p99_of(&self, other: &Self) -> f64 {
        self.latencies[other.latencies.len().min(self.latencies.len()) * 99 / 100]
    }
}

/// The seconds that the network adds to a call within a zone, and to one between zones.
const ROUND_TRIPS: [f64; 2] = [0.0002, 0.0006];

pub(super) const HEALTHY: Server = Server {
    workers: 1000,
    max_wait: f64::INFINITY,
    slowness: 1.0,
    contention: 0.0,
    cold_requests: 0,
    failures: (0.0, AttemptOutcome::Throttled),
    recovers_at: f64::INFINITY,
};

struct Request {
    guard: InFlightGuard<()>,
    result: AttemptOutcome,
    latency: f64,
    /// The second at which a stream ends. Set until its head arrives.
    stream_end: Option<f64>,
}

/// A server's workers, by the nanosecond at which each becomes free.
struct Workers {
    busy_until: BinaryHeap<Reverse<u64>>,
    served: usize,
}

impl Workers {
    /// Returns the seconds until the answer, or `None` for a rejection.
    fn serve(&mut self, server: &Server, now: f64, work: f64) -> Option<f64> {
        while self.busy_until.peek().is_some_and(|time| seconds(time.0) <= now) {
            self.busy_until.pop();
        }
        let is_full = self.busy_until.len() >= server.workers;
        let wait = if is_full { seconds(self.busy_until.peek().unwrap().0) - now } else { 0.0 };
        if wait > server.max_wait {
            return None;
        }
        if is_full {
            self.busy_until.pop();
        }
        self.served += 1;
        let coldness = 1.0 + 4.0 * (1.0 - self.served as f64 / server.cold_requests as f64).max(0.0);
        let slowness = if now < server.recovers_at { server.slowness } else { 1.0 };
        let latency =
            wait + work * slowness * coldness * (1.0 + server.contention * self.busy_until.len() as f64);
        self.busy_until.push(Reverse(nanos(now + latency)));
        Some(latency)
    }
}

impl Scenario {
    /// One caller, five healthy servers that take 10 ms, and 150 requests a second.
    pub(super) fn plain() -> Self {
        Self {
            callers: 1,
            first_zone_share: None,
            servers: vec![HEALTHY; 5],
            rate: 150.0,
            requests: 4000,
            warm_up: 0,
            work: (0.01, 0.05),
            expensive: (0.0, 1.0),
            long_polls: 0.0,
            streams: 0.0,
            not_found: 0.0,
        }
    }

    pub(super) fn mean_work(&self) -> f64 {
        let (share, factor) = self.expensive;
        self.work.0 * (self.work.1.powi(2) / 2.0).exp() * (1.0 - share + share * factor)
    }

    fn zone_of(&self, caller: usize) -> usize {
        let first = self
            .first_zone_share
            .map_or(self.callers / 3, |share| (share * self.callers as f64).round() as usize);
        if caller < first { 0 } else { 1 + caller % 2 }
    }

    fn picker(&self, config: &BalancerConfig, caller: usize) -> BackendPicker<()> {
        let proximity =
            |index| if index % 3 == self.zone_of(caller) { Proximity::Local } else { Proximity::Remote };
        let specs: Vec<_> =
            (0..self.servers.len()).map(|index| spec(UP).with_zone(proximity(index))).collect();
        BackendPicker::build(&[site("a", &specs)], config, &Arc::default())
    }

    pub(super) fn run(&self, method: Method, seed: u64) -> Outcome {
        let config = balancer_config(&match method {
            Method::Default if self.first_zone_share.is_some() => {
                ", trafficDistribution: PreferSameZone".to_owned()
            }
            Method::Default => String::new(),
            Method::Written(name) => format!(", balance: {name}"),
            Method::Unlearning => ", balance: LeastRequest".to_owned(),
            Method::PlainService => ", balance: Random".to_owned(),
        });
        let pickers: Vec<_> = (0..self.callers).map(|caller| self.picker(&config, caller)).collect();
        let mut workers: Vec<_> =
            self.servers.iter().map(|_| Workers { busy_until: BinaryHeap::new(), served: 0 }).collect();
        // Every method gets the same requests.
        let mut traffic = fastrand::Rng::with_seed(seed);
        let mut choices = traffic.fork();
        let mut in_flight: BTreeMap<(u64, usize), Request> = BTreeMap::new();
        let mut outcome = Outcome { shares: vec![0.0; self.servers.len()], ..Outcome::default() };
        let mut now = 0.0;
        for number in 0..self.requests {
            now -= (1.0 - traffic.f64()).ln() / self.rate;
            while let Some(entry) = in_flight.first_entry().filter(|entry| entry.key().0 <= nanos(now)) {
                let ((_, number), mut request) = entry.remove_entry();
                if let Some(end) = request.stream_end.take() {
                    request.guard.record_head(true);
                    in_flight.insert((nanos(end), number), request);
                } else {
                    request
                        .guard
                        .backend()
                        .record_outcome(request.result, Duration::from_secs_f64(request.latency));
                }
            }
            let caller = traffic.usize(..self.callers);
            if !matches!(method, Method::Unlearning | Method::PlainService) {
                pickers[caller].learn(*EPOCH + Duration::from_secs_f64(now));
            }
            let picked =
                pickers[caller].pick(&PickHint::default(), |_| false, |bound| choices.usize(..bound));
            let PickResult::Backend(index) = picked else { panic!("{picked:?}") };
            let server = &self.servers[index];
            let [is_expensive, is_long_poll, is_stream, is_not_found] =
                [self.expensive.0, self.long_polls, self.streams, self.not_found]
                    .map(|share| traffic.f64() < share);
            let normal =
                (-2.0 * (1.0 - traffic.f64()).ln()).sqrt() * (std::f64::consts::TAU * traffic.f64()).cos();
            let work = self.work.0
                * (self.work.1 * normal).exp()
                * if is_expensive { self.expensive.1 } else { 1.0 };
            let wait_for_event = 1.0 + 9.0 * traffic.f64();
            let fails = traffic.f64() < server.failures.0 && now < server.recovers_at;
            let (result, latency) = if fails {
                (server.failures.1, 0.0)
            } else if is_not_found {
                (AttemptOutcome::ClientError, 0.0)
            } else if is_long_poll {
                (AttemptOutcome::Success, wait_for_event)
            } else {
                workers[index]
                    .serve(server, now, work)
                    .map_or((AttemptOutcome::Throttled, 0.0), |time| (AttemptOutcome::Success, time))
            };
            let is_local = index % 3 == self.zone_of(caller);
            let latency = latency + ROUND_TRIPS[usize::from(!is_local)];
            let stream_end =
                (is_stream && result == AttemptOutcome::Success).then_some(now + latency + wait_for_event);
            let guard = pickers[caller].try_start_request(index).unwrap();
            in_flight.insert((nanos(now + latency), number), Request { guard, result, latency, stream_end });
            if number >= self.warm_up {
                let weight = 1.0 / (self.requests - self.warm_up) as f64;
                outcome.shares[index] += weight;
                outcome.local += weight * f64::from(is_local);
                outcome.failed += weight * f64::from(fails || result == AttemptOutcome::Throttled);
                outcome
                    .latencies
                    .extend((result == AttemptOutcome::Success && !is_long_poll).then_some(latency));
            }
        }
        outcome.latencies.sort_unstable_by(f64::total_cmp);
        outcome
    }
}

fn nanos(seconds: f64) -> u64 {
    (seconds * 1e9) as u64
}

fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}
