//! The policy and its pods. Each node has a web server and a client. Everything else runs on node1, which is
//! never disconnected.

use anyhow::Result;
use e2e::Namespace;
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::manifests::{backends, container, with_injection_enabled};

use crate::{
    all_parts::{self, Layout, OBJECT_LINES, S3_CURL},
    nodes::BACKEND_ARGS,
    snapshots,
};

pub(crate) const POLICY_NAME: &str = "all";
pub(crate) const NODES: [&str; 3] = ["node1", "node2", "node3"];
/// The client on each of the [`NODES`].
pub(crate) const CLIENTS: [&str; 3] = ["client-node1", "client-node2", "client-node3"];
/// A pod with an identity that no rule admits.
pub(crate) const DENIED: &str = "denied";
/// A pod with the clients' account, but without a sidecar.
pub(crate) const UNMESHED: &str = "unmeshed";
pub(crate) const STORAGE_SERVERS: [&str; 2] = ["minio", "db"];
/// A Valkey that no fault kills, so that its connections last for the whole run.
pub(crate) const IDLE_SERVER: &str = "idle";
/// The container of each client that holds connections to the [`IDLE_SERVER`].
pub(crate) const IDLE_CONTAINER: &str = "pool";
/// A client uses one per second, so each is idle for longer than a certificate lasts.
const IDLE_CONNECTIONS: &str = "400";
/// MinIO rejects further concurrent requests. The clients alone stay well below this.
pub(crate) const MAX_ORIGIN_REQUESTS: usize = 100;
/// Each client deletes all but this many of its keys.
pub(crate) const LIVE_KEYS: usize = 10;
/// Valkey has the default port.
pub(crate) const STORE_REDIS_PORT: u16 = 6380;
/// Restarts Valkey without the kubelet's growing backoff.
const DATABASE_SCRIPT: &str =
    "trap exit TERM; while :; do valkey-server --save '' --protected-mode no & wait; sleep 3; done";

pub(crate) async fn deploy(ns: &Namespace) -> Result<()> {
    let load_image = "e2e/cluster/control load-images \"$(e2e/demo-image/build)\"";
    ns.cluster.shell(load_image).await?.require_success()?;
    let [mut web, minio, db] = all_parts::services();
    web["spec"]["selector"] = json!({"service": "web"});
    let mut idle = db.clone();
    idle["metadata"]["name"] = json!(IDLE_SERVER);
    idle["spec"]["selector"] = json!({"app": IDLE_SERVER});
    ns.apply(&[web, minio, db, idle]).await?;
    snapshots::deploy_bucket(ns).await?;
    ns.apply(&[policy(ns, 0)]).await?;
    ns.apply(&servers()).await?;
    for node in NODES {
        ns.wait_for_rollout(&format!("web-{node}")).await?;
    }
    for pod in STORAGE_SERVERS.into_iter().chain([IDLE_SERVER]) {
        ns.wait_for_pod_ready(pod).await?;
    }

    let mut callers = vec![
        with_injection_enabled(caller(DENIED, "other", "node1", "stranger")),
        caller(UNMESHED, "client", "node1", "stranger"),
    ];
    for (name, node) in CLIENTS.into_iter().zip(NODES) {
        let mut client = caller(name, "client", node, "client");
        let pool = ["idle", "$(IDLE_SERVICE_HOST):6379", "--connections", IDLE_CONNECTIONS];
        client["spec"]["containers"] =
            json!([client["spec"]["containers"][0], container(IDLE_CONTAINER, &pool)]);
        callers.push(with_injection_enabled(client));
    }
    ns.apply(&callers).await?;
    for pod in ns.pods("").await? {
        ns.wait_for_pod_ready(&pod.name_any()).await?;
    }
    Ok(())
}

