//! Generates faults, and holds `/status` to two rules: if clients see a tenth of their calls fail, a problem names
//! their listener within a minute, and healthy traffic raises none. `FAILURE_SEED` sets the first seed, and
//! `FAILURE_CASES` the number of cases.

mod backend;
mod client;

use std::{
    cell::Cell,
    net::SocketAddr,
    time::{Duration, Instant},
};

use crds::admin::{STATUS_PATH, SidecarStatus};
use futures::{StreamExt, future::join_all, stream};
use serde_json::{Value, json};
use testkit::{Sidecar, free_port, get};
use tokio::{
    task::spawn_blocking,
    time::{sleep, sleep_until},
};

use self::client::Client;

/// `/status` lists at most 20 problems.
const CASES_PER_SIDECAR: usize = 8;
const SECONDS_BEFORE_FAULT: u64 = 10;
const HEALTHY_SECONDS: u64 = 25;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Http,
    Grpc,
    Tcp,
    PooledTcp,
    Udp,
    UdpFromOneSocket,
}

/// A backend's reaction to a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Behavior {
    Reply,
    // These look like failures, but are none.
    SlowReply,
    MissingS3Object,
    LoginChallenge,
    /// Applies to all calls, and the clients expect no reply.
    OneWay,

    Status(u16),
    Hang,
    Close,
    Reset,
    Truncate,
    Stall,
}

#[derive(Debug, Clone, Copy)]
struct Case {
    seed: u64,
    protocol: Protocol,
    behavior: Behavior,
    /// The share of calls that meets the behavior, if an affected backend gets them.
    percent: u64,
    backends: usize,
    affected_backends: usize,
    calls_per_second: u64,
}

impl Case {
    fn generate(seed: u64) -> Self {
        use Behavior::*;
        use Protocol::*;
        let mut rng = fastrand::Rng::with_seed(seed);
        let protocol = rng.choice([Http, Http, Grpc, Tcp, PooledTcp, Udp, UdpFromOneSocket]).unwrap();
        let http = Status(rng.choice([400, 401, 403, 404, 409, 410, 412, 422, 429, 500, 503]).unwrap());
        let behaviors = match protocol {
            Http => vec![
                SlowReply,
                MissingS3Object,
                LoginChallenge,
                http,
                http,
                http,
                Hang,
                Close,
                Reset,
                Truncate,
                Stall,
            ],
            Grpc => vec![SlowReply, Status(rng.u16(2..=16)), Status(8), Hang, Reset],
            Tcp => vec![SlowReply, OneWay, Hang, Close, Reset],
            // A proxy cannot tell a clean close of a used connection from the reaction to a goodbye.
            PooledTcp => vec![SlowReply, OneWay, Hang, Reset],
            Udp | UdpFromOneSocket => vec![SlowReply, OneWay, Hang, Hang],
        };
        let behavior = rng.choice(behaviors).unwrap();
        let backends = rng.usize(1..=4);
        Self {
            seed,
            protocol,
            behavior,
            percent: rng.choice([10, 15, 30, 50, 100]).unwrap().min(if behavior == LoginChallenge {
                50
            } else {
                100
            }),
            backends,
            affected_backends: if rng.bool() { backends } else { rng.usize(1..=backends) },
            calls_per_second: rng.choice([1, 1, 2, 5, 20]).unwrap(),
        }
    }

    fn is_healthy(&self) -> bool {
        matches!(
            self.behavior,
            Behavior::SlowReply | Behavior::MissingS3Object | Behavior::LoginChallenge | Behavior::OneWay
        )
    }

    /// Returns how a backend treats a call. The client marks the calls, so that a retry meets the fault again.
    fn behavior_for(&self, backend: usize, is_marked: bool) -> Behavior {
        let applies = is_marked && backend < self.affected_backends || self.behavior == Behavior::OneWay;
        if applies { self.behavior } else { Behavior::Reply }
    }

