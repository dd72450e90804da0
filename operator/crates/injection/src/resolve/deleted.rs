//! Handles sidecars that merge several policies, some of which have been deleted. The deleted policies'
//! configuration is retained for the lifetime of the pod, while edits to the remaining policies still apply.
//!
//! The configuration does not record which policy each listener came from, so that is stored in a ConfigMap
//! annotation.

use std::{collections::BTreeMap, mem, ops::Not};

use crds::{
    config::SidecarConfig,
    names::{self, annotations},
    policy::SidecarPolicy,
};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use crate::{
    index::{MeshBlock, applied_mesh_blocks, parse_config, stored_config},
    inject::{
        combine_settings::{AWS_CREDENTIALS_SETTING, FILES_SETTING, KV_SETTING, WATCH_OWN_POD_SETTING},
        select::CombinedPolicySources,
    },
};

/// Records which policy each listener came from, when several policies are merged into one configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConfigProvenance {
    /// The names of the listeners that each merged policy added, keyed by policy name. All other listeners
    /// belong to the main policy.
    pub(crate) added: BTreeMap<String, Vec<String>>,
    /// The added policy that provides each other setting. The main policy provides the rest.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// Whether a policy makes sidecars watch their own pod, which requires an RBAC permission.
    #[serde(skip_serializing_if = "Not::not")]
    pub watch_own_pod: bool,
}

impl ConfigProvenance {
    pub fn from_config_map(config_map: &ConfigMap) -> Option<Self> {
        serde_json::from_str(config_map.annotations().get(annotations::SOURCE_POLICIES)?).ok()
    }
}

/// The last applied configuration of a policy.
#[derive(Debug, Clone, Default)]
pub struct LastAppliedConfig {
    pub config: SidecarConfig,
    /// The policy that each listener came from, or `None` if the ConfigMap has no such annotation.
    pub provenance: Option<ConfigProvenance>,
    pub mesh_blocks: Vec<MeshBlock>,
}

impl LastAppliedConfig {
    /// Returns `None` if this release cannot parse the configuration.
    pub fn from_config_map(config_map: &ConfigMap) -> Option<Self> {
        Some(Self {
            config: parse_config(stored_config(config_map)?)?,
            provenance: ConfigProvenance::from_config_map(config_map),
            mesh_blocks: applied_mesh_blocks(config_map),
        })
    }
}

/// Returns `true` if a new configuration can be built for a set of merged policies. That is impossible if a
/// policy is missing and there is no last applied configuration to take its settings from, or if the main
/// policy was deleted and the ConfigMap does not record which listeners came from it.
pub fn can_rebuild_config(
    name: &str,
    parts: &CombinedPolicySources,
    last_applied: Option<&LastAppliedConfig>,
) -> bool {
    let Some(last_applied) = last_applied else { return parts.deleted_policies.is_empty() };
    let is_main_deleted =
        parts.deleted_policies.iter().any(|deleted| deleted == names::first_policy_name(name));
    !is_main_deleted || last_applied.provenance.is_some()
}

