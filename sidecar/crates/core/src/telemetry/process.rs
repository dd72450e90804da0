//! Process metrics (memory, file descriptors, CPU time), read from `/proc` on each scrape.

use std::{fmt, fs, time::Duration};

use crds::metrics::Metric;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};
use sidecar_base::clock::since_epoch;
use sidecar_net::memory::BUDGET;

/// The unit of `/proc/self/stat` (`USER_HZ`). The kernel ABI fixes it, regardless of the actual tick rate.
const TICKS_PER_SECOND: f64 = 100.0;

crds::metrics! {
    pub const DESCRIPTORS;

    CPU: Counter = "process_cpu_seconds", &[],
        "Total user and system CPU time",
        "Its rate is the number of busy cores: if it nears the container's CPU limit or the thread \
         count, raise that limit or count";

    MEMORY: Gauge = "process_resident_memory_bytes", &[],
        "Resident memory",
        "It grows with in-flight bodies and TLS connections. The container is also charged for socket buffers";

    BUFFER_BUDGET: Gauge = "sidecar_buffer_budget_bytes", &[],
        "Memory by which socket buffers, stream windows and copy buffers may grow",
        "With `sidecar_buffer_reserved_bytes`";

    BUFFER_RESERVED: Gauge = "sidecar_buffer_reserved_bytes", &[],
        "The part of the buffer budget that transfers hold",
        "Above half of `sidecar_buffer_budget_bytes`, distant transfers slow down: raise the memory limit";

    OVERLOAD_REJECTIONS: Counter = "sidecar_overload_rejections", &[],
        "Connections and requests that were rejected or reset to stay within the memory limit",
        "If it grows, raise the memory limit or add replicas";

    OPEN_FDS: Gauge = "process_open_fds", &[],
        "Open file descriptors",
        "Compare with `process_max_fds`: each connection uses one, and no connections are accepted once they run out";

    MAX_FDS: Gauge = "process_max_fds", &[],
        "Maximum number of open file descriptors",
        "With `process_open_fds`";

    THREADS: Gauge = "process_threads", &[],
        "Number of threads",
        "Rarely: it does not grow with load";

    START_TIME: Gauge = "process_start_time_seconds", &[],
        "Start time of the process",
        "To detect restarts, which reset all counters";
}

pub fn register(registry: &mut Registry) {
    let start_time = since_epoch();
    registry.register_collector(Box::new(ProcessCollector { start_time }));
}

#[derive(Debug)]
struct ProcessCollector {
    /// When the collector was registered, which approximates the start time of the process.
    start_time: Duration,
}

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        encode_gauge(&mut encoder, &START_TIME, self.start_time.as_secs_f64())?;
        ConstCounter::new(sidecar_net::memory::rejection_count())
            .encode(OVERLOAD_REJECTIONS.encode(&mut encoder)?)?;
        encode_gauge(&mut encoder, &BUFFER_BUDGET, BUDGET.capacity() as f64)?;
        encode_gauge(&mut encoder, &BUFFER_RESERVED, BUDGET.reserved() as f64)?;
        if let Some(seconds) = cpu_seconds() {
            ConstCounter::new(seconds).encode(CPU.encode(&mut encoder)?)?;
        }
        for (metric, value) in [
            (&MEMORY, read_status_field("VmRSS:").map(|kibibytes| kibibytes * 1024.0)),
            (&THREADS, read_status_field("Threads:")),
            (&OPEN_FDS, count_open_descriptors().map(|count| count as f64)),
            (&MAX_FDS, sidecar_net::max_descriptors().map(|limit| limit as f64)),
        ] {
            value.map_or(Ok(()), |value| encode_gauge(&mut encoder, metric, value))?;
        }
        Ok(())
    }
}

fn encode_gauge(encoder: &mut DescriptorEncoder, metric: &Metric, value: f64) -> fmt::Result {
    ConstGauge::new(value).encode(metric.encode(encoder)?)
}

fn cpu_seconds() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The command name in parentheses may contain spaces. `utime` and `stime` are fields 14 and 15.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<f64>().ok();
    Some((ticks()? + ticks()?) / TICKS_PER_SECOND)
}

/// Since Linux 6.2, the count is the directory's size. Listing it charges kernel memory for every entry.
fn count_open_descriptors() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    match fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(fs::read_dir(DIRECTORY).ok()?.count() as u64),
        count => Some(count),
    }
}

fn read_status_field(name: &str) -> Option<f64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}
