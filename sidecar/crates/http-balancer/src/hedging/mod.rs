//! Decides which requests are hedged, and when. Performs no I/O. All workers share a route's state.

use std::{
    sync::atomic::{AtomicI32, AtomicU32, Ordering::Relaxed},
    time::{Duration, Instant},
};

use crds::config::HttpListener;
use parking_lot::Mutex;
use sidecar_core::balance::{RetryBudget, stable_hash};
use sidecar_http_types::message::{Method, RequestHead};

/// A route learns separately about this many sizes of range, or groups of gRPC methods.
const CLASSES: usize = 16;

/// The delay is learned from this many of the latest response times, and renewed after a quarter of them.
const SAMPLES: usize = 128;

/// A request is late after 1.5 times the 90th percentile. A higher percentile would itself be a stall as soon as a few
/// percent of the requests stall, and without the margin every tenth request would be late.
const PERCENTILE: usize = 90;
const DELAY_FACTOR: f64 = 1.5;

/// Shorter delays are usual for a busy node. An object store bills each request, so it gets longer.
const MIN_DELAY: Duration = Duration::from_millis(5);
const MIN_ORIGIN_DELAY: Duration = Duration::from_millis(50);

/// Each hedge costs one point, and each win earns this many, so hedging stops if fewer than one in eight win.
const POINTS_PER_WIN: i32 = 8;
const MAX_POINTS: i32 = 32;
/// Once it has stopped, one in this many late requests finds out whether hedges win again.
const TRIAL_INTERVAL: u32 = 128;

/// An origin gets no hedges for this long after it has throttled a request.
const THROTTLING_PAUSE: Duration = Duration::from_secs(30);

/// The query parameters of S3's listings of objects, versions, uploads and parts.
const LISTING_PARAMS: [&str; 9] = [
    "delimiter",
    "encoding-type",
    "list-type",
    "marker",
    "max-keys",
    "prefix",
    "uploadId",
    "uploads",
    "versions",
];

#[derive(Debug)]
pub(crate) struct HedgePolicy {
    /// Whether the backends are an object store, each of whose addresses leads to many servers.
    pub(crate) is_origin: bool,
    grpc_methods: Vec<String>,
    budget: RetryBudget,
    throttled_at: Mutex<Option<Instant>>,
    classes: [RequestClass; CLASSES],
}

/// Requests that should take about equally long.
#[derive(Debug, derive_ctor::ctor)]
#[ctor(new)]
pub(crate) struct RequestClass {
    /// The number of response times so far, and the latest ones in microseconds. A worker that finds it locked leaves
    /// its sample out.
    #[ctor(default)]
    samples: Mutex<(usize, Vec<u32>)>,
    /// 0 until there are enough samples.
    #[ctor(default)]
    percentile_micros: AtomicU32,
    #[ctor(expr(AtomicI32::new(MAX_POINTS)))]
    points: AtomicI32,
    #[ctor(default)]
    skipped: AtomicU32,
}

impl HedgePolicy {
    /// Returns `None` if the listener does not hedge.
    pub(crate) fn new(listener: &HttpListener) -> Option<Box<Self>> {
        let mut signers = listener.sites.iter().flat_map(|site| &site.aws_sigv4);
        let is_origin = listener.cache.is_some() || signers.any(|signer| signer.is_s3());
        let settings = listener.settings.hedging.clone().or_else(|| is_origin.then(Default::default))?;
        settings.enabled.then(|| {
            Box::new(Self {
                is_origin,
                grpc_methods: settings.grpc_methods,
                budget: RetryBudget::for_hedges(Instant::now()),
                throttled_at: Mutex::default(),
                classes: std::array::from_fn(|_| RequestClass::new()),
            })
        })
    }

