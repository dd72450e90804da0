//! `sidecar run`: builds the runtime options from the arguments and the pod's environment.

use std::{env, fs, net::SocketAddr, num::NonZeroUsize, path::PathBuf};

use anyhow::Context;
use clap::Args;
use crds::{
    mesh::{
        ACCOUNT_ENV_VAR, MESH_ENV_VAR, MeshCapture, POD_UID_ENV_VAR, PORT_NAMES_ENV_VAR,
        SERVED_PORTS_ENV_VAR, STRICT_GENERATION_ENV_VAR, ServedPort,
    },
    names::{MESH_TUNNEL_PORT, volumes::S3_CERTIFICATE_VARIABLE},
};
use sidecar_core::{discovery::Locality, flags::parse_thread_count};
use sidecar_mesh::MeshOptions;
use sidecar_net::wildcard_address;
use tokio_util::sync::CancellationToken;

use super::{LogArgs, default_admin_address};
use crate::runtime::{self, ConfigInput, ObjectName, ShutdownMode};

#[derive(Debug, Args)]
pub(super) struct RunArgs {
    /// A file, or a directory with sidecar.vN.yaml files, such as a mounted ConfigMap
    #[arg(long, value_name = "PATH")]
    config: PathBuf,

    /// ConfigMap in the pod's namespace to also watch through the Kubernetes API
    #[arg(long, value_name = "NAME")]
    config_map: Option<String>,

    /// Namespace of the ConfigMap [default: the namespace of the pod's ServiceAccount]
    #[arg(long, value_name = "NAME", env = "POD_NAMESPACE", hide_env_values = true)]
    namespace: Option<String>,

    /// Exit with an error if the initial configuration is missing or invalid, or one of its listeners cannot
    /// be opened. By default, wait for a valid one. Later configuration errors never stop the sidecar
    #[arg(long, conflicts_with = "config_map")]
    require_config: bool,

    /// Directory in which to persist the last valid configuration and backends across restarts
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,

    /// Also accept HTTPS for 127.0.0.1 on the listener named s3, and write its certificate to this directory
    #[arg(long, value_name = "DIR", env = S3_CERTIFICATE_VARIABLE, hide_env_values = true, requires = "state_dir")]
    s3_cert_dir: Option<PathBuf>,

    /// Number of worker threads
    #[arg(long, value_name = "N", default_value = "2", value_parser = parse_thread_count)]
    threads: NonZeroUsize,

    /// Address for /live, /ready and /metrics [default: all addresses, port 15470]
    #[arg(long, value_name = "ADDRESS")]
    admin_address: Option<SocketAddr>,

    /// Serve /metrics and the status page only to processes in the same pod or machine; use a TLS listener to
    /// allow other clients
    #[arg(long, env = "SIDECAR_LOCAL_METRICS", hide_env_values = true)]
    local_metrics: bool,

    /// Zone of this machine, used to prefer backends and cache group members in the same zone
    #[arg(long, value_name = "NAME", env = "SIDECAR_ZONE", hide_env_values = true)]
    zone: Option<String>,

    /// Kubernetes node name, used for Services with node-local traffic
    #[arg(long, value_name = "NAME", env = "NODE_NAME", hide_env_values = true)]
    node: Option<String>,

    /// Join a mesh: accept tunnels, and use the `mesh` section of the configuration. The value tells how the
    /// application's traffic arrives: HostsFile, or Transparent for the rules of `sidecar redirect --inbound`
    #[arg(long, value_name = "CAPTURE", env = MESH_ENV_VAR, hide_env_values = true)]
    mesh: Option<MeshCapture>,

    /// Address for the mesh's tunnels. All sidecars must use the same port [default: all addresses, port 15472]
    #[arg(long, value_name = "ADDRESS", requires = "mesh")]
    mesh_address: Option<SocketAddr>,

    /// How the pod runs this container, which determines when to stop accepting connections after SIGTERM
    #[arg(long, value_enum, default_value = "native")]
    mode: ShutdownMode,

    /// With --mode container: watch this pod and exit once its other containers have terminated permanently
    #[arg(long, value_name = "POD", env = "SIDECAR_END_WITH_POD", hide_env_values = true)]
    end_with_pod: Option<String>,

