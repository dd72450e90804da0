//! HTTP/2 conformance, checked with h2spec.

use std::{net::SocketAddr, process::Command, thread};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use testkit::{Sidecar, tool_path_from_script};
use tokio::{net::TcpListener, runtime};

/// Large enough to span several DATA frames.
const RESPONSE_BODY: &[u8] = &[b'a'; 40_000];

/// Expected to fail: a port that also serves HTTP/1.1 responds to an invalid preface with a 400 before it
/// closes.
const INVALID_PREFACE_TEST: &str = "Sends invalid connection preface";

#[test]
fn h2spec_passes_over_tls() -> Result<()> {
    let sidecar = start_sidecar(", tls: {selfSigned: {hosts: [localhost]}}")?;
    let report = run_h2spec(sidecar.address, &["--tls", "--insecure"])?;
    ensure!(report.failed.is_empty(), "{}", report.text);
    Ok(())
}

#[test]
fn h2c_fails_only_invalid_preface_test() -> Result<()> {
    let sidecar = start_sidecar("")?;
    let report = run_h2spec(sidecar.address, &[])?;
    ensure!(report.failed == [INVALID_PREFACE_TEST], "{}", report.text);
    Ok(())
}

fn start_sidecar(extra_fields: &str) -> Result<Sidecar> {
    let sidecar = Sidecar::start(&[]);
    let backend = start_backend()?;
    let port = sidecar.address.port();
    sidecar.write_config(&format!(
        "http: [{{name: test, port: {port}{extra_fields}, sites: [{{name: only, backends: [{{addresses: [\"{backend}\"]}}]}}]}}]\n"
    ));
    sidecar.wait_ready();
    Ok(sidecar)
}

/// Starts a backend that only responds after the request is complete. A stream that h2spec resets earlier
/// thus never gets a response, regardless of timing.
fn start_backend() -> Result<SocketAddr> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        runtime.block_on(async {
            while let Ok((stream, _)) = listener.accept().await {
                let connection =
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(respond));
                tokio::spawn(connection);
            }
        });
    });
    Ok(address)
}

async fn respond(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, hyper::Error> {
    request.into_body().collect().await?;
    Ok(Response::new(Full::new(Bytes::from_static(RESPONSE_BODY))))
}

struct H2specReport {
    /// The titles of the tests that failed.
    failed: Vec<String>,
    text: String,
}

fn run_h2spec(server: SocketAddr, arguments: &[&str]) -> Result<H2specReport> {
    let mut command = Command::new(tool_path_from_script("hack/tool", &["h2spec"])?);
    command
        .args(["--host", &server.ip().to_string(), "--port", &server.port().to_string()])
        .args(["--path", "/", "--timeout", "10"])
        .args(arguments);
    let text = String::from_utf8_lossy(&command.output()?.stdout).into_owned();
    // The last line is a summary such as `145 tests, 144 passed, 0 skipped, 1 failed`.
    let summary = text.lines().last().context("h2spec printed nothing")?;
    ensure!(
        summary.contains(" tests, ") && summary.contains(" 0 skipped, "),
        "h2spec did not run all tests: {text}"
    );
    let failures = text.split_once("\nFailures:").map_or("", |(_, failures)| failures);
    let titles = failures.lines().filter_map(|line| line.trim().strip_prefix("× ")?.split_once(": "));
    let failed: Vec<String> = titles.map(|(_, title)| title.to_owned()).collect();
    ensure!(
        summary.ends_with(&format!(" {} failed", failed.len())),
        "failed to parse the h2spec report: {text}"
    );
    Ok(H2specReport { failed, text })
}
