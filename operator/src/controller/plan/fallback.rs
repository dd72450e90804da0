//! Plans what can still be applied if a configuration is rejected or cannot be written, so that an error
//! elsewhere never delays a revocation. Each plan starts from the stored ConfigMap, and therefore gives the
//! same result after an operator restart.

use std::collections::HashSet;

use crds::{
    config::Mesh,
    policy::{SidecarPolicy, SidecarPolicySpec},
};
use k8s_openapi::api::core::v1::ConfigMap;
use operator_injection::{
    index::{Index, ObjectKey, OwnedKind, PolicyInfo, applied_mesh_blocks, stored_config},
    inject::{InjectError, validate::check_bounds},
    resolve::{
        deleted::{ConfigProvenance, LastAppliedConfig, can_rebuild_config},
        resolve,
        validate::{config_errors, policy_errors},
    },
};
use serde_yaml::{Mapping, Value};

use super::{MAX_CONFIG_BYTES, PlanContext, append_rbac_objects, local_rules, plan};
use crate::controller::objects::DesiredObject;

/// Space beyond [`MAX_CONFIG_BYTES`] that only access rules may use.
const RESERVED_RULE_BYTES: usize = 64 * 1024;

/// The part of the desired configuration that is applied. Each variant includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::controller) enum AppliedPart {
    Nothing,
    Revocations,
    AccessRules,
    Mesh,
    ValidPolicies,
}

impl AppliedPart {
    pub(in crate::controller) fn describe(self) -> &'static str {
        match self {
            Self::Nothing => "sidecars keep their current configuration",
            Self::Revocations => {
                "the mesh's access rules are too large, so new and edited ones admit nobody, and other changes \
                 are not applied"
            }
            Self::AccessRules => "only changes to the mesh's mode and access rules are applied",
            Self::Mesh => "only changes to the mesh are applied",
            Self::ValidPolicies => "only changes to a mesh and to the valid policies are applied",
        }
    }
}

pub(in crate::controller) struct FallbackPlan {
    /// Objects to apply, starting with the ConfigMap.
    pub objects: Vec<DesiredObject>,
    pub part: AppliedPart,
}

/// Plans a combination in which each invalid policy keeps its last applied settings, as a deleted one does.
pub(in crate::controller) fn plan_valid_policies(
    info: &PolicyInfo,
    index: &Index,
    context: &PlanContext,
    stored: &ConfigMap,
) -> Option<FallbackPlan> {
    let sources = info.combined_sources.as_ref()?;
    let is_valid = |policy: &SidecarPolicy| {
        let is_out_of_bounds =
            matches!(check_bounds(policy, &context.settings), Err(InjectError::OutOfBounds { .. }));
        !is_out_of_bounds && policy_errors(policy).is_empty()
    };
    let valid = index.combine_policies_where(&info.key, is_valid)?;
    let remaining = valid.combined_sources.as_ref().filter(|remaining| *remaining != sources)?;
    let applied = LastAppliedConfig::from_config_map(stored);
    if !can_rebuild_config(&info.key.name, remaining, applied.as_ref()) {
        return None;
    }
    let plan = plan(&valid, index, context, applied.as_ref());
    plan.is_accepted()
        .then_some(FallbackPlan { objects: plan.objects_to_apply, part: AppliedPart::ValidPolicies })
}

/// Plans the stored configuration with as much of the current mesh as is valid and fits.
pub(in crate::controller) fn plan_mesh_only(
    info: &PolicyInfo,
    index: &Index,
    context: &PlanContext,
    stored: &ConfigMap,
) -> Option<FallbackPlan> {
    let key = &info.key;
    // The mesh comes from the index, even for a policy whose other fields cannot be parsed.
    let empty = SidecarPolicy::new(&key.name, SidecarPolicySpec::default());
    let resolution = resolve(key, &empty, index, &context.settings.cluster_domain);
    let mut mesh = resolution.mesh.filter(|mesh| mesh.active_blocks().next().is_some())?;
    let applied = applied_mesh_blocks(stored);
    mesh.restore_retained_rules(&applied, key, index);
    let text = serde_yaml::to_string(&resolution.config).ok()?;
    let is_directory_valid =
        text.len() <= MAX_CONFIG_BYTES && config_errors(&resolution.config, &text).is_empty();
    let mut desired = Mesh { access: mesh.spec.access.clone(), ..resolution.config.mesh? };

    let mut part = AppliedPart::Mesh;
    let mut text = replace_mesh(stored, &desired, part)?;
    if !is_directory_valid || text.len() > MAX_CONFIG_BYTES {
        part = AppliedPart::AccessRules;
        text = replace_mesh(stored, &desired, part)?;
    }
    for policy in mesh.policies_by_descending_size() {
        if text.len() <= MAX_CONFIG_BYTES + RESERVED_RULE_BYTES {
            break;
        }
        mesh.withhold_new_grants(&policy, &applied);
        desired.access.clone_from(&mesh.spec.access);
        part = AppliedPart::Revocations;
        text = replace_mesh(stored, &desired, part)?;
    }

    let local_key = ObjectKey::from_object(stored);
    let provenance = ConfigProvenance::from_config_map(stored);
    let config_map = DesiredObject::config_map(&local_key, key, text, provenance.as_ref())
        .with_mesh_selection(Some(mesh.selection()));
    // Without a RoleBinding, a pod with a new ServiceAccount would wait for the kubelet to deliver each change.
    let rules =
        local_rules(key, info.policy.as_ref().is_ok_and(|policy| policy.spec.injection.watch_own_pod));
    let namespaces = &resolution.endpoint_slice_namespaces;
    let mut objects = append_rbac_objects(key, vec![config_map], rules, namespaces, index, context);
    if !applied.is_empty() && index.owned_objects(OwnedKind::Role).get(&local_key).is_some() {
        // The existing Role covers both the mesh and the rest of the stored configuration.
        objects.retain(|object| object.kind() != OwnedKind::Role || object.key() != local_key);
    }
    Some(FallbackPlan { objects, part })
}

/// Returns the stored configuration with `part` of `mesh`. It is edited as plain YAML, because a newer operator may
/// have written it.
fn replace_mesh(stored: &ConfigMap, mesh: &Mesh, part: AppliedPart) -> Option<String> {
    let desired = serde_yaml::to_value(mesh).ok()?;
    let members: HashSet<(&str, &str)> =
        mesh.services.iter().map(|service| (service.namespace.as_str(), service.name.as_str())).collect();
    let is_member = |service: &Value| {
        let name = service["namespace"].as_str().zip(service["name"].as_str());
        name.is_some_and(|name| members.contains(&name))
    };
    let mut config: Mapping = serde_yaml::from_str(stored_config(stored)?).ok()?;
    let block = config.entry("mesh".into()).or_insert_with(|| Mapping::new().into()).as_mapping_mut()?;
    if let Some(Value::Sequence(services)) = block.get_mut("services") {
        services.retain(is_member);
    }
    let outbound = ["hedging", "services"].into_iter().filter(|_| part == AppliedPart::Mesh);
    for field in ["mode", "default", "allow", "open"].into_iter().chain(outbound) {
        match desired.get(field) {
            Some(value) => block.insert(field.into(), value.clone()),
            None => block.shift_remove(field),
        };
    }
    serde_yaml::to_string(&config).ok()
}
