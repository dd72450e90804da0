//! Detects conflicts between a pod and the sidecar.
//!
//! All containers in a pod share a network namespace. A container that declares a `containerPort` almost
//! always binds 0.0.0.0, which conflicts with a sidecar listener on the same port on 127.0.0.1 or 0.0.0.0.
//! Whichever binds second would fail with an unhelpful error, so the pod is denied. A denial appears in the
//! Deployment's events, whereas only the pod's controller would see a warning.
//!
//! A listener on ::1 conflicts only with containers that listen on IPv6. The pod spec does not reveal that,
//! so this case is only a warning.

use std::net::Ipv6Addr;

use crds::{
    config::Transport,
    listener::ListenerView,
    names::{
        ADMIN_PORT, KV_PEERS_PORT, SIDECAR_CONTAINER, labels, policy_label, policy_object_name, volumes,
    },
    policy::{SidecarPolicy, VolumeMount},
    units::ListenAddress,
};
use kube::ResourceExt;
use serde_json::Value;

use super::{
    InjectError,
    placement::SidecarPlacement,
    pod::{PodView, mounts_volume, name},
};

/// Volume names reserved for the sidecar in every injected pod. The volumes for configuration files are
/// checked separately, and only if the policy has files.
const RESERVED_VOLUMES: [&str; 5] =
    [volumes::CONFIG, volumes::TOKEN, volumes::STATE, volumes::SECRETS, volumes::STORE];

/// Fails if the pod uses a reserved container or volume name. Volumes from an earlier injection are not
/// conflicts.
pub(super) fn check_reserved_names(pod: &PodView<'_>) -> Result<(), InjectError> {
    if pod.sidecar().is_some() {
        return Err(InjectError::ReservedName { what: "container", name: SIDECAR_CONTAINER });
    }
    if pod.recorded_policy().is_some() {
        return Ok(());
    }
    let conflict = RESERVED_VOLUMES
        .into_iter()
        .find(|reserved| pod.volumes().iter().any(|volume| name(volume) == *reserved));
    match conflict {
        Some(name) => Err(InjectError::ReservedName { what: "volume", name }),
        None => Ok(()),
    }
}

/// Fails if the pod has a config volume that does not refer to this policy's ConfigMap.
pub(super) fn check_config_volume(pod: &PodView<'_>, policy: &SidecarPolicy) -> Result<(), InjectError> {
    let expected = policy_object_name(&policy.name_any());
    let existing = pod.volumes().iter().find(|volume| name(volume) == volumes::CONFIG);
    let is_expected = |volume: &Value| {
        volume.get("configMap").and_then(|map| map.get("name")?.as_str()) == Some(expected.as_str())
    };
    match existing {
        Some(volume) if !is_expected(volume) => {
            Err(InjectError::ConfigVolumeConflict { policy: policy.name_any(), expected })
        }
        _ => Ok(()),
    }
}

/// Fails if the pod's key-value group label differs from the policy's.
pub(super) fn check_kv_group_label(pod: &PodView<'_>, policy: &SidecarPolicy) -> Result<(), InjectError> {
    let expected = policy_label(&super::kv_group::main_group(policy));
    match pod.labels().remove(labels::MAIN_POLICY_NAME) {
        Some(value) if value != expected => {
            Err(InjectError::KvGroupConflict { value, policy: policy.name_any(), expected })
        }
        _ => Ok(()),
    }
}

/// Returns an error for each volume that the policy mounts and the pod does not have. Mounts that an existing
/// sidecar lacks are ignored, because they were added to the policy after injection.
pub(super) fn missing_volume_errors(
    pod: &PodView<'_>,
    claim_templates: &[&str],
    policy: &SidecarPolicy,
) -> Vec<InjectError> {
    let missing = |mount: &&VolumeMount| {
        let mut names = pod.volumes().iter().map(name).chain(claim_templates.iter().copied());
        names.all(|name| name != mount.name)
            && pod.sidecar().is_none_or(|sidecar| mounts_volume(sidecar, &mount.name))
    };
    let mounts = policy.spec.injection.volume_mounts.iter().filter(missing);
    mounts
        .map(|mount| InjectError::MissingVolume { policy: policy.name_any(), volume: mount.name.clone() })
        .collect()
}

