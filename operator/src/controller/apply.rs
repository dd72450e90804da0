//! Writes desired objects to the API server.
//!
//! Up-to-date objects are not written. Server-side apply is forced, but only on objects that the operator
//! manages. A user's object with the same name is reported as an error and left untouched.

use std::{collections::HashMap, fmt::Debug};

use crds::names::labels;
use k8s_openapi::{
    NamespaceResourceScope,
    api::{
        core::v1::{ConfigMap, Service},
        rbac::v1::{Role, RoleBinding},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{
    Api, Client, Resource,
    api::{DeleteParams, Patch, PatchParams, Preconditions},
};
use operator_diagnosis::errors::format_error_chain;
use operator_injection::index::{Digest, Index, ObjectKey, OwnedKind};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

use super::{FIELD_MANAGER, objects::DesiredObject, plan::StaleObject};

/// A failure to bring an object to its desired state.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApplyError {
    #[error(
        "{kind} {key} already exists and is not managed by the operator: delete or rename it, or rename the policy"
    )]
    NotOwned { kind: OwnedKind, key: ObjectKey },
    #[error("failed to apply {kind} {key}: {}", format_error_chain(.source))]
    Apply { kind: OwnedKind, key: ObjectKey, source: kube::Error },
    #[error("failed to delete {kind} {key}: {}", format_error_chain(.source))]
    Delete { kind: OwnedKind, key: ObjectKey, source: kube::Error },
}

impl ApplyError {
    pub(super) fn is_namespace_terminating(&self) -> bool {
        matches!(self, Self::Apply { source, .. } if is_namespace_terminating(source))
    }
}

