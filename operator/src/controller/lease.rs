//! Leader election using a Lease.
//!
//! A replica that fails to renew the Lease steps down before retrying. Every request times out within
//! [`RENEW_MARGIN_SECS`], so it steps down before another replica can acquire the Lease. The Lease is
//! released on shutdown, so that the next leader need not wait for it to expire.

use std::time::Duration;

use hyper::Response;
use k8s_openapi::{
    api::coordination::v1::Lease,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::{Api, Client, api::PostParams, client::Body};
use kube_lease_manager::{LeaseManagerBuilder, LeaseManagerError};
use operator_diagnosis::errors::format_error_chain;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tower::{service_fn, timeout::Timeout};
use tracing::warn;

/// How long the other replicas wait for an unresponsive leader.
const LEASE_DURATION_SECS: u64 = 12;

/// How long before its expiry the Lease is renewed.
const RENEW_MARGIN_SECS: u64 = 6;

/// Timeout for each request. It must be less than [`RENEW_MARGIN_SECS`].
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Delay before the next attempt after an error.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum LeaseError {
    #[error("failed to create the Lease")]
    Create(#[source] kube::Error),
    #[error("failed to acquire or renew the Lease")]
    AcquireOrRenew(#[from] LeaseManagerError),
}

/// Limits whole requests. A read timeout would also close the idle connection, and cost each renewal a TLS handshake.
fn with_request_timeout(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let service = service_fn(move |request| {
        let client = client.clone();
        async move {
            let (head, body) = client.send(request).await?.into_parts();
            kube::Result::<_>::Ok(Response::from_parts(head, Body::from(body.collect_bytes().await?)))
        }
    });
    Client::new(Timeout::new(service, REQUEST_TIMEOUT), namespace)
}

/// This replica's participation in the leader election.
#[derive(Debug, Clone)]
pub struct LeaderElector {
    pub namespace: String,
    pub lease_name: String,
    /// Holder identity, unique to this replica: the pod name.
    pub identity: String,
    /// The operator's Deployment, so that the Lease is garbage-collected with it.
    pub owner: Option<OwnerReference>,
}

impl LeaderElector {
    /// Runs the election until `shutdown`, publishing the leadership state to `leading`. `client` must not
    /// retry, so that the leader learns of a failed renewal in time to step down.
    pub async fn run(self, client: Client, leading: watch::Sender<bool>, shutdown: CancellationToken) {
        let client = with_request_timeout(client);
        while !shutdown.is_cancelled() {
            if let Err(error) = self.campaign(&client, &leading, &shutdown).await {
                warn!(error = format_error_chain(&error), "leader election failed; retrying");
            }
            leading.send_replace(false);
            let _ = tokio::time::timeout(RETRY_DELAY, shutdown.cancelled()).await;
        }
    }

    async fn campaign(
        &self,
        client: &Client,
        leading: &watch::Sender<bool>,
        shutdown: &CancellationToken,
    ) -> Result<(), LeaseError> {
        self.ensure_lease_exists(client).await.map_err(LeaseError::Create)?;
        let manager = LeaseManagerBuilder::new(client.clone(), &self.lease_name)
            .with_namespace(&self.namespace)
            .with_identity(&self.identity)
            .with_duration(LEASE_DURATION_SECS)
            .with_grace(RENEW_MARGIN_SECS)
            .build()
            .await?;
        loop {
            tokio::select! {
                changed = manager.changed() => {
                    leading.send_replace(changed?);
                }
                () = shutdown.cancelled() => {
                    leading.send_replace(false);
                    // If this times out, the Lease will expire on its own.
                    let released = tokio::time::timeout(REQUEST_TIMEOUT, manager.release()).await;
                    return Ok(released.unwrap_or(Ok(()))?);
                }
            }
        }
    }

    async fn ensure_lease_exists(&self, client: &Client) -> kube::Result<()> {
        let lease = Lease {
            metadata: ObjectMeta {
                name: Some(self.lease_name.clone()),
                owner_references: self.owner.clone().map(|owner| vec![owner]),
                ..ObjectMeta::default()
            },
            spec: None,
        };
        let api = Api::<Lease>::namespaced(client.clone(), &self.namespace);
        match api.create(&PostParams::default(), &lease).await {
            Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(()),
            created => created.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
        time::{advance, pause, resume, timeout},
    };

    use super::*;
    use crate::run::ApiClients;

    const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";

    async fn start_server() -> (TcpListener, Api<Lease>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let clients = ApiClients::new(kube::Config::new(address.parse().unwrap())).unwrap();
        (listener, Api::namespaced(with_request_timeout(clients.lease), "ns"))
    }

    async fn respond(mut stream: TcpStream, response: &[u8]) -> TcpStream {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.expect("the connection was closed"));
        }
        stream.write_all(response).await.unwrap();
        stream
    }

    #[tokio::test]
    async fn renewal_timeout_precedes_lease_expiry() {
        let stall_after = async |length: usize| {
            let (listener, leases) = start_server().await;
            let request = timeout(Duration::from_secs(RENEW_MARGIN_SECS), leases.get("lease"));
            let server = async { respond(listener.accept().await.unwrap().0, &RESPONSE[..length]).await };
            let (result, _stream) = tokio::join!(request, server);
            assert!(result.expect("the request must time out within the renew margin").is_err());
        };
        tokio::join!(stall_after(0), stall_after(RESPONSE.len() - 1));
    }

    #[tokio::test]
    async fn renewals_share_a_connection() {
        let (listener, leases) = start_server().await;
        let server = async { respond(listener.accept().await.unwrap().0, RESPONSE).await };
        let (first, stream) = tokio::join!(leases.get("lease"), server);
        pause();
        for _ in 0..LEASE_DURATION_SECS {
            advance(Duration::from_secs(1)).await;
        }
        resume();
        let (second, _stream) = tokio::join!(leases.get("lease"), respond(stream, RESPONSE));
        assert!(first.is_ok() && second.is_ok());
    }
}