/// Adds the settings of deleted policies to `config`, taking them from the last applied configuration. If two
/// merged policies conflict, the main policy wins.
pub fn retain_deleted_policies(
    config: &mut SidecarConfig,
    policy: &SidecarPolicy,
    parts: &CombinedPolicySources,
    last_applied: Option<&LastAppliedConfig>,
) -> ConfigProvenance {
    let watch_own_pod = policy.spec.injection.watch_own_pod;
    let mut provenance = ConfigProvenance {
        added: parts.added_listeners.clone(),
        settings: parts.setting_owners.clone(),
        watch_own_pod,
    };
    let (Some(first), Some(last_applied)) = (parts.deleted_policies.first(), last_applied) else {
        return provenance;
    };
    let main = names::first_policy_name(policy.metadata.name.as_deref().unwrap_or_default());
    let present = listener_names(config);
    let previous_owner = |listener: &str| match &last_applied.provenance {
        Some(provenance) => policy_defining_listener(&provenance.added, main, listener),
        None if present.iter().any(|name| name == listener) => main,
        None => first.as_str(),
    };
    let is_deleted =
        |listener: &str| parts.deleted_policies.iter().any(|deleted| deleted == previous_owner(listener));
    let mut remainder = last_applied.config.filter_listeners(|listener| is_deleted(listener.name));
    let is_main_deleted = parts.deleted_policies.iter().any(|deleted| deleted == main);
    retain_settings(config, &mut provenance, main, &parts.deleted_policies, last_applied);
    if is_main_deleted {
        mem::swap(config, &mut remainder);
        config.kv = remainder.kv.take();
        config.files = remainder.files.take();
        config.aws_credentials = remainder.aws_credentials.take();
        // The directory must follow the cluster, because the IP of a deleted Service can be reused.
        config.mesh = remainder.mesh.take();
    }
    let first = listener_names(config);
    merge_listeners(config, &remainder);
    provenance.added.clear();
    for listener in listener_names(config) {
        let is_retained = first.contains(&listener) == is_main_deleted;
        let owner = if is_retained {
            previous_owner(&listener)
        } else {
            policy_defining_listener(&parts.added_listeners, main, &listener)
        };
        if owner != main {
            provenance.added.entry(owner.to_owned()).or_default().push(listener);
        }
    }
    provenance
}

/// Restores the settings other than listeners that `deleted` policies provided, unless the main policy now has
/// its own.
fn retain_settings(
    config: &mut SidecarConfig,
    provenance: &mut ConfigProvenance,
    main: &str,
    deleted: &[String],
    last_applied: &LastAppliedConfig,
) {
    let previous = last_applied.provenance.clone().unwrap_or_default();
    let owners = &mut provenance.settings;
    let mut retain = |setting: &str, was_set: bool, is_set: bool| {
        let owner = previous.settings.get(setting).map_or(main, String::as_str);
        let is_set_by_main = is_set && !owners.contains_key(setting);
        let is_retained = was_set && !is_set_by_main && deleted.iter().any(|name| name == owner);
        if is_retained {
            owners.insert(setting.to_owned(), owner.to_owned());
        }
        is_retained
    };
    let applied = &last_applied.config;
    if retain(KV_SETTING, applied.kv.is_some(), config.kv.is_some()) {
        config.kv.clone_from(&applied.kv);
    }
    if retain(FILES_SETTING, applied.files.is_some(), config.files.is_some()) {
        config.files.clone_from(&applied.files);
    }
    if retain(AWS_CREDENTIALS_SETTING, applied.aws_credentials.is_some(), config.aws_credentials.is_some()) {
        config.aws_credentials.clone_from(&applied.aws_credentials);
    }
    provenance.watch_own_pod |=
        retain(WATCH_OWN_POD_SETTING, previous.watch_own_pod, provenance.watch_own_pod);
}

/// Returns the policy that a listener came from.
fn policy_defining_listener<'a>(
    added: &'a BTreeMap<String, Vec<String>>,
    main: &'a str,
    listener: &str,
) -> &'a str {
    let mut policies = added.iter();
    let entry = policies.find(|(_, listeners)| listeners.iter().any(|name| name == listener));
    entry.map_or(main, |(policy, _)| policy.as_str())
}

fn listener_names(config: &SidecarConfig) -> Vec<String> {
    config.listeners().map(|listener| listener.name.to_owned()).collect()
}

