//! The policies, and the servers and clients that all of them select.

use e2e::mesh::with_account;
use serde_json::{Value, json};
use testkit::manifests::{BACKEND_PORT, pod, with_injection_enabled};

/// Sends a signed request.
pub(super) const S3_CURL: &str = "curl -s --aws-sigv4 aws:amz:us-east-1:s3 --user test:test-password";
/// The object `data/numbers` holds the numbers up to this one.
pub(super) const OBJECT_LINES: u32 = 20_000;
/// The two web servers over both HTTP and UDP, MinIO and Valkey.
pub(super) const BACKEND_COUNT: usize = 6;

#[derive(Clone, Copy)]
pub(super) enum Layout {
    OnePolicy,
    PolicyPerPart,
}

impl Layout {
    pub(super) fn policies(self, mesh: Option<Value>) -> Vec<Value> {
        let listener = |name: &str, port: u16, mut fields: Value| {
            fields["name"] = json!(name);
            fields["service"] = json!({"name": name, "port": port});
            // Other scenarios compete for the CPU.
            fields["health"]["timeout"] = json!("10s");
            fields
        };
        let web = listener("web", 80, json!({"balance": "RoundRobin", "health": {"path": "/healthz"}}));
        let minio = listener("minio", 9000, json!({"cache": {}}));
        let db = listener("db", 6379, json!({"health": {"redis": {"role": "Master"}}}));
        // This listener is never called. Its check uses a TCP port, which Strict mode closes.
        let mut datagrams = listener("web", 8125, json!({"health": {"port": BACKEND_PORT}}));
        datagrams["name"] = json!("datagrams");
        let mut specs = match self {
            Self::OnePolicy => {
                vec![("all", json!({"http": [web, minio], "tcp": [db], "udp": [datagrams], "kv": {}}))]
            }
            Self::PolicyPerPart => vec![
                ("web", json!({"http": [web]})),
                ("cache", json!({"combine": true, "http": [minio]})),
                ("proxy", json!({"combine": true, "tcp": [db], "udp": [datagrams]})),
                ("store", json!({"combine": true, "kv": {}})),
            ],
        };
        specs[0].1["capture"] = json!("Redirect");
        specs[0].1["injection"] = json!({"resources": {"requests": {"cpu": "10m"}}});
        match (self, mesh) {
            (_, None) => {}
            (Self::OnePolicy, Some(mesh)) => specs[0].1["mesh"] = mesh,
            // As the oldest policy, the mesh combines without being told to.
            (Self::PolicyPerPart, Some(mesh)) => {
                specs.insert(0, ("mesh", json!({"capture": "Redirect", "mesh": mesh})))
            }
        }
        let policy = |(name, spec): (&str, Value)| json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": name}, "spec": spec});
        specs.into_iter().map(policy).collect()
    }
}

pub(super) fn services() -> [Value; 3] {
    let web = json!([
        {"name": "http", "port": 80, "targetPort": BACKEND_PORT},
        {"name": "datagrams", "port": 8125, "protocol": "UDP"},
    ]);
    [("web", web), ("minio", json!([{"port": 9000}])), ("db", json!([{"port": 6379}]))].map(
        |(name, ports)| {
            json!({
                "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
                "spec": {"selector": {"app": name}, "ports": ports},
            })
        },
    )
}

/// Returns the servers, which run as the account `server`, and the pods `client` and `other`.
pub(super) fn pods() -> Vec<Value> {
    let web = |name| {
        let mut web = pod(name, &["serve"]);
        web["metadata"]["labels"]["app"] = json!("web");
        ready_after(web, &format!("until nc 127.0.0.1 {BACKEND_PORT} </dev/null; do sleep 1; done"))
    };
    let db = shell_pod("db", "exec valkey-server --save '' --protected-mode no");
    let idle = "trap exit TERM; sleep 3600 & wait";
    let pods = [
        ("server", minio()),
        ("server", ready_after(db, "until valkey-cli ping; do sleep 1; done")),
        ("server", web("web-0")),
        ("server", web("web-1")),
        ("client", shell_pod("client", idle)),
        ("other", shell_pod("other", idle)),
    ];
    pods.into_iter().flat_map(|(account, pod)| with_account(account, with_injection_enabled(pod))).collect()
}

/// Returns a MinIO that has `data/numbers` once it is ready.
pub(super) fn minio() -> Value {
    let minio = shell_pod(
        "minio",
        "MINIO_ROOT_USER=test MINIO_ROOT_PASSWORD=test-password exec minio server /tmp/data",
    );
    // An object is not cached until it is two seconds old.
    let upload = format!(
        "seq {OBJECT_LINES} >/tmp/numbers
until {S3_CURL} -f -X PUT http://127.0.0.1:9000/data; do sleep 1; done
{S3_CURL} -f --retry 10 -T /tmp/numbers http://127.0.0.1:9000/data/numbers
sleep 3"
    );
    ready_after(minio, &upload)
}

pub(super) fn shell_pod(name: &str, script: &str) -> Value {
    let mut pod = pod(name, &["sh", "-c", script]);
    let container = &mut pod["spec"]["containers"][0];
    container["image"] = json!("localhost/sidecar-demo:1");
    container["securityContext"]["readOnlyRootFilesystem"] = json!(false);
    pod
}

fn ready_after(mut pod: Value, script: &str) -> Value {
    pod["spec"]["containers"][0]["lifecycle"] =
        json!({"postStart": {"exec": {"command": ["sh", "-ec", script]}}});
    pod
}
