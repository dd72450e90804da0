//! The shop's manifests: curl in `web` calls BusyBox's httpd in `cart`, and MinIO.
//!
//! A client runs /tmp/script twice a second, and a server runs it for each request. A step can therefore change
//! what a pod does without a restart.

use e2e::mesh::{probe, with_account};
use serde_json::{Value, json};
use testkit::manifests::{self, BACKEND_PORT, deployment, pod_spec, shell_container, with_injection_enabled};

pub(super) const POLICY: &str = "shop";
/// The Deployment whose calls are compared with the views.
pub(super) const CLIENT: &str = "web";

// Scripts for a client. Only the requests of `call` are logged.
pub(super) const IDLE: &str = ":";
pub(super) const CALL_CART: &str = "call http://cart/cgi-bin/items";
pub(super) const WRITE_KEY: &str =
    "seq 300 | call -X PUT --data-binary @- http://127.0.0.1:7070/map?k=$number";
/// The options of curl that sign a request, up to the secret.
pub(super) const SIGN_WITH: &str = "--aws-sigv4 aws:amz:us-east-1:s3 --user test";
pub(super) const S3_SECRET: &str = "test-password";

/// The script of a healthy server.
pub(super) const RESPOND: &str = "respond '200 OK'";

pub(super) const START_SERVER: &str =
    "httpd -f -p 8080 -h /tmp/www >/dev/null 2>&1 & echo $! >/tmp/httpd.pid";
pub(super) const STOP_SERVER: &str = "kill $(cat /tmp/httpd.pid)";

const WRITE_SITE: &str = r#"mkdir -p /tmp/www/cgi-bin
echo ok >/tmp/www/ready
cat >/tmp/www/cgi-bin/items <<'END'
#!/bin/sh
respond() { printf 'Status: %s\r\nConnection: close\r\nContent-Length: 3\r\n\r\nok\n' "$1"; }
. /tmp/script
END
chmod +x /tmp/www/cgi-bin/items"#;

/// Each call runs in the background, so that slow ones do not lower the rate.
const RUN_CLIENT: &str = r#"call() { curl -s -o /dev/null -m 20 -w '%{exitcode} %{http_code} %{time_total}\n' "$@"; }
while sleep 0.5; do
  number=$((number + 1))
  . /tmp/script &
done &"#;

/// Streams to a request with the query `stream`, and leaves any other one waiting for an event.
const SERVE_EVENTS: &str = r#"[ "$QUERY_STRING" = stream ] || exec sleep 60
printf 'Status: 200 OK\r\nConnection: close\r\nContent-Type: text/event-stream\r\n\r\n'
while echo 'data: tick'; do sleep 1; done"#;

/// Returns a policy with a redirected, Permissive mesh. `fields` add to its spec, or replace `mesh`.
pub(super) fn policy(fields: Value) -> Value {
    let mut policy = manifests::policy(POLICY, &[]);
    policy["spec"]["capture"] = json!("Redirect");
    policy["spec"]["mesh"] = json!({});
    for (name, value) in fields.as_object().into_iter().flatten() {
        policy["spec"][name] = value.clone();
    }
    policy
}

/// Returns a listener that captures a Service.
pub(super) fn listener(name: &str, service: &str, port: u16) -> Value {
    // Other scenarios compete for the CPU.
    json!({"name": name, "service": {"name": service, "port": port}, "health": {"timeout": "10s"}})
}

pub(super) fn cache_listener() -> Value {
    let mut listener = listener("s3", "minio", 9000);
    listener["cache"] = json!({"local": {"capacity": "64Mi"}});
    listener
}

pub(super) fn cart_service() -> Value {
    service("cart", "cart", 80, BACKEND_PORT)
}

pub(super) fn minio_service() -> Value {
    service("minio", "minio", 9000, 9000)
}

pub(super) fn service(name: &str, app: &str, port: u16, target_port: u16) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": app}, "ports": [{"port": port, "targetPort": target_port}]},
    })
}

/// Returns the client, which has not opted in.
pub(super) fn client(script: &str) -> Value {
    shell_deployment(CLIENT, RUN_CLIENT, script)
}

/// Returns a server that has not opted in. It stays ready when httpd dies.
pub(super) fn cart(replicas: u32) -> Value {
    let mut cart = shell_deployment("cart", &format!("{WRITE_SITE}\n{START_SERVER}"), RESPOND);
    cart["spec"]["replicas"] = json!(replicas);
    let pod = &mut cart["spec"]["template"]["spec"];
    pod["terminationGracePeriodSeconds"] = json!(30);
    let container = &mut pod["containers"][0];
    container["ports"] = json!([{"containerPort": BACKEND_PORT}]);
    container["startupProbe"] = probe("httpGet", json!({"path": "/ready", "port": BACKEND_PORT}));
    container["startupProbe"]["failureThreshold"] = json!(60);
    container["lifecycle"] = json!({"preStop": {"exec": {"command": ["sleep", "5"]}}});
    cart
}

/// Returns a server outside the mesh, which does not listen before [`START_SERVER`].
pub(super) fn legacy() -> Value {
    shell_deployment("legacy", WRITE_SITE, RESPOND)
}

/// Returns a MinIO that has `data/ok` and the `no-store` object `data/report` once it is ready. To save a pod, it
/// also serves events.
pub(super) fn minio() -> Value {
    let start = format!(
        "{WRITE_SITE}\n{START_SERVER}\nMINIO_ROOT_USER=test MINIO_ROOT_PASSWORD={S3_SECRET} minio server /tmp/data &"
    );
    // An object is not cached until it is two seconds old.
    let upload = format!(
        "seq 20000 >/tmp/numbers
until curl -sf {SIGN_WITH}:{S3_SECRET} -X PUT http://127.0.0.1:9000/data; do sleep 1; done
{}
{} -H 'Cache-Control: no-store'
sleep 3",
        upload_command("ok"),
        upload_command("report"),
    );
    let mut minio = shell_deployment("minio", &start, SERVE_EVENTS);
    minio["spec"]["template"]["spec"]["containers"][0]["lifecycle"] =
        json!({"postStart": {"exec": {"command": ["sh", "-ec", upload]}}});
    with_injection_enabled(minio)
}

/// Returns a command that writes an object in MinIO's pod.
pub(super) fn upload_command(key: &str) -> String {
    format!("curl -sf --retry 10 {SIGN_WITH}:{S3_SECRET} -T /tmp/numbers http://127.0.0.1:9000/data/{key}")
}

/// Returns a client's script that reads an object.
pub(super) fn read_object(key: &str, secret: &str) -> String {
    format!("call {SIGN_WITH}:{secret} http://minio:9000/data/{key}")
}

/// Returns a Deployment, preceded by a ServiceAccount of the same name.
pub(super) fn with_own_account(deployment: &Value) -> [Value; 2] {
    with_account(deployment["metadata"]["name"].as_str().unwrap_or_default(), deployment.clone())
}

fn shell_deployment(name: &str, start: &str, script: &str) -> Value {
    let command = format!("echo \"$SCRIPT\" >/tmp/script\n{start}\ntrap exit TERM\nsleep 86400 &\nwait");
    let mut container = shell_container("app", &command);
    container["image"] = json!("localhost/sidecar-demo:1");
    container["env"] = json!([{"name": "SCRIPT", "value": script}]);
    container["securityContext"]["readOnlyRootFilesystem"] = json!(false);
    deployment(name, 1, pod_spec(&[container]))
}