/// Adds the listeners from `extra` whose name and port do not conflict with `config`.
fn merge_listeners(config: &mut SidecarConfig, extra: &SidecarConfig) {
    for new in extra.listeners() {
        let store = config.kv.as_ref().filter(|_| !new.is_udp() && !new.is_captured);
        let is_free = store.is_none_or(|store| !store.settings.uses_port(new.port))
            && config.listeners().all(|other| other.name != new.name && !other.conflicts_with(&new));
        if is_free {
            config.copy_listener_from(extra, &new);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn config(listeners: &[(&str, u16)]) -> SidecarConfig {
        let http = |(name, port): &(&str, u16)| json!({"name": name, "port": port, "sites": []});
        let listeners: Vec<Value> = listeners.iter().map(http).collect();
        serde_json::from_value(json!({"http": listeners})).unwrap()
    }

    /// Returns the listeners and provenance of `web+logs+s3` after the `deleted` policies are deleted.
    fn rebuild(
        present: &[(&str, u16)],
        added: Value,
        deleted: &[&str],
        last_applied: &LastAppliedConfig,
    ) -> (Vec<(String, u16)>, ConfigProvenance) {
        let mut config = config(present);
        let policy = SidecarPolicy::new("web+logs+s3", Default::default());
        let deleted = deleted.iter().map(|name| (*name).to_owned()).collect();
        let parts = CombinedPolicySources {
            deleted_policies: deleted,
            added_listeners: serde_json::from_value(added).unwrap(),
            ..CombinedPolicySources::default()
        };
        let provenance = retain_deleted_policies(&mut config, &policy, &parts, Some(last_applied));
        (config.listeners().map(|listener| (listener.name.to_owned(), listener.port)).collect(), provenance)
    }

    fn last_applied() -> LastAppliedConfig {
        let config = config(&[("api", 80), ("old", 81), ("syslog", 514), ("minio", 9000)]);
        let added = json!({"logs": ["syslog"], "s3": ["minio"]});
        let provenance = json!({"added": added, "watchOwnPod": true});
        LastAppliedConfig {
            config,
            provenance: serde_json::from_value(provenance).unwrap(),
            mesh_blocks: Vec::new(),
        }
    }

    fn listeners(all: &[(&str, u16)]) -> Vec<(String, u16)> {
        all.iter().map(|(name, port)| ((*name).to_owned(), *port)).collect()
    }

    #[test]
    fn retains_listeners_of_deleted_added_policy() {
        let (config, provenance) =
            rebuild(&[("api", 82), ("syslog", 515)], json!({"logs": ["syslog"]}), &["s3"], &last_applied());
        assert_eq!(config, listeners(&[("api", 82), ("syslog", 515), ("minio", 9000)]));
        assert_eq!(
            provenance.added,
            serde_json::from_value(json!({"logs": ["syslog"], "s3": ["minio"]})).unwrap()
        );
        assert!(!provenance.watch_own_pod, "should follow the current main policy");
        let (config, provenance) =
            rebuild(&[("api", 9000), ("syslog", 515)], json!({"logs": ["syslog"]}), &["s3"], &last_applied());
        assert_eq!(
            config,
            listeners(&[("api", 9000), ("syslog", 515)]),
            "the main policy should win the port"
        );
        assert_eq!(provenance.added.len(), 1);
    }

    #[test]
    fn retains_config_of_deleted_main_policy() {
        let (config, provenance) =
            rebuild(&[("syslog", 515)], json!({"logs": ["syslog"]}), &["web", "s3"], &last_applied());
        assert_eq!(config, listeners(&[("api", 80), ("old", 81), ("minio", 9000), ("syslog", 515)]));
        assert!(provenance.watch_own_pod);
        assert_eq!(provenance.added, last_applied().provenance.unwrap().added);
    }

    #[test]
    fn retains_unclaimed_listeners_without_provenance() {
        let last_applied = LastAppliedConfig { provenance: None, ..last_applied() };
        let (config, provenance) = rebuild(&[("api", 82)], json!({}), &["s3"], &last_applied);
        assert_eq!(config, listeners(&[("api", 82), ("old", 81), ("syslog", 514), ("minio", 9000)]));
        assert_eq!(provenance.added["s3"].len(), 3);
        let parts = |deleted: &str| CombinedPolicySources {
            deleted_policies: vec![deleted.to_owned()],
            ..CombinedPolicySources::default()
        };
        assert!(can_rebuild_config("web+s3", &parts("s3"), Some(&last_applied)));
        assert!(!can_rebuild_config("web+s3", &parts("web"), Some(&last_applied)));
    }

    #[test]
    fn waits_for_missing_policy_without_last_applied_config() {
        for missing in ["web", "auth"] {
            let parts = CombinedPolicySources {
                deleted_policies: vec![missing.to_owned()],
                ..CombinedPolicySources::default()
            };
            assert!(!can_rebuild_config("web+auth", &parts, None), "{missing}");
        }
        assert!(can_rebuild_config("web+auth", &CombinedPolicySources::default(), None));
    }
}
