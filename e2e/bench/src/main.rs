//! The benchmarks that are written in Rust. `e2e/bench/run` builds and runs them.
//!
//! They are an ordinary binary, because `cargo bench` would enable the features of the tests, and so measure another
//! build than the released one.

mod callgrind;
mod figures;
mod identity;
mod scale;
mod usage;
mod watches;
mod webhook;

use std::error::Error;

use clap::Parser;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type BenchError = Box<dyn Error + Send + Sync>;

/// Runs one benchmark, prints a Markdown table, and writes JSON lines to target/bench.
#[derive(Parser)]
enum Benchmark {
    /// Admission, in process and over TLS
    Webhook(webhook::Options),
    /// 1,000 sidecars that request certificates and subscribe to the relay
    Identity,
    /// The operator next to this binary, with a real API server and thousands of pods
    Scale(scale::Options),
    /// The load of 1,000 sidecars' watches on a real API server
    Watches,
}

fn main() -> Result<(), BenchError> {
    match Benchmark::parse() {
        Benchmark::Webhook(options) => webhook::run(&options),
        Benchmark::Identity => identity::run(),
        Benchmark::Scale(options) => scale::run(&options),
        Benchmark::Watches => watches::run(),
    }
}
