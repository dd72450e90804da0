//! Randomized oracle test: every response from the sidecar must match what the origin would return at that
//! moment. Users, writes, permissions and faults are derived from a seed, which is printed.

use std::net::SocketAddr;

use fastrand::Rng;
use serde_json::json;
use testkit::s3::{Fault, MockS3};

use super::{
    origin::{MockOrigin, OriginFault, OriginObject},
    support::{CacheFixture, OLD_MTIME, cache_listener, format_request},
};
use crate::support::{HttpMessage, RawClient, TestSidecar, TestSite};

const STEPS: usize = 1_500;
const SHORT_STORE_TIMEOUT: &str = "50ms";
/// On a slow machine, the store misses the short timeout so often that too few hits are compared.
const STORE_TIMEOUTS: [&str; 2] = [SHORT_STORE_TIMEOUT, "2s"];

/// Maximum number of runs allowed for detecting each injected origin fault, with each store timeout.
const MAX_RUNS: u64 = 8;
const PATHS: [&str; 4] = ["/b/a", "/b/b", "/b/c", "/public/d"];
const USERS: [&str; 3] = ["alice", "bob", ""];

/// Headers that differ between responses and are left out of the comparison.
const VOLATILE_HEADERS: [&str; 5] = ["age:", "cache-status:", "connection:", "date:", "x-amz-request-id:"];

/// Returns the parts of a response that are compared: status, stable headers and body.
pub(super) fn comparable_parts(message: &HttpMessage) -> (u16, Vec<String>, &[u8]) {
    let is_stable = |line: &&String| !VOLATILE_HEADERS.iter().any(|prefix| line.starts_with(prefix));
    let mut headers: Vec<String> = message.headers.iter().filter(is_stable).cloned().collect();
    headers.sort();
    (message.status(), headers, &message.body)
}

async fn fetch(address: SocketAddr, request: &str) -> Result<HttpMessage, String> {
    let mut client = RawClient::connect(address).await;
    client.send(request).await;
    client.receive().await.map_err(|error| format!("{request}{error:?}"))
}

/// Two sidecars that share a store, in front of an origin that can be made to misbehave.
struct Scenario {
    rng: Rng,
    cached: CacheFixture,
    other: TestSidecar,
}

impl Scenario {
    async fn new(seed: u64, fault: Option<OriginFault>) -> Self {
        Self::with_settings(seed, fault, json!({"timeout": SHORT_STORE_TIMEOUT})).await
    }

    async fn with_settings(seed: u64, fault: Option<OriginFault>, settings: serde_json::Value) -> Self {
        let store = MockS3::start().await;
        let origin = MockOrigin::start(fault).await;
        origin.state().part_size = Some(100_000);
        let sites = vec![TestSite::new("primary", &[origin.sidecar_facing_address])];
        let other = TestSidecar::start_with(cache_listener(&store, settings.clone()), None, sites);
        other.wait_ready().await;
        let listener = cache_listener(&store, settings);
        let cached = CacheFixture::with_origin(origin, store, listener).await;
        Self { rng: Rng::with_seed(seed), cached, other }
    }

    /// Runs all steps and returns the number of cache hits, or an error describing the first response that
    /// differs from the origin's.
    async fn run(&mut self) -> Result<usize, String> {
        let mut hits = 0;
        for step in 0..STEPS {
            let path = *self.rng.choice(&PATHS).unwrap();
            let addresses = [self.cached.sidecar.address(), self.other.address()];
            let address = *self.rng.choice(&addresses).unwrap();
            match self.rng.u8(..100) {
                roll @ 0..20 => {
                    self.mutate_state(step, path, roll);
                    continue;
                }
                20..22 => {
                    self.write(step, path, address).await;
                    continue;
                }
                22..24 => {
                    // Disconnect before reading the body.
                    let mut client = RawClient::connect(address).await;
                    client.send(format_request("GET", "alice", path, "")).await;
                    client.receive_head().await;
                    client.reset();
                    continue;
                }
                _ => {}
            }
            let request = self.random_request(path);
            let expected = fetch(self.cached.origin.address, &request).await.unwrap();
            let response = fetch(address, &request).await?;
            if comparable_parts(&response) != comparable_parts(&expected) {
                return Err(format!("step {step}: {request}{} {:?}", response.start_line, response.headers));
            }
            let status = response.header("cache-status").unwrap_or_default();
            hits += usize::from(status.contains("304") || status.contains("hit"));
        }
        Ok(hits)
    }

    /// Sends a PUT or DELETE through a sidecar as a random user, who may not be authorized.
    async fn write(&mut self, step: usize, path: &str, address: SocketAddr) {
        let content = "x".repeat(self.rng.usize(1..9) * 10_000);
        let user = self.rng.choice(&USERS).unwrap();
        let request = match self.rng.bool() {
            true => format_request("DELETE", user, path, ""),
            false => {
                format_request("PUT", user, path, &format!("Content-Length: {}\r\n", content.len()))
                    + &content
            }
        };
        fetch(address, &request).await.unwrap();
        if let Some(object) = self.cached.origin.state().objects.get_mut(path) {
            object.modified = OLD_MTIME + step as i64;
        }
    }

