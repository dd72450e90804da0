//! Tests, from the running sidecar, whether the node lets the redirect rules work as intended.

use std::{
    env,
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, OnceLock},
    time::Duration,
};

use crds::{
    captured::CapturedPort,
    diagnosis::{Code, Severity, SidecarProblem},
    mesh::MeshCapture,
};

use super::features::KernelFeature;

/// The connections to the markers stay in the pod, so the kernel answers them at once.
const MARKER_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of one test at startup, which has no problems until it has finished.
#[derive(Default)]
pub(crate) struct PlatformCheck(Arc<OnceLock<Vec<SidecarProblem>>>);

impl PlatformCheck {
    /// Starts the test in the background, if the pod has redirect rules.
    pub(crate) fn start(mesh: Option<MeshCapture>) -> Self {
        let check = Self::default();
        let has_listeners = sidecar_net::captured::pod_ports().iter().any(CapturedPort::is_redirected);
        if has_listeners || mesh.is_some_and(MeshCapture::redirects) {
            let result = Arc::clone(&check.0);
            tokio::task::spawn_blocking(move || {
                for problem in result.get_or_init(|| find_problems(has_listeners)) {
                    tracing::warn!(subject = %problem.subject, "{problem}");
                }
            });
        }
        check
    }

    pub(crate) fn problems(&self) -> Vec<SidecarProblem> {
        self.0.get().cloned().unwrap_or_default()
    }
}

fn find_problems(has_listeners: bool) -> Vec<SidecarProblem> {
    let is_bypassed = api_server_address().is_some_and(sidecar_mesh::is_replaced_in_connect);
    let bypass = is_bypassed.then(|| describe_bypass(has_listeners));
    bypass.into_iter().chain(find_missing_features().into_iter().map(KernelFeature::problem)).collect()
}

/// Returns the one cluster IP that every pod knows, and that always has endpoints.
fn api_server_address() -> Option<SocketAddr> {
    let ip = env::var("KUBERNETES_SERVICE_HOST").ok()?.parse().ok()?;
    Some(SocketAddr::new(ip, env::var("KUBERNETES_SERVICE_PORT").ok()?.parse().ok()?))
}

fn describe_bypass(has_listeners: bool) -> SidecarProblem {
    let (severity, effect) = if has_listeners {
        (Severity::Error, "bypass their listeners, with any cache, retries, failover and TLS")
    } else {
        (Severity::Warning, "bypass the mesh's routes, retries and load balancing, but are still encrypted")
    };
    let message = format!("the node replaces cluster IPs inside connect(), so calls to Services {effect}");
    let fix = "set socketLB.hostNamespaceOnly=true in Cilium or bpfConnectTimeLoadBalancing: Disabled in Calico, and \
               restart the pod; if your provider manages them, set capture: HostsFile in the policy";
    SidecarProblem { severity, ..SidecarProblem::new(Code::ClusterIpsBypassed, "redirection", message, fix) }
}

/// Returns the features that the rules in this network namespace do without.
pub(super) fn find_missing_features() -> Vec<KernelFeature> {
    let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)) else { return Vec::new() };
    let Ok(local) = listener.local_addr() else { return Vec::new() };
    let is_marked = |feature: &KernelFeature| {
        TcpStream::connect_timeout(&(feature.marker_address(), local.port()).into(), MARKER_TIMEOUT).is_ok()
    };
    KernelFeature::ALL.into_iter().filter(is_marked).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bypass_is_error_only_if_listeners_are_lost() {
        assert_eq!(describe_bypass(true).severity, Severity::Error);
        assert_eq!(describe_bypass(false).severity, Severity::Warning);
    }
}
