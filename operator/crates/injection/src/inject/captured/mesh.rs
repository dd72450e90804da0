//! Adds the Services of a mesh to the hosts file of a pod that has no redirect rules.

use crds::{captured::CapturedPort, policy::MeshSpec};

use super::{
    BypassedHostname, HostCapturePlan, SkipReason,
    blockers::PodCaptureConstraints,
    detect::find_capture_env,
    names::{self, CapturedHost},
};
use crate::inject::{InjectRequest, mesh::select_services, pod::PodView};

/// Maximum number of mesh ports in the hosts file. Each costs one socket.
const MAX_MESH_PORTS: usize = 256;
/// Maximum number of bypassed hostnames to record, because a pod's annotations are limited to 256 KiB.
const MAX_RECORDED_HOSTS: usize = 256;
/// Maximum number of Services that the warning names.
const MAX_NAMES_IN_WARNING: usize = 3;

impl HostCapturePlan {
    /// Captures the mesh's Services, except those among the hosts of `written` listeners.
    pub(super) fn add_mesh_services(
        &mut self,
        request: &InjectRequest<'_>,
        mesh: &MeshSpec,
        written: &[CapturedHost<'_>],
        blockers: &PodCaptureConstraints<'_>,
        domain: &str,
    ) {
        let members = select_services(mesh, request.namespace, request.services);
        let mut hosts = names::mesh_hosts(&members, request.namespace, written.len(), domain);
        hosts.retain(|host| written.iter().all(|other| other.service != host.service));
        let mut free_ports = MAX_MESH_PORTS;
        let mut bypassed = Vec::new();
        for host in hosts {
            let skipped = blockers.skip_reason_for_hosts_file(&host);
            match skipped.or_else(|| skip_reason_for_mesh(&host, written, free_ports)) {
                Some(skipped) => bypassed.push(skipped),
                None => {
                    free_ports -= host.ports.len();
                    self.ports.extend(host.captured_ports());
                    self.host_aliases.push((host.loopback_address, host.aliases));
                }
            }
        }
        let names: Vec<String> = bypassed.iter().map(|host| host.name.clone()).collect();
        self.warnings.extend(summarize(&names));
        self.mesh.truncated = bypassed.len() > MAX_RECORDED_HOSTS;
        self.skipped_hosts.extend(bypassed.into_iter().take(MAX_RECORDED_HOSTS));
        self.awaits_service |= captures_missing_service(request, domain);
    }
}

fn skip_reason_for_mesh(
    host: &CapturedHost<'_>,
    written: &[CapturedHost<'_>],
    free_ports: usize,
) -> Option<BypassedHostname> {
    let skipped = |reason, why| BypassedHostname { name: host.short_name.clone(), reason, why };
    let mut written_aliases = written.iter().flat_map(|other| &other.aliases);
    if let Some(alias) = written_aliases.find(|alias| host.aliases.contains(alias)) {
        return Some(skipped(SkipReason::HostsFile, format!("a listener has the hostname {alias}")));
    }
    (host.ports.len() > free_ports).then(|| {
        skipped(SkipReason::TooManyPorts, format!("the hosts file is limited to {MAX_MESH_PORTS} mesh ports"))
    })
}

/// Returns one warning for all of `names`. Warnings are truncated, so the list comes last.
fn summarize(names: &[String]) -> Option<String> {
    let listed = &names[..names.len().min(MAX_NAMES_IN_WARNING)];
    let rest = match names.len() - listed.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!names.is_empty())
        .then(|| format!("with capture: HostsFile, these calls bypass the mesh: {}{rest}", listed.join(", ")))
}

/// Returns `true` if an injected pod captures a Service that does not exist yet, as during a restore.
fn captures_missing_service(request: &InjectRequest<'_>, domain: &str) -> bool {
    let captured = find_capture_env(&PodView::new(request.pod)).map_or("", |(_, value)| value);
    let suffix = format!(".svc.{domain}");
    CapturedPort::parse_list(captured).iter().any(|port| {
        let service = port.name.strip_suffix(&suffix).and_then(|name| name.split_once('.'));
        service.is_some_and(|(name, owner)| request.services.find(request.namespace, owner, name).is_none())
    })
}