/// Returns `true` if the request failed because the namespace is being deleted. The policy will be deleted
/// with it, so no action is needed.
pub(super) fn is_namespace_terminating(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    let causes = status.details.iter().flat_map(|details| &details.causes);
    causes.into_iter().any(|cause| cause.reason == "NamespaceTerminating")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ApplyOutcome {
    Unchanged,
    Written,
    /// The object was restored after another client modified or deleted it.
    Repaired,
}

/// Applies and deletes the objects that the operator manages.
#[derive(derive_ctor::ctor)]
pub(super) struct Applier {
    client: Client,
    #[ctor(default)]
    last_applied: Mutex<HashMap<(OwnedKind, ObjectKey), LastObjectWrite>>,
}

/// The last write of an object, used to detect external edits. If the watch cache still has
/// `observed_digest`, the cache is merely lagging behind this write.
#[derive(Debug, Clone, PartialEq)]
struct LastObjectWrite {
    policy: ObjectKey,
    digest: Digest,
    /// The digest that the watch cache had for the object just before this write.
    observed_digest: Option<Digest>,
}

impl Applier {
    /// Brings one object of a policy to its desired state.
    pub(super) async fn apply(
        &self,
        policy: &ObjectKey,
        desired: &DesiredObject,
        index: &Index,
    ) -> Result<ApplyOutcome, ApplyError> {
        let kind = desired.kind();
        let key = desired.key();
        let digest = desired.digest();
        let observed = index.owned_objects(kind).get(&key).map(|info| info.digest);
        let record_write = || {
            let write = LastObjectWrite { policy: policy.clone(), digest, observed_digest: observed };
            self.last_applied.lock().insert((kind, key.clone()), write)
        };
        if observed == Some(digest) {
            record_write();
            return Ok(ApplyOutcome::Unchanged);
        }
        let is_managed = observed.is_some();
        match desired {
            DesiredObject::ConfigMap(object) => self.patch_object(kind, &key, &**object, is_managed).await,
            DesiredObject::Service(object) => self.patch_object(kind, &key, &**object, is_managed).await,
            DesiredObject::Role(object) => self.patch_object(kind, &key, &**object, is_managed).await,
            DesiredObject::RoleBinding(object) => self.patch_object(kind, &key, &**object, is_managed).await,
        }?;
        let previous = record_write();
        let repaired = previous
            .is_some_and(|previous| previous.digest == digest && previous.observed_digest != observed);
        Ok(if repaired { ApplyOutcome::Repaired } else { ApplyOutcome::Written })
    }

    /// Deletes an object, provided that its UID still matches. Succeeds if the object no longer exists.
    pub(super) async fn delete(&self, stale: &StaleObject) -> Result<(), ApplyError> {
        let StaleObject { kind, key, uid } = stale;
        let deleted = match kind {
            OwnedKind::ConfigMap => self.delete_object::<ConfigMap>(key, uid).await,
            OwnedKind::Service => self.delete_object::<Service>(key, uid).await,
            OwnedKind::Role => self.delete_object::<Role>(key, uid).await,
            OwnedKind::RoleBinding => self.delete_object::<RoleBinding>(key, uid).await,
        };
        self.last_applied.lock().remove(&(*kind, key.clone()));
        match deleted {
            // NotFound: already deleted. Conflict: a new object has the same name, and the watch will report
            // it.
            Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(()),
            Err(source) => Err(ApplyError::Delete { kind: *kind, key: key.clone(), source }),
            Ok(()) => Ok(()),
        }
    }

    /// Clears the write history. Call this on becoming leader, because another replica may have written the
    /// objects since.
    pub(super) fn reset(&self) {
        self.last_applied.lock().clear();
    }

    /// Forgets objects that were deleted along with their policy. Objects of existing policies are remembered
    /// so that an external deletion can be detected.
    pub(super) fn prune(&self, index: &Index) {
        self.last_applied.lock().retain(|(kind, key), entry| {
            index.policy(&entry.policy).is_some() || index.owned_objects(*kind).get(key).is_some()
        });
    }

    async fn patch_object<K>(
        &self,
        kind: OwnedKind,
        key: &ObjectKey,
        object: &K,
        is_managed: bool,
    ) -> Result<(), ApplyError>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
        K: Clone + Debug + Serialize + DeserializeOwned,
    {
        let to_error = |source| ApplyError::Apply { kind, key: key.clone(), source };
        let api = Api::<K>::namespaced(self.client.clone(), &key.namespace);
        if !is_managed {
            let existing = api.get_metadata_opt(&key.name).await.map_err(to_error)?;
            if existing.is_some_and(|existing| !is_managed_by_operator(&existing.metadata)) {
                return Err(ApplyError::NotOwned { kind, key: key.clone() });
            }
        }
        let params = PatchParams::apply(FIELD_MANAGER).force();
        match api.patch(&key.name, &params, &Patch::Apply(object)).await {
            // `roleRef` is immutable, so the RoleBinding must be recreated to change it.
            Err(kube::Error::Api(status)) if kind == OwnedKind::RoleBinding && status.is_invalid() => {
                api.delete(&key.name, &DeleteParams::default()).await.map_err(to_error)?;
                api.patch(&key.name, &params, &Patch::Apply(object)).await.map_err(to_error)?;
                Ok(())
            }
            patched => patched.map(drop).map_err(to_error),
        }
    }

    async fn delete_object<K>(&self, key: &ObjectKey, uid: &str) -> kube::Result<()>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
    {
        let preconditions = Preconditions { uid: Some(uid.to_owned()), resource_version: None };
        let params = DeleteParams::default().preconditions(preconditions);
        Api::<K>::namespaced(self.client.clone(), &key.namespace).delete(&key.name, &params).await.map(drop)
    }
}

/// Returns `true` if the object has the operator's label or, in case the label was removed, lists the
/// operator in `managedFields`.
fn is_managed_by_operator(metadata: &ObjectMeta) -> bool {
    let manager = metadata.labels.as_ref().and_then(|labels| labels.get(labels::MANAGED_BY));
    let has_label = manager.is_some_and(|manager| manager == labels::MANAGED_BY_VALUE);
    let mut managers = metadata.managed_fields.iter().flatten();
    has_label || managers.any(|entry| entry.manager.as_deref() == Some(FIELD_MANAGER))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::testing;

    #[test]
    fn detects_terminating_namespace_error() {
        let apply_error = |cause: &str| {
            let status = serde_json::json!({
                "status": "Failure", "code": 403, "reason": "Forbidden", "message": "forbidden",
                "details": {"causes": [{"reason": cause, "message": "", "field": "metadata.namespace"}]},
            });
            let source = kube::Error::Api(serde_json::from_value(status).unwrap());
            ApplyError::Apply { kind: OwnedKind::ConfigMap, key: ObjectKey::new("a", "data"), source }
        };
        assert!(apply_error("NamespaceTerminating").is_namespace_terminating());
        let other = apply_error("FieldValueInvalid");
        assert!(!other.is_namespace_terminating());
        assert_eq!(other.to_string(), "failed to apply ConfigMap a/data: forbidden");
    }

    #[tokio::test]
    async fn recreates_role_binding_with_wrong_role() {
        let path = "/apis/rbac.authorization.k8s.io/v1/namespaces/a/rolebindings/sidecar-data";
        let (client, log) = testing::mock_api_server_rejecting(Vec::new(), vec![(path, 422)]);
        let policy = ObjectKey::new("a", "data");
        let object = ObjectKey::new("a", "sidecar-data");
        let binding = DesiredObject::role_binding(&object, &policy, ["runner".to_owned()]);
        // The mock rejects the DELETE as well, so the apply fails.
        Applier::new(client).apply(&policy, &binding, &Index::default()).await.unwrap_err();
        let requests: Vec<String> = log.lock().iter().map(|(request, _)| request.clone()).collect();
        assert_eq!(requests, [format!("PATCH {path}"), format!("DELETE {path}")]);
    }

    #[tokio::test]
    async fn prunes_write_history_of_deleted_policy() {
        let config = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
        let applier = Applier::new(Client::try_from(config).unwrap());
        let index = Index::default();
        let policy = ObjectKey::new("a", "data");
        let object = ObjectKey::new("a", "sidecar-data");
        let entry =
            LastObjectWrite { policy: policy.clone(), digest: Digest::default(), observed_digest: None };
        applier.last_applied.lock().insert((OwnedKind::ConfigMap, object), entry);
        testing::add_policy(&index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        applier.prune(&index);
        assert_eq!(applier.last_applied.lock().len(), 1, "a deleted object is to be repaired");
        index.policies.set(policy, None);
        applier.prune(&index);
        assert!(applier.last_applied.lock().is_empty());
    }
}
