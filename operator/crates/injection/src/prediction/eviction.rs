//! Predicts whether the operator can replace one pod without harm.

use crds::{
    config::KvStore,
    names::{labels, policy_from_label, policy_label},
};

use super::{
    Environment, Workload,
    admission::Admission,
    outages::{check_store, store_name},
};
use crate::inject::kv_group::added_store;

/// Returns why `pod` must not be evicted. `store` is that of the configuration that its sidecar is running.
pub fn find_eviction_obstacle(
    pod: &Workload,
    store: Option<&KvStore>,
    environment: &Environment<'_>,
) -> Option<String> {
    let policies = environment.index.effective_policies(&pod.namespace);
    let policy = match Admission::new(pod, &pod.template, &policies, environment) {
        Admission::Injected(new) => new.policy,
        Admission::Rejected(error) => return Some(format!("its replacement would be rejected: {error}")),
        Admission::Skipped(why) => return Some(format!("its replacement would have no sidecar: {why}")),
        Admission::NotOptedIn => return Some("its replacement would not opt in to a sidecar".to_owned()),
    };
    let store = store?;
    if let Some(loss) = check_store(store, environment.resolve(&pod.namespace, &policy).kv.as_ref()) {
        return Some(loss.to_string());
    }
    let name = store_name(store);
    let group = policy_from_label(&policy_label(name));
    let mut members = environment.index.pods.values_in(&pod.namespace);
    members.retain(|member| !member.terminating && member.groups().any(|other| other == group));
    if members.iter().all(|member| member.name != pod.name) {
        // An edit of the name has already reached the configuration, so only the label has the former one.
        let key =
            if added_store(&policy).is_some() { labels::ADDED_KV_GROUP } else { labels::MAIN_POLICY_NAME };
        let former = policy_from_label(pod.labels().get(key)?);
        return Some(format!(
            "its store is now {name}, so a restart would lose any data of store {former}: undo the change of \
             kv.name, or restart the pod yourself"
        ));
    }
    let fix =
        "add a replica, set kv.snapshotBucket, or start a new pod first, as a Deployment's rollout does";
    (members.len() == 1 && store.settings.snapshot.is_none() && store.snapshot_bucket.is_none())
        .then(|| format!("no other pod has the data of store {name}: {fix}"))
}
