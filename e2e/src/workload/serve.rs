//! A backend that responds with its pod's name. On SIGTERM, it either drains gracefully or simulates a crash.

use std::{env, net::IpAddr, num::NonZeroU32, process, sync::Arc};

use bytes::Bytes;
use clap::Args;
use crds::units::Duration;
use http::{Method, Response, StatusCode};
use http_body_util::Full;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{log_progress, server};

const STALL: std::time::Duration = std::time::Duration::from_millis(500);

#[derive(Debug, Args)]
pub struct ServeArgs {
    /// Address to listen on; all addresses by default. 127.0.0.1 is only reachable from within the pod.
    #[arg(long)]
    address: Option<IpAddr>,
    /// Port to listen on.
    #[arg(long, default_value_t = 8080)]
    port: u16,
    /// Wait this long before listening.
    #[arg(long, default_value = "0s")]
    delay_start: Duration,
    /// Delay each response by this long, so that requests are always in flight.
    #[arg(long, default_value = "0s")]
    delay: Duration,
    /// Delay one in this many responses by another half second, at random.
    #[arg(long)]
    stall_one_in: Option<NonZeroU32>,
    /// Keep serving for this long after SIGTERM, so that the endpoint's removal reaches every client. 0s
    /// exits immediately, dropping in-flight requests like a killed process.
    #[arg(long, default_value = "5s")]
    drain: Duration,
}

impl ServeArgs {
    pub(super) async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let name: Arc<str> = env::var("HOSTNAME").unwrap_or_else(|_| "unnamed".to_owned()).into();
        sleep(self.delay_start.as_std()).await;
        let listener = match self.address {
            Some(address) => server::listen((address, self.port).into()).await?,
            None => server::listen_on_all(self.port).await?,
        };
        log_progress(&format!("{name} serves {}", listener.local_addr()?));
        let delay = self.delay.as_std();
        let drain = self.drain.as_std();
        let shutdown = CancellationToken::new();
        let drained = shutdown.clone();
        tokio::spawn(async move {
            stop.cancelled().await;
            if drain.is_zero() {
                process::exit(0);
            }
            sleep(drain).await;
            drained.cancel();
        });
        let handler = move |request: http::Request<hyper::body::Incoming>| {
            let name = name.clone();
            async move {
                match (request.method(), request.uri().path()) {
                    (&Method::GET | &Method::HEAD, "/healthz") => respond(StatusCode::OK, &name, "ok"),
                    (&Method::POST, "/crash") => process::exit(1),
                    (&Method::GET | &Method::HEAD | &Method::PUT, _) => {
                        let stalls = self.stall_one_in.is_some_and(|count| fastrand::u32(..count.get()) == 0);
                        sleep(if stalls { delay + STALL } else { delay }).await;
                        respond(StatusCode::OK, &name, &name)
                    }
                    _ => respond(StatusCode::METHOD_NOT_ALLOWED, &name, "only GET, PUT and POST /crash"),
                }
            }
        };
        server::serve(listener, None, shutdown, handler).await;
        Ok(())
    }
}

fn respond(status: StatusCode, name: &str, body: &str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::copy_from_slice(body.as_bytes())));
    *response.status_mut() = status;
    if let Ok(value) = name.parse() {
        response.headers_mut().insert("x-served-by", value);
    }
    response
}