    /// Starts the backends, and adds a listener with default settings to `config`.
    async fn set_up(self, config: &mut Value) -> SocketAddr {
        let addresses = join_all((0..self.backends).map(|index| backend::start(self, index))).await;
        let port = free_port();
        let mut listener = json!({"name": format!("case{}", self.seed), "port": port});
        listener["sites"] = json!([{"name": "main", "backends": [{"addresses": addresses}]}]);
        let kind = match self.protocol {
            Protocol::Http | Protocol::Grpc => "http",
            Protocol::Tcp | Protocol::PooledTcp => "tcp",
            Protocol::Udp | Protocol::UdpFromOneSocket => "udp",
        };
        config[kind].as_array_mut().unwrap().push(listener);
        ([127, 0, 0, 1], port).into()
    }

    /// Returns whether a problem was reported, or else the rule that was broken.
    async fn judge(self, address: SocketAddr, admin: SocketAddr) -> Result<bool, String> {
        let client = Client::new(self, address).await;
        let started_at = Instant::now();
        let (calls, failures) = (Cell::new(0), Cell::new(0));
        let call = async |number: u64| {
            let position = number.checked_sub(SECONDS_BEFORE_FAULT * self.calls_per_second);
            let is_marked = position.is_some_and(|position| position * self.percent % 100 < self.percent);
            let has_succeeded = client.call(is_marked).await;
            calls.update(|count| count + u64::from(position.is_some()));
            failures.update(|count| count + u64::from(!has_succeeded));
        };
        let seconds = if self.is_healthy() { HEALTHY_SECONDS } else { SECONDS_BEFORE_FAULT + 60 };
        let schedule = stream::iter(0..seconds * self.calls_per_second).then(async |number| {
            sleep_until((started_at + Duration::from_millis(number * 1000 / self.calls_per_second)).into())
                .await;
            number
        });
        tokio::select! {
            () = schedule.for_each_concurrent(None, &call) => match failures.get() * 10 >= calls.get() {
                true => Err(format!("{self:?}: no problem, but {} of {} calls failed", failures.get(), calls.get())),
                false => Ok(false),
            },
            problem = self.wait_for_problem(admin) => {
                let has_fault = !self.is_healthy() && started_at.elapsed().as_secs() >= SECONDS_BEFORE_FAULT;
                if has_fault { Ok(true) } else { Err(format!("{self:?}: healthy traffic raised {problem}")) }
            }
        }
    }

    async fn wait_for_problem(&self, admin: SocketAddr) -> String {
        let subject = format!("listener case{}", self.seed);
        loop {
            sleep(Duration::from_secs(1)).await;
            // On a busy machine, a request can miss the header timeout of the admin port.
            let response = spawn_blocking(move || get(admin, STATUS_PATH)).await.unwrap();
            let Some((_, body)) = response else { continue };
            let status: SidecarStatus = serde_json::from_str(&body).unwrap();
            if let Some(problem) = status.problems.iter().find(|problem| problem.subject == subject) {
                return format!("{problem:?}");
            }
        }
    }
}

#[tokio::test]
async fn failing_calls_are_reported_and_healthy_ones_are_not() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let first = setting("FAILURE_SEED", 1);
    let cases: Vec<_> = (first..first + setting("FAILURE_CASES", 32)).map(Case::generate).collect();
    let mut sidecars = Vec::new();
    let mut runs = Vec::new();
    for cases in cases.chunks(CASES_PER_SIDECAR) {
        let sidecar = Sidecar::start(&[]);
        let mut config = json!({"http": [], "tcp": [], "udp": []});
        for case in cases {
            runs.push(case.judge(case.set_up(&mut config).await, sidecar.admin_address));
        }
        sidecar.write_config(&config.to_string());
        sidecars.push(sidecar);
    }
    sidecars.iter().for_each(Sidecar::wait_ready);
    let results = join_all(runs).await;
    let errors: Vec<_> = results.iter().filter_map(|result| result.clone().err()).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    let reported = results.iter().filter(|result| **result == Ok(true)).count();
    println!("{reported} of {} cases raised a problem", cases.len());
    assert!(reported >= cases.len() / 4, "too few faults had an effect");
}
