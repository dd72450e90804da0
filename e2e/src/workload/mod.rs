//! The `workload` binary that test pods run. Each subcommand is minimal, so that a failure points to the
//! sidecar.
//!
//! `serve` responds with the pod's name, `load` generates traffic and counts the responses, `get` sends one
//! request, `beat` writes and reads heartbeats in the key-value store, and `sleep` waits. `webhook` mutates
//! pods like a third-party webhook, and `mesh` is the proxy that it can inject. `echo` and `call` serve the
//! Gateway API conformance tests, and `sts` exchanges tokens for credentials. `protocols` serves HTTP, gRPC and
//! TCP, `send` calls each of several URLs once, `stall` holds many unfinished requests, and `idle` many
//! idle connections.

mod beat;
mod client;
mod echo;
mod get;
mod grpc;
mod idle;
mod load;
mod mesh;
mod protocols;
mod report;
mod send;
mod serve;
mod server;
mod stall;
mod sts;
mod webhook;

use std::{
    io::{self, Write},
    process::ExitCode,
};

use anyhow::Context;
pub use beat::HeartbeatReport;
use clap::Parser;
use crds::units::Duration;
pub use protocols::{GRPC_PORT, HTTP_PORT, METRICS_PORT, TCP_PORT};
pub use report::{LoadReport, RequestFailure};
pub use send::Responses;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Server, client and test webhook for demonstrations and tests of the sidecar.
#[derive(Debug, Parser)]
#[command(name = "workload", version)]
pub enum Workload {
    /// Respond to every GET with the name of the pod.
    Serve(serve::ServeArgs),
    /// Send requests and count the responses; prints the counts to stdout as JSON on exit.
    Load(load::LoadArgs),
    /// Send one GET and print status and body; fails unless the status is 2xx.
    Get(get::GetArgs),
    /// Serve HTTP, gRPC and TCP, and respond with the name of the pod and the protocol.
    Protocols(protocols::ProtocolsArgs),
    /// Call each URL once, and print the responses and errors as JSON.
    Send(send::SendArgs),
    /// Keep many requests with large, unfinished headers open, which takes memory in a proxy.
    Stall(stall::StallArgs),
    /// Keep many idle connections to Redis, use one every second, and print each result.
    Idle(idle::IdleArgs),
    /// Periodically write this pod's heartbeat key, and record when the keys of other pods change.
    Beat(beat::HeartbeatArgs),
    /// Wait for a signal, or for the given duration.
    Sleep {
        /// Exit after this duration.
        duration: Option<Duration>,
    },
    /// Serve a mutating admission webhook for pods.
    Webhook(webhook::WebhookArgs),
    /// Echo the pod's name and the request, as the Gateway API mesh conformance tests expect.
    Echo(echo::EchoArgs),
    /// Send requests and print the responses, as the Gateway API mesh conformance tests expect.
    Call(echo::call::CallArgs),
    /// Exchange any token for credentials, like AWS STS.
    Sts(sts::StsArgs),
    /// Proxy the kubelet's probes to the other containers of the pod.
    Mesh(mesh::MeshArgs),
}

impl Workload {
    pub async fn run(self) -> anyhow::Result<ExitCode> {
        let stop = stop_on_signal()?;
        match self {
            Self::Serve(serve) => serve.run(stop).await.map(|()| ExitCode::SUCCESS),
            Self::Load(load) => load.run(stop).await,
            Self::Get(get) => get.run().await,
            Self::Protocols(protocols) => protocols.run(stop).await.map(|()| ExitCode::SUCCESS),
            Self::Send(send) => send.run().await.map(|()| ExitCode::SUCCESS),
            Self::Stall(stall) => {
                stop.run_until_cancelled(stall.run()).await;
                Ok(ExitCode::SUCCESS)
            }
            Self::Idle(idle) => {
                stop.run_until_cancelled(idle.run()).await.transpose().map(|_| ExitCode::SUCCESS)
            }
            Self::Beat(beat) => beat.run(stop).await.map(|()| ExitCode::SUCCESS),
            Self::Sleep { duration: None } => {
                stop.cancelled().await;
                Ok(ExitCode::SUCCESS)
            }
            Self::Sleep { duration: Some(duration) } => {
                // Both the timeout and a signal are a successful exit.
                let _ = tokio::time::timeout(duration.as_std(), stop.cancelled()).await;
                Ok(ExitCode::SUCCESS)
            }
            Self::Webhook(webhook) => webhook.run(stop).await.map(|()| ExitCode::SUCCESS),
            Self::Echo(echo) => echo.run(stop).await.map(|()| ExitCode::SUCCESS),
            Self::Call(call) => call.run().await,
            Self::Sts(sts) => sts.run(stop).await.map(|()| ExitCode::SUCCESS),
            Self::Mesh(mesh) => mesh.run(stop).await.map(|()| ExitCode::SUCCESS),
        }
    }
}

/// Returns a token that SIGTERM or SIGINT cancels. PID 1 of a container ignores these signals unless it
/// handles them.
fn stop_on_signal() -> anyhow::Result<CancellationToken> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    let stop = CancellationToken::new();
    let cancel = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        cancel.cancel();
    });
    Ok(stop)
}

/// Writes a progress message to stderr, ignoring errors such as a closed pipe.
fn log_progress(text: &str) {
    let _ = writeln!(io::stderr(), "workload: {text}");
}

/// Writes a result to stdout.
fn print_result(text: &str) -> anyhow::Result<()> {
    writeln!(io::stdout(), "{text}").context("cannot write to stdout")
}
