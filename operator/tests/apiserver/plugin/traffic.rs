//! The views of a workload's traffic. No kubelet runs the real API server's pods, so a mock serves them.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use anyhow::Result;
use axum::{Router, http::Uri};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{Output, Workstation, objects::write_script};

const WEB: &str = "storefront-7d9f8b6c5-x2k4q";

/// A namespace in which `storefront` calls `checkout` and the unmeshed `inventory`.
struct Shop {
    workstation: Workstation,
    url: String,
}

impl Shop {
    async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let scrapes = Arc::new(AtomicU64::new(1));
        let router =
            Router::new().fallback(move |uri: Uri| std::future::ready(respond(uri.path(), &scrapes)));
        tokio::spawn(async move { axum::serve(listener, router).await });
        Ok(Self { workstation: Workstation::new().await?, url })
    }

    /// Runs the plugin as in a terminal of 80 columns.
    fn run(&self, command: &str) -> Result<Output> {
        let line = format!("sidecar {command} -n shop --server {}", self.url);
        self.workstation.kubectl_with_env(&line, &[("COLUMNS", "80")])
    }

    fn items(&self, command: &str) -> Result<Value> {
        let output = self.run(&format!("{command} -o json"))?;
        assert!(output.succeeded, "{output:?}");
        Ok(serde_json::from_str::<Value>(&output.stdout)?["items"].take())
    }

    /// Replaces `kubectl exec` with a tap that prints three requests, and then runs `next`, in a loop.
    fn mock_tap(&self, next: &str) -> Result<()> {
        let requests = [
            ("/items/1?a=b", None, "Success"),
            ("/items/22", None, "Success"),
            ("/hipstershop.CheckoutService/PlaceOrder", Some("INTERNAL"), "ServerError"),
        ];
        let lines = requests.map(|(path, grpc_status, outcome)| json!({
            "time": "2026-11-22T05:30:00.123Z", "listener": "mesh:shop/checkout:80", "method": "POST", "path": path,
            "status": 200, "grpcStatus": grpc_status, "outcome": outcome, "durationSeconds": 0.002, "backend": "10.0.0.2:80",
        }).to_string());
        let script = format!(
            "#!/bin/sh\necho \"$@\" >&2; echo tap started\nwhile echo '{}'; do {next}; done",
            lines.join("\n")
        );
        write_script(&self.workstation, "kubectl", &script)
    }
}

fn respond(path: &str, scrapes: &AtomicU64) -> String {
    let list = |items: &[Value]| json!({"metadata": {}, "items": items});
    let edge = |direction, peer: &str, service: &str, transport| {
        json!({
            "direction": direction, "peer": peer, "service": format!("shop/{service}"), "port": 80, "protocol": "Http",
            "transport": transport, "requests": 60, "failures": 6, "outcomes": {"serverError": 6},
        })
    };
    let body = match path.rsplit("/shop/").next().unwrap_or_default() {
        "pods" => list(&[pod("storefront", 1), pod("checkout", 2), pod("inventory", 3)]),
        "services" => list(&["checkout", "inventory"].map(|name| json!({
            "metadata": {"namespace": "shop", "name": name}, "spec": {"selector": {"app": name}, "ports": [{"port": 80}]},
        }))),
        "sidecarpolicies/mesh" => json!({"metadata": {"generation": 1}}),
        path if path.starts_with("configmaps/") => {
            let config = json!({"mesh": {}, "kv": {}, "http": [
                {"name": "local", "address": "127.0.0.1", "port": 8000, "sites": []},
                {"name": "s3", "captured": "minio.shop.svc.cluster.local", "port": 9000, "sites": [], "cache": {}},
            ]});
            json!({"metadata": {}, "data": {"sidecar.v6.yaml": config.to_string()}})
        }
        path if path.ends_with(WEB) => pod("storefront", 1),
        path if path.contains(WEB) && path.ends_with("/metrics") => return metrics(scrapes.fetch_add(1, Ordering::Relaxed)),
        path if path.contains(WEB) && path.ends_with("/mesh") => json!({"seconds": 60, "mode": "Strict", "edges": [
            edge("Outbound", "shop/checkout", "checkout", "Tls"), edge("Outbound", "", "inventory", "Refused"),
        ]}),
        path if path.ends_with("/mesh") => json!({"seconds": 60, "mode": "Strict", "edges": [edge("Inbound", "shop/storefront", "checkout", "Tls")]}),
        path if path.ends_with("/metrics") => return "# EOF\n".to_owned(),
        _ => list(&[]),
    };
    body.to_string()
}