    #[command(flatten)]
    log: LogArgs,
}

pub(super) const EXAMPLES: &str = "Examples:
  sidecar run --config sidecar.yaml
  sidecar run --config sidecar.yaml --threads 4 --admin-address 127.0.0.1:15470
  sidecar run --config /etc/sidecar --config-map sidecar-data \\
    --state-dir /var/run/sidecar

A minimal configuration:
  http:
  - name: web
    port: 8080
    sites:
    - name: main
      backends:
      - addresses: [\"10.0.0.{1...3}:80\"]";

fn parse_port_names(text: &str) -> Vec<(String, u16)> {
    let entries = text.split(',').filter_map(|entry| entry.split_once('='));
    entries.filter_map(|(name, port)| Some((name.to_owned(), port.parse().ok()?))).collect()
}

impl RunArgs {
    pub(super) fn execute(self) -> anyhow::Result<()> {
        self.log.init();
        let in_own_namespace =
            |name| resolve_namespace(self.namespace.clone()).map(|namespace| ObjectName { namespace, name });
        let own_pod = self.end_with_pod.filter(|name| !name.is_empty()).map(in_own_namespace).transpose()?;
        let config_map = self.config_map.map(in_own_namespace).transpose()?;
        let admin_address = self.admin_address.unwrap_or_else(default_admin_address);
        let mesh = self.mesh.map(|capture| MeshOptions {
            capture,
            tunnel_address: self
                .mesh_address
                .unwrap_or_else(|| (wildcard_address(), MESH_TUNNEL_PORT).into()),
            admin_port: admin_address.port(),
            port_names: parse_port_names(&env::var(PORT_NAMES_ENV_VAR).unwrap_or_default()),
            account: self.namespace.zip(env::var(ACCOUNT_ENV_VAR).ok()),
            strict_generation: env::var(STRICT_GENERATION_ENV_VAR).ok().and_then(|text| text.parse().ok()),
            pod_uid: env::var(POD_UID_ENV_VAR).ok(),
            served_ports: ServedPort::parse_list(&env::var(SERVED_PORTS_ENV_VAR).unwrap_or_default()),
        });
        runtime::run(runtime::RuntimeOptions {
            config: ConfigInput::Watched { path: self.config, config_map, required: self.require_config },
            state_dir: self.state_dir,
            s3_cert_dir: self.s3_cert_dir,
            threads: self.threads,
            admin_address,
            local_metrics: self.local_metrics,
            locality: Locality {
                node: self.node.filter(|node| !node.is_empty()),
                zone: self.zone.filter(|zone| !zone.is_empty()),
            },
            mode: self.mode,
            own_pod,
            stop: CancellationToken::new(),
            admin_address_tx: None,
            status_socket: None,
            mesh,
        })?;
        Ok(())
    }
}

fn resolve_namespace(explicit: Option<String>) -> anyhow::Result<String> {
    if let Some(namespace) = explicit.filter(|namespace| !namespace.is_empty()) {
        return Ok(namespace);
    }
    let path = format!("{}/namespace", crds::names::volumes::TOKEN_PATH);
    let namespace = fs::read_to_string(&path).with_context(|| {
        format!("cannot determine the namespace for --config-map ({path} cannot be read); set --namespace or POD_NAMESPACE")
    })?;
    Ok(namespace.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct TestCli {
        #[command(flatten)]
        run: RunArgs,
    }

    fn parse(line: &str) -> Result<RunArgs, clap::Error> {
        TestCli::try_parse_from(line.split_whitespace()).map(|program| program.run)
    }

    #[test]
    fn parses_injected_pod_arguments() {
        let arguments = "run --config /etc/sidecar --config-map sidecar-data --state-dir /var/run/sidecar \
                         --threads 3 --mode container --log-level debug";
        let run = parse(arguments).unwrap();
        assert_eq!(run.threads.get(), 3);
        assert_eq!(run.mode, ShutdownMode::Container);
        assert_eq!(run.config_map.as_deref(), Some("sidecar-data"));
        assert!(parse("run").is_err());
    }

    #[test]
    fn rejects_zero_threads() {
        let error = parse("run --config a --threads 0").unwrap_err();
        assert!(error.to_string().contains("1 or more"), "{error}");
    }
}