    fn mutate_state(&mut self, step: usize, path: &str, roll: u8) {
        let Self { rng: random, cached, .. } = self;
        match roll {
            // Use few distinct bodies and content types, so that old bytes reappear with different headers.
            0..8 => {
                let content = vec![random.u8(..3); random.usize(1..4) * 90_000];
                let content_type = if random.bool() { "text/csv" } else { "text/html" };
                // Advance the timestamp on each step, because two writes within the same second would be
                // indistinguishable.
                let modified = OLD_MTIME + step as i64;
                cached
                    .origin
                    .state()
                    .objects
                    .insert(path.to_owned(), OriginObject::new(content, content_type, modified));
            }
            8..10 => drop(cached.origin.state().objects.remove(path)),
            10..13 => {
                let mut state = cached.origin.state();
                if !state.readers.remove("bob") {
                    state.readers.insert("bob".to_owned());
                }
            }
            13..15 => cached.origin.state().clock_skew_secs = random.i64(-5_000..5_000),
            // Keep the store healthy during the first half of the run so that there are cache hits.
            15..17 if step <= STEPS / 2 => {}
            15..17 => cached.store.set_fault(match random.u8(..6) {
                0 => Some(Fault::TruncateBody(random.usize(1..300_000))),
                1 => Some(Fault::Reject(503, "SlowDown")),
                2 => Some(Fault::RespondWithHtml),
                _ => None,
            }),
            // Origin outages are short: each request has a chance of ending one.
            19 => {
                let mut state = cached.origin.state();
                state.down = !state.down;
            }
            _ => {
                // Any client with the store's credential can swap objects.
                let mut state = cached.store.state();
                let names = state.cache_index_keys();
                if let (Some(a), Some(b)) = (random.choice(&names), random.choice(&names)) {
                    let swapped = state.objects[a].clone();
                    state.objects.insert(b.clone(), swapped);
                }
            }
        }
    }

    fn random_request(&mut self, path: &str) -> String {
        let rng = &mut self.rng;
        self.cached.origin.state().down &= rng.u8(..4) > 0;
        let range = match rng.u8(..5) {
            0 => format!("Range: bytes={}-{}\r\n", rng.u32(..150_000), rng.u32(150_000..400_000)),
            1 => format!("Range: bytes=-{}\r\n", rng.u32(1..400_000)),
            _ => String::new(),
        };
        let condition = if rng.u8(..10) == 0 { "If-None-Match: \"a\"\r\n" } else { "" };
        // Client libraries differ in how they send this header.
        let checksum_mode = match rng.u8(..3) {
            0 => "x-amz-checksum-mode: ENABLED\r\n",
            1 => "x-amz-checksum-mode: enabled\r\n",
            _ => "",
        };
        let user = *rng.choice(&USERS).unwrap();
        let headers = format!("{range}{condition}{checksum_mode}");
        if !user.is_empty() && rng.u8(..4) == 0 {
            let signed =
                format!("{path}?X-Amz-Credential={user}%2Fx&X-Amz-SignedHeaders=host&X-Amz-Signature=y");
            return format_request("GET", "", &signed, &headers);
        }
        if range.is_empty() && rng.u8(..4) == 0 {
            return format_request("GET", user, &format!("{path}?partNumber={}", rng.u8(1..4)), &headers);
        }
        format_request("GET", user, path, &headers)
    }
}

pub(super) fn seed() -> u64 {
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok());
    seed.unwrap_or_else(|| fastrand::u64(..))
}

#[tokio::test]
async fn responses_always_match_origin() {
    let seed = seed();
    println!("reproduce with SEED={seed}");
    let mut hits = 0;
    for timeout in STORE_TIMEOUTS {
        hits = Scenario::with_settings(seed, None, json!({"timeout": timeout})).await.run().await.unwrap();
        if hits > STEPS / 50 {
            return;
        }
    }
    panic!("only {hits} cache hits");
}

#[tokio::test]
async fn responses_match_origin_with_disk_tier() {
    let seed = seed();
    println!("reproduce with SEED={seed}");
    let directory = tempfile::tempdir().unwrap();
    // Only the larger objects go to the bucket too.
    let settings = json!({"timeout": "50ms", "minSize": 100_000, "local": {"directory": directory.path(), "capacity": "1Mi"}});
    let hits = Scenario::with_settings(seed, None, settings).await.run().await.unwrap();
    assert!(hits > STEPS / 50, "only {hits} cache hits");
}

#[tokio::test]
async fn responses_match_origin_outside_immutable_paths() {
    let seed = seed();
    println!("reproduce with SEED={seed}");
    let directory = tempfile::tempdir().unwrap();
    let local = json!({"directory": directory.path()});
    let settings = json!({"local": local, "revalidateAfter": "1h", "immutable": ["*.parquet", "/b/ab*"]});
    let hits = Scenario::with_settings(seed, None, settings).await.run().await.unwrap();
    assert!(hits > STEPS / 50, "only {hits} cache hits");
}

#[tokio::test]
async fn responses_match_origin_that_checks_access_last() {
    let seed = seed();
    println!("reproduce with SEED={seed}");
    Scenario::new(seed, Some(OriginFault::ConditionsBeforeAccess)).await.run().await.unwrap();
}

#[tokio::test]
async fn oracle_detects_unsound_caching() {
    let seed = seed();
    println!("reproduce with SEED={seed}");
    for fault in OriginFault::UNDETECTABLE {
        // A single run may never exercise the injected fault.
        let mut detected = false;
        for run in 0..MAX_RUNS {
            for timeout in STORE_TIMEOUTS {
                let scenario =
                    Scenario::with_settings(seed.wrapping_add(run), Some(fault), json!({"timeout": timeout}));
                detected = detected || scenario.await.run().await.is_err();
            }
        }
        assert!(detected, "{fault:?} was not detected");
    }
}
