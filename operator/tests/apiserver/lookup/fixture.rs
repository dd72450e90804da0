//! Simulated sidecars, and the objects that they look up. The scale benchmark uses them too.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use axum::body::Body;
use crds::{
    mesh::lookup::{LOOKUP_PATH, LookupAnswer, LookupKey, LookupRequest, LookupResponse},
    names::identity::{ISSUE_CERTIFICATE_PATH, TOKEN_AUDIENCE},
};
use futures::{StreamExt, channel::mpsc};
use http_body_util::BodyExt;
use hyper::{Request, body::Incoming, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use rcgen::{CertificateParams, KeyPair};
use rustls::{
    ClientConfig, RootCertStore,
    client::Resumption,
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject},
};
use serde_json::{Value, json};
use tokio::{net::TcpSocket, time::timeout};
use tokio_rustls::TlsConnector;

const ISSUER_HOST: &str = "sidecar-operator-identity.sidecar-system.svc";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A namespace with a mesh.
pub(crate) struct MeshNamespace {
    client: Client,
    pub(crate) name: String,
    /// The token of a pod with a sidecar.
    token: String,
}

/// One open lookup stream.
pub(crate) struct SimulatedSidecar {
    requests: mpsc::UnboundedSender<String>,
    response: Incoming,
    unread: Vec<u8>,
}

impl MeshNamespace {
    pub(crate) async fn create(client: &Client, name: &str) -> anyhow::Result<Self> {
        send_json(client, "POST", "/api/v1/namespaces", &json!({"metadata": {"name": name}})).await?;
        let namespace = Self { client: client.clone(), name: name.to_owned(), token: String::new() };
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "mesh"},
            "spec": {"capture": "Redirect", "mesh": {}},
        });
        namespace.post("apis/sidecar.io/v1alpha1", "sidecarpolicies", &policy).await?;
        namespace.post("api/v1", "serviceaccounts", &json!({"metadata": {"name": "web"}})).await?;
        let mut pod = meshed_pod("caller");
        pod["metadata"]["annotations"] = json!({"sidecar.io/injected-policy": "mesh"});
        namespace.post("api/v1", "pods", &pod).await?;
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "name": "caller"});
        let request = json!({"spec": {"audiences": [TOKEN_AUDIENCE], "boundObjectRef": pod}});
        let issued = namespace.post("api/v1", "serviceaccounts/web/token", &request).await?;
        Ok(Self { token: issued["status"]["token"].as_str().context("no token")?.to_owned(), ..namespace })
    }

    /// Creates a Service, and returns its cluster IP.
    pub(crate) async fn create_service(&self, name: &str) -> anyhow::Result<IpAddr> {
        let spec = json!({"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}]});
        let service =
            self.post("api/v1", "services", &json!({"metadata": {"name": name}, "spec": spec})).await?;
        Ok(service["spec"]["clusterIP"].as_str().context("no cluster IP")?.parse()?)
    }

    /// Creates the pods `SERVICE-0` and so on, and their EndpointSlice, as the cluster's controllers would.
    pub(crate) async fn create_pods(&self, service: &str, ips: &[IpAddr]) -> anyhow::Result<()> {
        let mut endpoints = Vec::new();
        for (number, ip) in ips.iter().enumerate() {
            let name = format!("{service}-{number}");
            let pod = self.post("api/v1", "pods", &meshed_pod(&name)).await?;
            self.set_pod_status(&name, json!({"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}]}))
                .await?;
            let target = json!({"kind": "Pod", "name": name, "uid": pod["metadata"]["uid"]});
            endpoints
                .push(json!({"addresses": [ip], "targetRef": target, "nodeName": "node-1", "zone": "a"}));
        }
        let slice = json!({
            "metadata": {"name": service, "labels": {"kubernetes.io/service-name": service}},
            "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": endpoints,
        });
        self.post("apis/discovery.k8s.io/v1", "endpointslices", &slice).await.map(drop)
    }

    pub(crate) async fn set_pod_status(&self, pod: &str, status: Value) -> anyhow::Result<()> {
        let path = format!("/api/v1/namespaces/{}/pods/{pod}/status", self.name);
        send_json(&self.client, "PATCH", &path, &json!({"status": status})).await.map(drop)
    }

    /// Requests a certificate from the operator, and returns TLS settings that present it.
    pub(crate) async fn request_identity(&self, issuer: SocketAddr) -> anyhow::Result<ClientConfig> {
        let secrets = Api::<Secret>::namespaced(self.client.clone(), "sidecar-system");
        let data = secrets.get("sidecar-operator-identity").await?.data.unwrap_or_default();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&data.get("ca.crt").context("no CA")?.0)?)?;
        let tls = testkit::tls::client().with_root_certificates(roots);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let request = Request::post(format!("https://{ISSUER_HOST}{ISSUE_CERTIFICATE_PATH}"))
            .header("authorization", format!("Bearer {}", self.token))
            .body(CertificateParams::default().serialize_request(&key)?.pem()?.into())?;
        let response =
            call_issuer(Ipv4Addr::LOCALHOST, issuer, tls.clone().with_no_client_auth(), request).await?;
        let chain = CertificateDer::pem_slice_iter(&response.collect().await?.to_bytes())
            .collect::<Result<_, _>>()?;
        Ok(tls.with_client_auth_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?)
    }

    async fn post(&self, api: &str, resource: &str, object: &Value) -> anyhow::Result<Value> {
        send_json(&self.client, "POST", &format!("/{api}/namespaces/{}/{resource}", self.name), object).await
    }
}

impl SimulatedSidecar {
    pub(crate) async fn connect(
        source: Ipv4Addr,
        issuer: SocketAddr,
        identity: &ClientConfig,
    ) -> anyhow::Result<Self> {
        let (requests, lines) = mpsc::unbounded::<String>();
        let request = Request::post(format!("https://{ISSUER_HOST}{LOOKUP_PATH}"))
            .body(Body::from_stream(lines.map(Ok::<_, std::io::Error>)))?;
        let response = call_issuer(source, issuer, identity.clone(), request).await?;
        Ok(Self { requests, response, unread: Vec::new() })
    }

    /// Sends these subscriptions in one write.
    pub(crate) fn subscribe<'a>(&self, keys: impl IntoIterator<Item = &'a LookupKey>) -> anyhow::Result<()> {
        let lines =
            keys.into_iter().map(|key| json!(LookupRequest::Subscribe(key.clone())).to_string() + "\n");
        Ok(self.requests.unbounded_send(lines.collect())?)
    }

    /// Subscribes to `key`, and returns its first answer that satisfies `condition`.
    pub(crate) async fn look_up(
        &mut self,
        key: &LookupKey,
        condition: impl Fn(&LookupAnswer) -> bool,
    ) -> anyhow::Result<LookupAnswer> {
        self.subscribe([key])?;
        self.wait_for(key, condition).await
    }

    /// Skips answers until one for `key` satisfies `condition`.
    pub(crate) async fn wait_for(
        &mut self,
        key: &LookupKey,
        condition: impl Fn(&LookupAnswer) -> bool,
    ) -> anyhow::Result<LookupAnswer> {
        loop {
            match self.next_response().await.with_context(|| format!("no matching answer to {key:?}"))? {
                LookupResponse::Answer(subject, answer) if subject == *key && condition(&answer) => {
                    return Ok(answer);
                }
                LookupResponse::Answer(..) => {}
                LookupResponse::Error(message) => anyhow::bail!(message),
            }
        }
    }

    async fn next_response(&mut self) -> anyhow::Result<LookupResponse> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                return Ok(serde_json::from_slice(self.unread.drain(..=end).as_slice())?);
            }
            let frame =
                timeout(RESPONSE_TIMEOUT, self.response.frame()).await?.context("the stream ended")??;
            self.unread.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    }
}

