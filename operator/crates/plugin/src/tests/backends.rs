//! `check`, `status` and `explain` report listeners without a healthy backend, from a real sidecar, and from
//! the metrics alone if its status is that of an older one.

use std::{convert::Infallible, net::TcpListener};

use hyper::{Request, Response, StatusCode};
use kube::{Client, client::Body};
use serde_json::{Value, json};
use testkit::{Sidecar, free_port, get, retry};

use crate::{
    OutputArgs, OutputFormat, StatusArgs, check::running::check_running, cluster::connection::Connection,
    explain::pod::explain_pod, status::print_status,
};

/// A sidecar with one working listener, one whose backend is down, and one without any known backend.
struct Fixture {
    sidecar: Sidecar,
    _backend: TcpListener,
}

impl Fixture {
    fn start() -> Self {
        let backend = TcpListener::bind("127.0.0.1:0").unwrap();
        let up = backend.local_addr().unwrap();
        let down = format!("127.0.0.1:{}", free_port());
        let sidecar = Sidecar::with_config(|port| {
            let site = |name: &str, backend: Value| json!({"name": name, "backends": [backend]});
            let unresolved =
                json!({"unresolved": {"what": "Service shop/gone", "message": "it does not exist"}});
            let config = json!({
                "http": [
                    {"name": "empty", "address": "127.0.0.1", "port": port, "sites": [site("main", unresolved)]},
                ],
                "tcp": [
                    {"name": "mixed", "address": "127.0.0.1", "port": free_port(), "backends": [{"addresses": [up, down]}], "health": {"interval": "1s"}},
                    {"name": "db", "address": "127.0.0.1", "port": free_port(), "backends": [{"addresses": [down]}], "health": {"interval": "1s"}},
                ],
            });
            config.to_string()
        });
        retry("the dead backend to be marked down", || {
            let (_, metrics) = get(sidecar.admin_address, "/metrics")?;
            let is_down = |line: &str| {
                line.starts_with("sidecar_tcp_backend_up{listener=\"db\"") && line.ends_with(" 0")
            };
            metrics.lines().any(is_down).then_some(())
        });
        retry("both problems to be reported", || {
            (get(sidecar.admin_address, "/status")?.1.matches("NoBackends").count() == 2).then_some(())
        });
        Self { sidecar, _backend: backend }
    }

    /// Connects to a mock API server. Its pod `a` is the sidecar, and the user may not reach its pod `b`.
    fn connect(&self) -> Connection {
        self.connect_as(true)
    }

    fn connect_as(&self, may_read_config_map: bool) -> Connection {
        let admin_address = self.sidecar.admin_address;
        let config = std::fs::read_to_string(self.sidecar.config_path()).unwrap();
        let server = tower::service_fn(move |request: Request<Body>| {
            let path = request.uri().path().split_once("/namespaces/shop/").unwrap_or_default().1;
            let body = match path {
                "pods" => Some(json!({"metadata": {}, "items": [pod("a"), pod("b")]}).to_string()),
                "sidecarpolicies/data" => Some(json!({"metadata": {"generation": 1}}).to_string()),
                "configmaps/sidecar-data" if may_read_config_map => {
                    Some(json!({"metadata": {}, "data": {"sidecar.v1.yaml": config}}).to_string())
                }
                _ => path.strip_prefix("pods/a:15470/proxy").map(|path| get(admin_address, path).unwrap().1),
            };
            let status = if body.is_some() { StatusCode::OK } else { StatusCode::FORBIDDEN };
            let response =
                Response::builder().status(status).body(Body::from(body.unwrap_or_default().into_bytes()));
            std::future::ready(Ok::<_, Infallible>(response.unwrap()))
        });
        Connection { client: Client::new(server, "shop"), namespace: "shop".to_owned() }
    }
}

fn pod(name: &str) -> Value {
    json!({"metadata": {"namespace": "shop", "name": name, "annotations": {"sidecar.io/injected-policy": "data"}}})
}

#[tokio::test]
async fn status_names_unhealthy_listeners() {
    let fixture = Fixture::start();
    let run = async |format| {
        let args = StatusArgs { filter: None, all_namespaces: false, output: OutputArgs { format } };
        let mut out = Vec::new();
        print_status(&args, &fixture.connect(), "", &mut out).await.unwrap();
        String::from_utf8(out).unwrap()
    };
    let text = run(OutputFormat::Text).await;
    let expected = "current; listener empty has no healthy backend (none discovered); \
                    listener db has no healthy backend (1 down)\n";
    assert!(text.contains(expected), "{text}");
    assert!(text.contains("unknown: you lack permission to get pods/proxy\n"), "{text}");
    let list: Value = serde_json::from_str(&run(OutputFormat::Json).await).unwrap();
    let expected = json!([{"name": "empty", "backends": 0}, {"name": "db", "backends": 1}]);
    assert_eq!(list["items"][0]["unhealthyListeners"], expected);
}

#[tokio::test]
async fn check_names_unhealthy_listeners() {
    let fixture = Fixture::start();
    let client = fixture.connect().client;
    let (findings, problems, _) = check_running(&client, Some("shop"), "shop", "").await;
    let mut titles: Vec<_> =
        problems.iter().map(|problem| (problem.title.replace(" of a", ""), problem.is_error())).collect();
    titles.sort();
    let expected = [
        ("1 sidecar did not report", false),
        ("Listener db has no healthy backend", true),
        ("Listener empty has no healthy backend", true),
    ];
    assert_eq!(titles, expected.map(|(title, is_error)| (title.to_owned(), is_error)));
    assert!(findings.iter().all(|finding| !finding.to_string().starts_with("ok")), "{findings:?}");
}

#[tokio::test]
async fn explain_names_unhealthy_listeners() {
    let fixture = Fixture::start();
    let explanation = explain_pod(&fixture.connect(), &serde_json::from_value(pod("a")).unwrap(), "").await;
    let mut out = Vec::new();
    OutputArgs::default().print(&explanation, &mut out).unwrap();
    let text = String::from_utf8(out).unwrap();
    assert!(text.contains("  backends:       listener db has no healthy backend (1 down)\n"), "{text}");
}

#[tokio::test]
async fn check_needs_no_config_map() {
    let fixture = Fixture::start();
    let (_, problems, _) = check_running(&fixture.connect_as(false).client, Some("shop"), "shop", "").await;
    assert_eq!(problems.iter().filter(|problem| problem.is_error()).count(), 2, "{problems:#?}");
}

#[tokio::test]
async fn explain_notes_unreadable_config_map() {
    let fixture = Fixture::start();
    let connection = fixture.connect_as(false);
    let explanation = explain_pod(&connection, &serde_json::from_value(pod("a")).unwrap(), "").await;
    let mut out = Vec::new();
    OutputArgs::default().print(&explanation, &mut out).unwrap();
    let text = String::from_utf8(out).unwrap();
    assert!(text.starts_with("pod shop/a: "), "{text}");
    assert!(text.contains("  note:           failed to read policy data: "), "{text}");
    assert!(text.contains("  configuration:  unknown: the policy could not be read"), "{text}");
}
