//! Session persistence with real cookie stores, and CORS in a real browser.

use std::{fs, process::Command};

use anyhow::Result;
use serde_json::{Value, json};
use testkit::{
    Sidecar, checked_stdout, free_port, prebuilt_tool_path, program::Backend, python_interpreter, repo_root,
};

fn client(arguments: &[&str]) -> Command {
    let mut command = Command::new("timeout");
    command.arg("300").args(arguments).env("PYTHONDONTWRITEBYTECODE", "1");
    command.current_dir(repo_root().join("e2e/suites/protocols"));
    command
}

fn listener(port: u16, route: &Value) -> Value {
    let addresses = ["a", "b", "c"].map(|name| Backend::start(name).address);
    let site = json!({"name": "main", "backends": [{"addresses": addresses}]});
    json!({"name": format!("port-{port}"), "port": port, "balance": "RoundRobin", "sites": [site], "routes": [route]})
}

#[test]
fn cookie_stores_keep_sessions() -> Result<()> {
    let permanent = json!({"absoluteTimeout": "1h", "cookieConfig": {"lifetimeType": "Permanent"}});
    let cart = json!([{"path": {"value": "/cart/"}}]);
    // The last two listeners have the same cookie, because cookie stores ignore ports.
    let routes = [
        json!({"name": "permanent", "matches": cart, "sessionPersistence": permanent}),
        json!({"name": "shared", "sessionPersistence": {}}),
        json!({"name": "shared", "sessionPersistence": {}}),
    ]
    .map(|route| (free_port(), route));
    let listeners = routes.each_ref().map(|(port, route)| listener(*port, route));
    let _sidecar = Sidecar::with_config(|_| json!({"http": listeners}).to_string());
    let visits = ["localhost", "127.0.0.1"].map(|host| {
        ["cart/a/b", "cart", "cart/c"]
            .map(|path| routes.each_ref().map(|(port, _)| format!("http://{host}:{port}/{path}")))
    });

    let python = python_interpreter()?.to_string_lossy();
    let mut failures = Vec::new();
    for mut client in [
        client(&[&python, "routes.py", "chromium"]),
        client(&[&python, "routes.py", "urllib"]),
        client(&["java", "cookie_client/CookieClient.java"]),
        client(&[&prebuilt_tool_path("cookie-client")?.to_string_lossy()]),
    ] {
        let urls = visits.as_flattened().as_flattened();
        let output = checked_stdout(client.args(urls))?;
        let backends: Vec<_> = output.lines().filter(|line| matches!(*line, "a" | "b" | "c")).collect();
        assert_eq!(backends.len(), urls.len(), "{output}");
        for of_host in backends.chunks(urls.len() / visits.len()) {
            if !of_host.chunks(routes.len()).all(|round| of_host.starts_with(round)) {
                failures.push(format!("{:?}: {of_host:?}", Vec::from_iter(client.get_args().take(4))));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[test]
fn page_of_allowed_origin_sees_rejections() -> Result<()> {
    let page = format!("http://{}", Backend::start("page").address);
    let route = |origin: &str| {
        let cors = json!({"allowOrigins": [origin], "allowMethods": ["PUT"], "allowHeaders": ["*"]});
        let matches = json!([{"method": "PUT", "headers": [{"name": "X-Version", "value": "2"}]}]);
        json!({"name": "api", "matches": matches, "filters": [{"type": "CORS", "cors": cors}]})
    };
    let key = "k".repeat(20);
    let keys = tempfile::NamedTempFile::new()?;
    fs::write(&keys, format!("ann {key}"))?;
    let mut guarded = listener(free_port(), &route(&page));
    guarded["authentication"] = json!({"apiKeys": {"file": keys.path()}, "public": [{"method": "OPTIONS"}]});
    guarded["maxBodySize"] = json!("1Ki");
    let mut limited = listener(free_port(), &route(&page));
    limited["rateLimits"] = json!([{"name": "all", "requests": 1, "per": "1h"}]);
    let foreign = listener(free_port(), &route("https://other.example"));
    let _sidecar = Sidecar::with_config(|_| json!({"http": [guarded, limited, foreign]}).to_string());

    let put = |listener: &Value, path: &str, key: &str, length: usize| {
        let headers = json!({"X-Version": "2", "X-Api-Key": key});
        let url = format!("http://127.0.0.1:{}{path}", listener["port"]);
        json!([url, {"method": "PUT", "headers": headers, "body": "x".repeat(length)}])
    };
    let calls = json!([
        put(&guarded, "/", &key, 0),
        put(&guarded, "/", "wrong", 0),
        put(&guarded, "/", &key, 2000),
        put(&limited, "/", "", 0),
        put(&limited, "/preflight-over-limit", "", 0),
        put(&foreign, "/", "", 0),
    ]);
    let python = python_interpreter()?.to_string_lossy();
    let statuses = checked_stdout(&mut client(&[&python, "routes.py", "fetch", &page, &calls.to_string()]))?;
    assert_eq!(Vec::from_iter(statuses.lines()), ["200", "401", "413", "429", "429", "blocked"]);
    Ok(())
}