/// Fails for host-network and Windows pods, which cannot have a sidecar under any policy.
pub(super) fn check_pod_supported(pod: &PodView<'_>) -> Result<(), InjectError> {
    (!pod.spec_bool_field("hostNetwork")).ok_or(InjectError::HostNetwork)?;
    (!pod.is_windows()).ok_or(InjectError::Windows)
}

/// Fails if a container uses one of the sidecar's ports. Returns warnings for possible conflicts.
pub(super) fn check_ports(
    pod: &PodView<'_>,
    policy: &SidecarPolicy,
    placement: SidecarPlacement,
) -> Result<Vec<String>, InjectError> {
    let mut warnings = Vec::new();
    for (container, port, transport) in container_ports(pod, placement) {
        if port == ADMIN_PORT && transport == Transport::Tcp {
            return Err(InjectError::AdminPortConflict { container: container.to_owned() });
        }
        if let Some(remedy) = kv_port_remedy(policy, port).filter(|_| transport == Transport::Tcp) {
            let policy = policy.name_any();
            let container = container.to_owned();
            return Err(InjectError::KvPortConflict { policy, container, port, remedy });
        }
        let group =
            policy.spec.cache_group_ports().find(|(_, used)| *used == port && transport == Transport::Tcp);
        if let Some((listener, _)) = group {
            return Err(InjectError::CacheGroupPortConflict {
                policy: policy.name_any(),
                listener: listener.to_owned(),
                container: container.to_owned(),
                port,
            });
        }
        let uses_port = |listener: &ListenerView<'_, _>| {
            !listener.is_captured
                && listener.port == port
                && listener.is_udp() == (transport == Transport::Udp)
        };
        let Some(ListenerView { kind, name, address, .. }) = policy.spec.listeners().find(uses_port) else {
            continue;
        };
        if *address == ListenAddress::Ip(Ipv6Addr::LOCALHOST.into()) {
            warnings.push(format!(
                "listener {name} is on [::1]:{port}: the container must not bind IPv6 port {port}"
            ));
            continue;
        }
        return Err(InjectError::ListenerPortConflict {
            policy: policy.name_any(),
            kind: kind.name(),
            listener: name.to_owned(),
            container: container.to_owned(),
            port,
        });
    }
    Ok(warnings)
}

/// Returns a suggested fix if the key-value store uses `port`.
fn kv_port_remedy(policy: &SidecarPolicy, port: u16) -> Option<&'static str> {
    match &policy.spec.kv {
        Some(_) if port == KV_PEERS_PORT => Some("give the container another port"),
        Some(kv) if port == kv.port => Some("change spec.kv.port in the policy or containerPort in the pod"),
        Some(kv) if kv.uses_port(port) => {
            Some("change spec.kv.redis.port in the policy or containerPort in the pod")
        }
        _ => None,
    }
}

/// Returns the container name, port and transport for all containers that run concurrently with the sidecar.
pub(super) fn container_ports<'a>(
    pod: &PodView<'a>,
    placement: SidecarPlacement,
) -> impl Iterator<Item = (&'a str, u16, Transport)> {
    let runs_alongside = move |container: &&Value| {
        placement == SidecarPlacement::Native
            || container.get("restartPolicy").and_then(Value::as_str) == Some("Always")
    };
    let containers = pod.init_containers().iter().filter(runs_alongside).chain(pod.containers());
    let app_containers = containers.filter(|container| name(container) != SIDECAR_CONTAINER);
    app_containers.flat_map(|container| {
        let ports = container.get("ports").and_then(Value::as_array).into_iter().flatten();
        ports.filter_map(move |port| {
            let transport = Transport::from_protocol(port.get("protocol").and_then(Value::as_str))?;
            let number = port.get("containerPort").and_then(Value::as_u64)?;
            Some((name(container), u16::try_from(number).ok()?, transport))
        })
    })
}
