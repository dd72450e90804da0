//! Extends a policy's Programmed condition to the sidecars that combine its mesh with other policies.

use crds::policy::MeshSpec;
use operator_injection::index::{Index, ObjectKey};

use crate::controller::{
    conditions::{ConditionStatus, ConditionUpdate, PENDING_REASON},
    programmed::programmed_condition,
};

/// Returns the worst of `own` and the Programmed conditions of the combinations that include `policy`.
pub(in crate::controller) fn include_combined_sidecars(
    own: ConditionUpdate,
    policy: &ObjectKey,
    mesh: &MeshSpec,
    index: &Index,
) -> ConditionUpdate {
    let by_policy = index.pods_by_policy(&policy.namespace);
    let updates = by_policy.combinations_with(&policy.name).filter_map(|name| {
        let key = ObjectKey::new(&policy.namespace, name);
        let sidecars = Some(index.sidecar_pods(&key).len()).filter(|count| *count > 0)?;
        Some(match index.desired_config(&key).filter(|_| index.is_mesh_written(&key, &policy.name, mesh)) {
            Some(desired) => {
                programmed_condition(sidecars, index.sidecar_reports.get(&key).as_deref(), &desired)
            }
            None => {
                let message = format!("the mesh is not yet written to the configuration of policies {name}");
                ConditionUpdate::new(ConditionStatus::Unknown, PENDING_REASON, message)
            }
        })
    });
    updates.fold(own, |worst, update| match (worst.status, update.status) {
        (ConditionStatus::True, _) | (ConditionStatus::Unknown, ConditionStatus::False) => update,
        _ => worst,
    })
}