    /// Returns the class of a request that may be hedged, and credits the budget for it.
    pub(crate) fn admit(&self, request: &RequestHead) -> Option<&RequestClass> {
        let index = if request.is_grpc_call {
            self.is_safe_grpc_method(request.path()).then(|| stable_hash(request.path()) as usize)?
        } else if request.is_replayable() && !(self.is_origin && may_be_listing(request)) {
            // A class spans a factor of four. The first is for requests without a range.
            requested_bytes(request).map_or(0, |bytes| (bytes.ilog2() as usize / 2).clamp(1, CLASSES - 1))
        } else {
            return None;
        };
        self.budget.deposit();
        Some(&self.classes[index % CLASSES])
    }

    fn is_safe_grpc_method(&self, path: &[u8]) -> bool {
        let Some(name) = path.strip_prefix(b"/") else { return false };
        self.grpc_methods.iter().any(|listed| match listed.strip_suffix('*') {
            Some(service) => name.starts_with(service.as_bytes()),
            None => name == listed.as_bytes(),
        })
    }

    /// Returns how long a request waits for its hedge, or `None` until enough of its class have been answered.
    pub(crate) fn delay(&self, class: &RequestClass) -> Option<Duration> {
        let percentile = Duration::from_micros(class.percentile_micros.load(Relaxed).into());
        let min_delay = if self.is_origin { MIN_ORIGIN_DELAY } else { MIN_DELAY };
        (!percentile.is_zero()).then(|| percentile.mul_f64(DELAY_FACTOR).max(min_delay))
    }

    /// Decides whether a late request gets a hedge, and charges the budget if so.
    pub(crate) fn try_start(&self, class: &RequestClass, now: Instant) -> bool {
        let is_throttled = self.throttled_at.lock().is_some_and(|time| now < time + THROTTLING_PAUSE);
        let is_promising = class.points.load(Relaxed) > 0
            || class.skipped.fetch_add(1, Relaxed).is_multiple_of(TRIAL_INTERVAL);
        let starts = !is_throttled && is_promising && self.budget.withdraw(now);
        if starts {
            class.add_points(-1);
        }
        starts
    }

    /// Records that a backend has throttled any request of the route. Only an origin's backends share their limit.
    pub(crate) fn record_throttling(&self, now: Instant) {
        *self.throttled_at.lock() = self.is_origin.then_some(now);
    }
}

impl RequestClass {
    pub(crate) fn record_response_time(&self, time: Duration) {
        let Some(mut samples) = self.samples.try_lock() else { return };
        let (count, times) = &mut *samples;
        let micros = u32::try_from(time.as_micros()).unwrap_or(u32::MAX).max(1);
        match times.get_mut(*count % SAMPLES) {
            Some(oldest) => *oldest = micros,
            None => times.push(micros),
        }
        *count += 1;
        if count.is_multiple_of(SAMPLES / 4) {
            let rank = times.len() * PERCENTILE / 100;
            self.percentile_micros.store(*times.clone().select_nth_unstable(rank).1, Relaxed);
        }
    }

    pub(crate) fn record_win(&self) {
        self.add_points(POINTS_PER_WIN);
    }

    fn add_points(&self, points: i32) {
        self.points.update(Relaxed, Relaxed, |total| (total + points).clamp(0, MAX_POINTS));
    }
}

/// Returns `true` unless the request is certainly for an object. `/NAME` is a bucket unless the host names one.
fn may_be_listing(request: &RequestHead) -> bool {
    let mut parts = request.path().splitn(2, |byte| *byte == b'?');
    let path = parts.next().unwrap_or_default();
    let mut names = parts.flat_map(form_urlencoded::parse).map(|(name, _)| name);
    let names_object = path.iter().skip(1).any(|byte| *byte == b'/')
        || request.method == Method::Head
        || request.fields.get("range").is_some()
        || memchr::memmem::find(request.host(), b".s3").is_some();
    !names_object || path.ends_with(b"/") || names.any(|name| LISTING_PARAMS.contains(&&*name))
}

/// Returns the length of a closed byte range.
fn requested_bytes(request: &RequestHead) -> Option<u64> {
    let range = str::from_utf8(request.fields.get("range")?).ok()?;
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    last.parse::<u64>().ok()?.checked_sub(first.parse().ok()?)?.checked_add(1)
}

#[cfg(test)]
mod tests;
