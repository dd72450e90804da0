//! Database clients with unchanged URLs reach and verify the same servers with a sidecar as without one.

use std::{env, time::Duration};

use anyhow::{Result, ensure};
use crds::names::ADMIN_PORT;
use e2e::{Namespace, with_namespace};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::{Value, json};
use testkit::{
    eventually, injected_sidecar,
    manifests::{backends, pod, policy, shell_container, with_injection_enabled},
};

/// Environment variable that overrides the PostgreSQL and Redis image, for clusters that pull from a
/// registry.
const IMAGE_ENV: &str = "E2E_DATABASES_IMAGE";
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

/// fsync is off because the data is disposable.
const POSTGRES_SCRIPT: &str = "\
initdb -D /data/db --username=postgres --auth=trust --no-locale --encoding=UTF8 --no-sync >/dev/null
cp /tls/tls.crt /tls/tls.key /data
chmod 600 /data/tls.key
echo 'hostssl all all all trust' >/data/db/pg_hba.conf
exec postgres -D /data/db -h 0.0.0.0 -c unix_socket_directories= -c fsync=off -c shared_buffers=16MB \
  -c ssl=on -c ssl_cert_file=/data/tls.crt -c ssl_key_file=/data/tls.key";

const REDIS_SCRIPT: &str = "exec redis-server --save '' --protected-mode no";

/// Returns a script that queries each server as an application would, and then prints `done`.
fn client_script(db_namespace: &str, app_namespace: &str) -> String {
    let conninfo = format!(
        "host=postgres.{db_namespace} user=postgres dbname=postgres sslmode=verify-full sslrootcert=/tls/ca.crt"
    );
    format!(
        "set -e
psql -XAtqd '{conninfo}' -c 'select ssl from pg_stat_ssl where pid = pg_backend_pid()'
for end in '' .{app_namespace} .{app_namespace}.svc .{app_namespace}.svc.cluster.local; do
  redis-cli -h cache$end ping
  wget -qO- http://web$end/
  echo
done
echo done
exec sleep 3600"
    )
}

/// A pod that runs `script` in the database image, with the data and TLS volumes mounted.
fn database_pod(name: &str, script: &str, port: Option<u16>) -> Value {
    let mut container = shell_container("app", &format!("set -e\n{script}"));
    container["image"] = json!(env::var(IMAGE_ENV).as_deref().unwrap_or("databases:test"));
    let mounts =
        [("data", "/data"), ("tls", "/tls")].map(|(name, path)| json!({"name": name, "mountPath": path}));
    container["volumeMounts"] = json!(mounts);
    if let Some(port) = port {
        container["readinessProbe"] = json!({"tcpSocket": {"port": port}, "periodSeconds": 1});
    }
    let mut pod = pod(name, &[]);
    pod["spec"]["containers"] = json!([container]);
    pod["spec"]["volumes"] = json!([
        {"name": "data", "emptyDir": {}},
        {"name": "tls", "secret": {"secretName": "tls", "optional": true}},
    ]);
    pod
}

fn service(name: &str, port: u16) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"port": port}]},
    })
}

fn secret(data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "stringData": data})
}

/// Returns two Secrets: the CA for clients, and a server certificate for `name`.
fn tls_secrets(name: String) -> Result<[Value; 2]> {
    let mut ca = CertificateParams::new(Vec::new())?;
    ca.distinguished_name.push(DnType::CommonName, "tests");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let trusted = ca.self_signed(&ca_key)?.pem();
    let certificate = CertificateParams::new([name])?.signed_by(&key, &Issuer::new(ca, ca_key))?.pem();
    let server = json!({"tls.crt": certificate, "tls.key": key.serialize_pem()});
    Ok([secret(&json!({"ca.crt": trusted})), secret(&server)])
}

/// Waits for the pod's client script to finish and returns its output.
async fn script_output(ns: &Namespace, pod: &str) -> Result<String> {
    eventually(CLIENT_TIMEOUT, &format!("the script in pod {pod} finishes"), async || {
        Ok(Some(ns.logs(pod, "app").await?).filter(|log| log.ends_with("done\n")))
    })
    .await
}

#[tokio::test]
async fn databases_reachable_by_original_names() -> Result<()> {
    with_namespace("databases", async |ns| {
        if env::var_os(IMAGE_ENV).is_none() {
            let load = "e2e/cluster/control load-images \"$(e2e/suites/databases/image/build)\"";
            ns.cluster.shell(load).await?.require_success()?;
        }
        ns.with_extra_namespace(&[], async |db_ns| {
            let export_annotation = format!("sidecar.io/export-to={}", ns.name);
            db_ns
                .kubectl(&["annotate", "namespace", &db_ns.name, &export_annotation], "")
                .await?
                .require_success()?;
            let [trusted, server] = tls_secrets(format!("postgres.{}", db_ns.name))?;
            let postgres = database_pod("postgres", POSTGRES_SCRIPT, Some(5432));
            db_ns.apply(&[server, service("postgres", 5432), postgres]).await?;
            ns.apply(&[trusted, service("cache", 6379), database_pod("cache", REDIS_SCRIPT, Some(6379))])
                .await?;
            ns.apply(&backends("web", 1, &[])).await?;
            let web = json!({"name": "web", "service": {"name": "web", "port": 80}});
            let mut policy = policy("data", &[web]);
            policy["spec"]["tcp"] = json!([
                {"name": "postgres", "service": {"name": "postgres", "namespace": db_ns.name, "port": 5432}},
                {"name": "cache", "service": {"name": "cache", "port": 6379}},
            ]);
            ns.apply_policy(&policy).await?;
            db_ns.wait_for_pod_ready("postgres").await?;
            ns.wait_for_pod_ready("cache").await?;
            ns.wait_for_rollout("web").await?;

            let script = client_script(&db_ns.name, &ns.name);
            let application = |name: &str| database_pod(name, &script, None);
            ns.apply(&[application("without"), with_injection_enabled(application("with"))]).await?;
            let without = script_output(ns, "without").await?;
            let with = script_output(ns, "with").await?;
            ensure!(without.starts_with("t\nPONG\n"), "{without}");
            ensure!(with == without, "with a sidecar: {with}\nand without: {without}");

            injected_sidecar(&ns.wait_for_pod_ready("with").await?)?;
            let (_, page) = ns.http_get("with", ADMIN_PORT, "/metrics").await?;
            let served = |metric: &str| -> f64 {
                let lines = page.lines().filter(|line| line.starts_with(metric));
                lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
            };
            for (metric, minimum) in [
                ("sidecar_tcp_backend_connected_total{listener=\"postgres\"", 1.0),
                ("sidecar_tcp_backend_connected_total{listener=\"cache\"", 4.0),
                ("sidecar_http_requests_total{listener=\"web\"", 4.0),
            ] {
                ensure!(served(metric) >= minimum, "{metric} is {}", served(metric));
            }
            Ok(())
        })
        .await
    })
    .await
}