/// Builds a pod without the webhook's annotations, so that the controller never polls its invented address.
fn meshed_pod(name: &str) -> Value {
    let env = json!([{"name": "SIDECAR_MESH", "value": "Transparent"}]);
    json!({
        "metadata": {"name": name, "labels": {"sidecar.io/kv-group": "mesh"}},
        "spec": {
            "serviceAccountName": "web",
            "initContainers": [{"name": "sidecar", "image": "sidecar", "restartPolicy": "Always", "env": env}],
            "containers": [{"name": "app", "image": "app"}],
        },
    })
}

async fn send_json(client: &Client, method: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
    let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let request = Request::builder().method(method).uri(path).header("content-type", content_type);
    Ok(client.request(request.body(serde_json::to_vec(body)?)?).await?)
}

/// Sends a request on a new HTTP/2 connection, and returns the body of a successful response.
async fn call_issuer(
    source: Ipv4Addr,
    issuer: SocketAddr,
    mut tls: ClientConfig,
    request: Request<Body>,
) -> anyhow::Result<Incoming> {
    tls.alpn_protocols = vec![b"h2".to_vec()];
    tls.resumption = Resumption::disabled();
    let call = async {
        let socket = TcpSocket::new_v4()?;
        socket.bind((source, 0).into())?;
        let stream = socket.connect(issuer).await?;
        stream.set_nodelay(true)?;
        let stream = TlsConnector::from(Arc::new(tls)).connect(ISSUER_HOST.try_into()?, stream).await?;
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let response = sender.send_request(request).await?;
        ensure!(response.status().is_success(), "the operator returned {}", response.status());
        Ok(response.into_body())
    };
    timeout(RESPONSE_TIMEOUT, call).await?
}