/// Returns the policy. Consecutive revisions differ in their listeners and rules, but admit the same calls.
pub(crate) fn policy(ns: &Namespace, revision: i64) -> Value {
    let is_edited = revision % 2 == 1;
    let mut rule = json!({"to": ["server"], "from": ["./client"]});
    if is_edited {
        rule["ports"] = json!([6379, 8080, 9000]);
    }
    let mesh = json!({"mode": "Strict", "allow": [rule], "exclude": [snapshots::BUCKET_SERVER]});
    let mut policy = Layout::OnePolicy.policies(Some(mesh)).remove(0);
    policy["spec"]["http"][0]["hedging"] = json!({});
    policy["spec"]["kv"]["snapshotBucket"] = snapshots::settings(ns);
    policy["spec"]["kv"]["redis"] = json!({"port": STORE_REDIS_PORT});
    // The cache fills during the warm-up, and then has to evict.
    policy["spec"]["http"][1]["cache"] = json!({"local": {"capacity": "128Mi"}});
    if is_edited {
        policy["spec"]["http"][0]["balance"] = json!("LeastRequest");
        policy["spec"]["http"][1]["balance"] = json!("Random");
        policy["spec"]["tcp"][0]["balance"] = json!("Random");
    }
    policy
}

/// Returns a version of the policy that applies only to the pods that pin it, and shares the store.
pub(crate) fn pinned_policy(ns: &Namespace, name: &str, revision: i64) -> Value {
    let mut policy = policy(ns, revision);
    policy["metadata"]["name"] = json!(name);
    policy["spec"]["podSelector"] = json!({"matchLabels": {"sidecar-policy": "pinned-only"}});
    policy["spec"]["kv"]["name"] = json!(POLICY_NAME);
    policy
}

/// Returns the servers and all ServiceAccounts.
fn servers() -> Vec<Value> {
    let mut objects = Vec::new();
    for mut object in all_parts::pods() {
        if STORAGE_SERVERS.iter().any(|name| object["metadata"]["name"] == *name) {
            place(&mut object, "server", "node1");
            if object["metadata"]["name"] == "db" {
                let mut idle = object.clone();
                idle["metadata"]["name"] = json!(IDLE_SERVER);
                idle["metadata"]["labels"]["app"] = json!(IDLE_SERVER);
                objects.push(idle);
                object["spec"]["containers"][0]["args"] = json!(["sh", "-c", DATABASE_SCRIPT]);
            } else {
                object["spec"]["containers"][0]["env"] =
                    json!([{"name": "MINIO_API_REQUESTS_MAX", "value": MAX_ORIGIN_REQUESTS.to_string()}]);
            }
            objects.push(object);
        } else if object["kind"] == "ServiceAccount" {
            objects.push(object);
        }
    }
    for node in NODES {
        let arguments = [BACKEND_ARGS, &["--stall-one-in", "50"]].concat();
        let mut web = backends(&format!("web-{node}"), 1, &arguments).swap_remove(0);
        let template = &mut web["spec"]["template"];
        template["metadata"]["labels"]["service"] = json!("web");
        template["spec"]["containers"][0]["readinessProbe"]["timeoutSeconds"] = json!(10);
        place(template, "server", node);
        objects.push(with_injection_enabled(web));
    }
    objects
}

fn caller(name: &str, account: &str, node: &str, role: &str) -> Value {
    let variables = format!(
        "ROLE={role} S3_CURL='{S3_CURL}' OBJECT_LINES={OBJECT_LINES} LIVE_KEYS={LIVE_KEYS} \
         STORE_REDIS_PORT={STORE_REDIS_PORT} CLIENTS='{}'",
        CLIENTS.join(" ")
    );
    let mut pod = all_parts::shell_pod(name, &format!("{variables}\n{}", include_str!("caller.sh")));
    place(&mut pod, account, node);
    pod
}

pub(crate) fn place(pod: &mut Value, account: &str, node: &str) {
    pod["spec"]["serviceAccountName"] = json!(account);
    pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
}
