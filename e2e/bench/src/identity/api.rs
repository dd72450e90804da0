//! A mock API server that accepts every token and stores the Secret that the identity server creates.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use axum::{
    Router,
    body::Bytes,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use operator::server::{self, ServerLimits};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::BenchError;

pub(crate) struct MockApiServer {
    pub(crate) address: SocketAddr,
    /// The CA Secret, or `null` until it is created.
    secret: watch::Receiver<Value>,
}

impl MockApiServer {
    pub(crate) async fn start() -> Result<Self, BenchError> {
        let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der()));
        let tls = server::server_config(
            vec![certified.cert.der().clone()],
            key,
            rustls::server::WebPkiClientVerifier::no_client_auth(),
        )?;
        let listener = server::listen(([127, 0, 0, 1], 0).into())?;
        let address = listener.local_addr()?;
        let (secret_tx, secret) = watch::channel(Value::Null);
        let tls = Arc::new(ArcSwap::from_pointee(tls));
        let shutdown = CancellationToken::new();
        let grace = Duration::ZERO;
        // The identity server uses one connection per TokenReview, plus some that are still being returned to
        // its pool.
        let limits = ServerLimits {
            max_connections_per_ip: ServerLimits::WEBHOOK.max_connections,
            ..ServerLimits::WEBHOOK
        };
        tokio::spawn(server::serve(limits, listener, tls, router(secret_tx), shutdown, grace));
        Ok(Self { address, secret })
    }

    /// Waits for the Secret and returns the PEM-encoded identity CA.
    pub(crate) async fn wait_for_ca(&self) -> Result<Vec<u8>, BenchError> {
        let mut secret = self.secret.clone();
        let secret = secret.wait_for(|secret| !secret.is_null()).await?;
        Ok(STANDARD.decode(secret["data"]["ca.crt"].as_str().ok_or("the Secret has no CA")?)?)
    }
}

fn router(secret_tx: watch::Sender<Value>) -> Router {
    let secret_tx = Arc::new(secret_tx);
    let stored = Arc::clone(&secret_tx);
    let read = async move || match &*stored.borrow() {
        Value::Null => {
            let status = json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404});
            respond(StatusCode::NOT_FOUND, &status)
        }
        secret => respond(StatusCode::OK, secret),
    };
    let create = async move |body: Bytes| {
        let secret = serde_json::from_slice(&body).unwrap_or_default();
        let created = respond(StatusCode::CREATED, &secret);
        secret_tx.send_replace(secret);
        created
    };
    let token_review = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "metadata": {}, "spec": {},
        "status": {
            "authenticated": true,
            "audiences": ["sidecar.io/identity"],
            "user": {
                "username": "system:serviceaccount:shop:web",
                "uid": "705ab4f5-6393-11e8-b7cc-42010a800002",
                "groups": ["system:serviceaccounts", "system:serviceaccounts:shop", "system:authenticated"],
                "extra": {
                    "authentication.kubernetes.io/node-name": ["node-1"],
                    "authentication.kubernetes.io/pod-name": ["web"],
                    "authentication.kubernetes.io/pod-uid": ["u-1"],
                },
            },
        },
    });
    let review = async move |_: Bytes| respond(StatusCode::CREATED, &token_review);
    Router::new()
        .route("/api/v1/namespaces/{namespace}/secrets/{name}", get(read))
        .route("/api/v1/namespaces/{namespace}/secrets", post(create))
        .route("/apis/authentication.k8s.io/v1/tokenreviews", post(review))
}

fn respond(status: StatusCode, body: &Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}
