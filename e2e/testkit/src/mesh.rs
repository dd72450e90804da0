//! A mesh of sidecar processes on loopback. Each pod has its own loopback address and identity.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use crds::{
    captured::{CapturedPort, INTERCEPTED_PORTS_ENV_VAR},
    mesh::{Edge, MESH_PATH, MeshCapture, MeshReport},
    names::{IDENTITY_BUNDLE, spiffe_id},
};
use rcgen::SanType;
use serde_json::{Value, json};

use crate::{
    Sidecar,
    ca::TestCa,
    free_port, get,
    sidecar_process::{free_address, write_atomically},
};

/// The namespace of every Service.
const NAMESPACE: &str = "shop";

/// The CA and the tunnel port that the pods of one test share.
pub struct TestMesh {
    pub authority: TestCa,
    pub tunnel_port: u16,
    /// Extra arguments for each sidecar.
    pub arguments: Vec<&'static str>,
    /// A command line that executes the sidecar appended to it.
    pub wrapper: Vec<String>,
}

/// A Service with one port.
pub struct TestService {
    /// The address to which a client pod's hosts file would map the Service.
    pub address: SocketAddr,
    /// The Service's entry in the directory.
    pub entry: Value,
}

impl TestService {
    pub fn new(name: &str, backends: &[SocketAddr]) -> Self {
        let port = free_port();
        let ports = json!([{"port": port, "backends": [{"addresses": backends}]}]);
        let address = (CapturedPort::loopback_address(0), port).into();
        Self { address, entry: json!({"namespace": NAMESPACE, "name": name, "ports": ports}) }
    }

    fn captured_entry(&self) -> String {
        format!("{}={}.{NAMESPACE}.svc.cluster.local", self.address, self.entry["name"].as_str().unwrap())
    }
}

impl TestMesh {
    pub fn new() -> Self {
        Self {
            authority: TestCa::new(),
            tunnel_port: free_port(),
            arguments: Vec::new(),
            wrapper: Vec::new(),
        }
    }

    /// Starts the ready sidecar of a pod that runs as `account` (`NAMESPACE/NAME`) and accepts tunnels at `ip`.
    pub fn start_pod(&self, account: &str, ip: IpAddr, config: &Value, env_vars: &[(&str, &str)]) -> Sidecar {
        let sidecar = self.spawn_pod(Some(account), MeshCapture::HostsFile, ip, config, env_vars);
        sidecar.wait_ready();
        sidecar
    }

    /// Starts a sidecar without waiting for it. Its state directory is the one that holds its configuration.
    pub fn spawn_pod(
        &self,
        account: Option<&str>,
        capture: MeshCapture,
        ip: IpAddr,
        config: &Value,
        env_vars: &[(&str, &str)],
    ) -> Sidecar {
        let directory = tempfile::tempdir().unwrap();
        if let Some(account) = account {
            self.write_identity(&directory.path().join("identity"), account);
        }
        let file = directory.path().join("sidecar.yaml");
        write_atomically(&file, &config.to_string());
        let state = directory.path().to_str().unwrap().to_owned();
        let tunnel = SocketAddr::new(ip, self.tunnel_port).to_string();
        let files = ["run", "--config", file.to_str().unwrap(), "--state-dir", &state];
        let arguments =
            [&files[..], &["--mesh", capture.name(), "--mesh-address", &tunnel], &self.arguments].concat();
        let wrapper: Vec<&str> = self.wrapper.iter().map(String::as_str).collect();
        Sidecar::spawn_with_wrapper(&wrapper, directory, free_address(), free_address(), &arguments, env_vars)
    }

    /// Starts a pod that runs as `shop/web` and captures `services`. `access` has its mode.
    pub fn start_client(&self, access: &Value, services: &[&TestService]) -> Sidecar {
        let captured: Vec<String> = services.iter().map(|service| service.captured_entry()).collect();
        let env_vars = [(INTERCEPTED_PORTS_ENV_VAR, &*captured.join(","))];
        self.start_pod("shop/web", [127, 0, 0, 254].into(), &mesh_config(access, services), &env_vars)
    }

    /// Puts a Strict sidecar in front of `server`, and starts a Strict client for it. Returns the address that
    /// the client's application connects to, and both sidecars.
    pub fn start_pair(server: SocketAddr) -> (SocketAddr, [Sidecar; 2]) {
        let mesh = Self::new();
        let strict = json!({"mode": "Strict"});
        let service = TestService::new("server", &[server]);
        let server = mesh.start_pod("shop/server", server.ip(), &mesh_config(&strict, &[]), &[]);
        (service.address, [mesh.start_client(&strict, &[&service]), server])
    }

    /// Writes the certificate, key and CA bundle of `account` (`NAMESPACE/NAME`) into `directory`.
    pub fn write_identity(&self, directory: &Path, account: &str) {
        let (namespace, name) = account.split_once('/').unwrap();
        let uri = SanType::URI(spiffe_id("cluster.local", namespace, name).try_into().unwrap());
        let pair = self.authority.issue_with(&[], |params| params.subject_alt_names.push(uri));
        fs::create_dir_all(directory).unwrap();
        for (name, text) in
            [("tls.key", &pair.key), ("tls.crt", &pair.certificate), (IDENTITY_BUNDLE, &self.authority.pem)]
        {
            write_atomically(&directory.join(name), text);
        }
    }
}

impl Default for TestMesh {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns a configuration with the fields of `access` (`mode`, `allow`, `open`) and a directory of `services`.
pub fn mesh_config(access: &Value, services: &[&TestService]) -> Value {
    let mut mesh = access.clone();
    mesh["services"] = services.iter().map(|service| service.entry.clone()).collect();
    json!({"drainTimeout": "1s", "mesh": mesh})
}

/// Returns the edges that a sidecar reports for `shop/SERVICE`.
pub fn service_edges(sidecar: &Sidecar, service: &str) -> Vec<Edge> {
    let (_, body) = get(sidecar.admin_address, MESH_PATH).unwrap();
    let report: MeshReport = serde_json::from_str(&body).unwrap();
    report.edges.into_iter().filter(|edge| edge.key.service == format!("{NAMESPACE}/{service}")).collect()
}