fn pod(app: &str, host: u8) -> Value {
    let mesh =
        json!({"sidecar.io/injected-policy": "mesh", "sidecar.io/mesh": r#"{"capture":"Transparent"}"#});
    let set = format!("{app}-7d9f8b6c5");
    json!({
        "metadata": {
            "namespace": "shop", "name": format!("{set}-x2k4q"), "annotations": (app != "inventory").then_some(mesh),
            "labels": {"app": app, "pod-template-hash": "7d9f8b6c5"},
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": set, "uid": "u", "controller": true}],
        },
        "spec": {"serviceAccountName": app, "containers": []},
        "status": {"podIPs": [{"ip": format!("10.0.0.{host}")}]},
    })
}

/// Adds eight requests per scrape, which take 0.7 to 1 ms. Two of them fail.
fn metrics(scrapes: u64) -> String {
    let edge = r#"direction="Outbound",peer="shop/checkout",service="shop/checkout",port="80",protocol="Http",transport="Tls""#;
    let requests = 100 + 8 * scrapes;
    let failures = 2 * scrapes;
    format!(
        r#"sidecar_mesh_requests_total{{{edge}}} {requests}
sidecar_mesh_failures_total{{{edge}}} {failures}
sidecar_mesh_outcomes_total{{outcome="ServerError",{edge}}} {failures}
sidecar_mesh_request_duration_seconds_bucket{{le="0.0005",{edge}}} 100
sidecar_mesh_request_duration_seconds_bucket{{le="0.0007",{edge}}} 100
sidecar_mesh_request_duration_seconds_bucket{{le="0.001",{edge}}} {requests}
sidecar_mesh_request_duration_seconds_bucket{{le="0.0016",{edge}}} {requests}
sidecar_http_cache_requests_total{{listener="s3",result="Hit"}} 1
# EOF
"#
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn stat_lists_objects_of_a_type() -> Result<()> {
    let shop = Shop::start().await?;
    for (arguments, field, name) in [
        ("deploy", "workload", "deploy/checkout"),
        ("pods", "pod", "checkout-7d9f8b6c5-x2k4q"),
        ("svc", "service", "checkout"),
        ("svc inventory", "service", "inventory"),
    ] {
        let row = &shop.items(&format!("stat {arguments}"))?[0];
        assert_eq!(
            json!([row[field], row["requests"], row["successRate"]]),
            json!([name, 60, 0.9]),
            "{arguments}"
        );
    }
    assert!(shop.run("stat sts")?.stderr.contains("no pods that belong directly to a StatefulSet"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn window_counts_only_its_own_calls() -> Result<()> {
    let rows = Shop::start().await?.items("stat --window 1s")?;
    let row = &rows[0];
    assert_eq!(
        json!([row["requests"], row["successRate"], row["p50Seconds"]]),
        json!([8, 0.75, 0.0008500000000000001])
    );
    assert_eq!(rows[1]["requests"], 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn stat_groups_requests_by_path() -> Result<()> {
    let shop = Shop::start().await?;
    shop.mock_tap("/bin/sleep 0.1")?;
    let rows = shop.items(&format!("stat {WEB} --by path --window 2s"))?;
    let rows: Vec<_> =
        rows.as_array().into_iter().flatten().map(|row| [&row["path"], &row["successRate"]]).collect();
    assert_eq!(json!(rows), json!([["/items/{id}", 1.0], ["/hipstershop.CheckoutService/PlaceOrder", 0.0]]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn output_fits_terminal_unless_wide() -> Result<()> {
    let shop = Shop::start().await?;
    shop.mock_tap("exit")?;
    for (command, kept, only_wide) in [
        ("edges", "plain (server not meshed)", "SERVICE"),
        ("stat pods", "90.00%", "FAILING METHODS"),
        (&format!("tap {WEB}"), "/PlaceOrder INTERNAL 2.0ms", "backend=checkout-7d9f8b6c5-x2k4q"),
    ] {
        let text = shop.run(command)?.stdout;
        assert!(text.contains(kept) && text.lines().all(|line| line.chars().count() <= 80), "{text}");
        let wide = shop.run(&format!("{command} -o wide"))?.stdout;
        assert!(wide.contains(only_wide) && !text.contains(only_wide), "{text}{wide}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tap_checks_names_in_filter() -> Result<()> {
    let shop = Shop::start().await?;
    shop.mock_tap("exit")?;
    for (filter, expected) in [
        (
            "--to chekout",
            "error: --to chekout: found no such Service or HTTP listener; did you mean checkout?",
        ),
        ("--to checkout:81", "warning: --to checkout:81: the Service's ports are 80"),
        ("--from nobody", "error: --from nobody: found no such ServiceAccount"),
        ("--to shop/checkout:80", "--to=shop/checkout:80"),
        ("--to inbound", "--to=inbound"),
        ("--to local", "--to=local"),
        ("--to svc/minio", "--to=s3"),
    ] {
        let output = shop.run(&format!("tap {WEB} {filter}"))?;
        assert!(output.stderr.contains(expected), "{output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_lists_listeners_and_cache() -> Result<()> {
    let output = Shop::start().await?.run(&format!("explain {WEB}"))?;
    for expected in [
        "local (http) on 127.0.0.1:8000",
        "s3 (http) for minio.shop.svc.cluster.local:9000",
        "1Gi on disk; 1 hit, 0 misses",
        "key-value store (kv) on 127.0.0.1:7070",
    ] {
        assert!(output.stdout.contains(expected), "{output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_rule_in_use_is_an_outage() -> Result<()> {
    let shop = Shop::start().await?;
    let mesh = json!({"mode": "Strict", "default": "Deny", "exclude": ["inventory"]});
    let policy = json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "mesh"}, "spec": {"mesh": mesh}});
    std::fs::write(shop.workstation.path("mesh.json"), policy.to_string())?;
    for (flags, mark) in [("", "BAD "), (" --allow outage", "warn")] {
        let output = shop.run(&format!("check -f mesh.json{flags}"))?;
        let line = format!(
            "{mark}  SidecarPolicy shop/mesh: calls in use would fail: mesh.allow denies the calls from deploy/storefront"
        );
        assert!(output.stdout.contains(&line), "{output:?}");
        assert_eq!(output.stdout.contains("pass --allow outage"), flags.is_empty(), "{output:?}");
    }
    Ok(())
}
