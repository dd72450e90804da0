//! Dual-stack pods as network namespaces on a bridge, with the real kernel rules and sidecars. For tests that
//! run as root under [`reexec_in_netns`](crate::reexec_in_netns), whose own namespace stands for the node.

use std::{
    fs::{self, File},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::AsFd,
    panic, thread,
};

use crds::names::ADMIN_PORT;
use rustix::thread::move_into_link_name_space;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    Sidecar,
    mesh::TestMesh,
    program::sidecar_path,
    run,
    sidecar_process::{free_address, write_atomically},
};

/// The group that the rules recognize as the sidecar's.
pub const SIDECAR_GROUP: u32 = 15470;

/// The node's bridge, at 10.0.0.1 and fd00::1. It is the default route of every pod, and forwards packets.
pub struct PodNetwork {
    pub mesh: TestMesh,
}

/// A network namespace with the interface `eth0`.
pub struct TestPod {
    pub ipv4: IpAddr,
    pub ipv6: IpAddr,
    namespace_path: String,
}

impl PodNetwork {
    pub fn create() -> Self {
        shell(
            "echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad
             echo 1 > /proc/sys/net/ipv4/ip_forward; echo 1 > /proc/sys/net/ipv6/conf/all/forwarding
             ip link add pods address 02:00:00:00:00:01 type bridge mcast_snooping 0
             ip address add 10.0.0.1/24 dev pods; ip address add fd00::1/64 dev pods nodad
             ip link set pods up",
        );
        Self { mesh: TestMesh::new() }
    }

    /// Adds a pod without rules or a sidecar, whose addresses end in `host` (2 to 254).
    pub fn add_pod(&self, host: u8) -> TestPod {
        let ipv4 = Ipv4Addr::new(10, 0, 0, host).into();
        let ipv6 = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, host.into()).into();
        let name = format!("pod{host}");
        shell(&format!(
            "ip netns add {name}; ip link add {name} type veth peer name eth0 netns {name}
             ip link set {name} master pods up"
        ));
        let pod = TestPod { ipv4, ipv6, namespace_path: format!("/run/netns/{name}") };
        pod.shell(&format!(
            "echo 0 > /proc/sys/net/ipv6/conf/eth0/accept_dad; echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter
             ip address add {ipv4}/24 dev eth0; ip address add {ipv6}/64 dev eth0 nodad
             ip link set lo up; ip link set eth0 up
             ip route add default via 10.0.0.1; ip route add default via fd00::1"
        ));
        pod
    }

    /// Adds a pod with the default rules and a ready sidecar that runs as `account` (`NAMESPACE/NAME`).
    pub fn add_meshed_pod(
        &self,
        host: u8,
        account: &str,
        config: &Value,
        env_vars: &[(&str, &str)],
    ) -> (TestPod, Sidecar) {
        let pod = self.add_pod(host);
        pod.install_rules(&[]);
        let sidecar = self.spawn_sidecar(&pod, Some(account), config, env_vars);
        sidecar.wait_ready();
        (pod, sidecar)
    }

    /// Starts a Transparent sidecar without capabilities, and does not wait until it is ready. `env_vars` take
    /// precedence over the defaults. The node can reach its admin port.
    pub fn spawn_sidecar(
        &self,
        pod: &TestPod,
        account: Option<&str>,
        config: &Value,
        env_vars: &[(&str, &str)],
    ) -> Sidecar {
        let directory = tempfile::tempdir().unwrap();
        if let Some(account) = account {
            self.mesh.write_identity(&directory.path().join("identity"), account);
        }
        write_atomically(&directory.path().join("sidecar.yaml"), &config.to_string());
        Self::spawn_in(directory, pod, env_vars)
    }

    /// Kills a sidecar, and starts another with its state directory and the default environment.
    pub fn restart_sidecar(&self, pod: &TestPod, mut sidecar: Sidecar) -> Sidecar {
        sidecar.signal("KILL");
        sidecar.wait();
        let directory = tempfile::tempdir().unwrap();
        fs::rename(sidecar.config_path().parent().unwrap(), directory.path()).unwrap();
        Self::spawn_in(directory, pod, &[])
    }

    fn spawn_in(directory: TempDir, pod: &TestPod, env_vars: &[(&str, &str)]) -> Sidecar {
        let file = directory.path().join("sidecar.yaml");
        let state = directory.path().to_str().unwrap().to_owned();
        // Changing the group clears the parent-death signal, so it is set again.
        let wrapper = format!(
            "nsenter --net={} setpriv --regid={SIDECAR_GROUP} --clear-groups --bounding-set=-all \
             --inh-caps=-all setpriv --pdeathsig=KILL",
            pod.namespace_path
        );
        let defaults = [("POD_IP", &*pod.ipv4.to_string()), (crds::mesh::MESH_ENV_VAR, "Transparent")];
        Sidecar::spawn_with_wrapper(
            &wrapper.split(' ').collect::<Vec<_>>(),
            directory,
            free_address(),
            (pod.ipv4, ADMIN_PORT).into(),
            &["run", "--config", file.to_str().unwrap(), "--state-dir", &state],
            &[&defaults, env_vars].concat(),
        )
    }
}

impl TestPod {
    pub fn ips(&self) -> [IpAddr; 2] {
        [self.ipv4, self.ipv6]
    }

    /// Installs the rules of a Transparent pod. `arguments` are added to those of `sidecar redirect`.
    pub fn install_rules(&self, arguments: &[&str]) {
        let common = ["redirect", "--except-group", &SIDECAR_GROUP.to_string(), "--all-tcp", "--inbound"];
        self.enter(|| run(sidecar_path(), &[&common, arguments].concat())).unwrap();
    }

    /// Runs `action` as the pod's application. The sockets and threads that it creates stay in the pod.
    pub fn enter<T: Send>(&self, action: impl FnOnce() -> T + Send) -> T {
        let enter_and_act = || {
            move_into_link_name_space(File::open(&self.namespace_path).unwrap().as_fd(), None).unwrap();
            action()
        };
        thread::scope(|scope| scope.spawn(enter_and_act).join())
            .unwrap_or_else(|payload| panic::resume_unwind(payload))
    }

    /// Runs [`shell`] in the pod.
    pub fn shell(&self, script: &str) -> String {
        self.enter(|| shell(script))
    }
}

/// Runs a script that must succeed, and returns its output.
pub fn shell(script: &str) -> String {
    run("sh", &["-ec", script]).unwrap()
}
