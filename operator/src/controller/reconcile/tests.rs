use crds::policy::SidecarPolicy;
use kube::runtime::watcher::Event;
use operator_injection::{
    index::{ClusterPolicyInfo, ConfigSyncState, MaybeParsed, OwnedObjectInfo, SidecarReports},
    sidecar_report::DesiredConfig,
};
use serde_json::{Value, json};

use super::*;
use crate::controller::{sweep::GarbageCollector, testing};

/// Creates a fresh reconciler whose mock API server has this ConfigMap for the policy `a/data`.
fn new_reconciler(config_map: Value) -> (Reconciler, testing::RequestLog) {
    let (client, requests) =
        testing::mock_api_server(vec![("/api/v1/namespaces/a/configmaps/sidecar-data", config_map)]);
    let index = Arc::new(Index::default());
    (Reconciler::new(client, index, testing::context(), "one".to_owned()), requests)
}

#[tokio::test]
async fn reconcile_recovers_previous_backends_after_restart() {
    let labels = json!({"app.kubernetes.io/managed-by": "sidecar-operator"});
    let applied =
        "http: [{name: web, port: 8000, sites: [{name: main, backends: [{addresses: ['10.0.0.9:80']}]}]}]";
    let metadata = json!({"name": "sidecar-data", "namespace": "a", "labels": labels});
    let (reconciler, requests) =
        new_reconciler(json!({"metadata": metadata, "data": {"sidecar.v1.yaml": applied}}));
    testing::add_policy(&reconciler.index, "a", "data", "backends: [{service: {name: typo, port: 80}}]");
    reconciler.reconcile(&ObjectKey::new("a", "data")).await.unwrap();

    let requests = requests.lock();
    let body = |suffix: &str| &requests.iter().find(|(request, _)| request.ends_with(suffix)).unwrap().1;
    let configuration = body("/configmaps/sidecar-data")["data"]["sidecar.v8.yaml"].as_str().unwrap();
    assert!(configuration.contains("10.0.0.9:80") && !configuration.contains("typo"), "{configuration}");
    let conditions = body("/sidecarpolicies/data/status")["status"]["conditions"].to_string();
    assert!(
        conditions.contains("previously resolved backends stay in use: site main of listener web"),
        "{conditions}"
    );
}

#[tokio::test]
async fn reset_clears_partial_reports() {
    let (reconciler, _) = new_reconciler(json!({}));
    let policy = ObjectKey::new("", "cluster/mesh");
    let pods = PodCounts::default();
    let unresolved = ConditionUpdate::new(ConditionStatus::False, "ServiceNotFound", "it is gone");
    let updates = ConditionUpdates {
        accepted: unresolved.clone(),
        resolved_refs: unresolved.clone(),
        programmed: unresolved.clone(),
        conflicted: None,
        unhealthy: None,
        enforced: None,
        mutual_tls: None,
        effective: None,
        ready: unresolved,
    };
    reconciler.reports.lock().update(
        &policy,
        "namespace a",
        Some(PolicyReport { conditions: updates, pod_counts: pods, awaiting_first_poll: false }),
    );
    reconciler.reset();
    assert!(reconciler.reports.lock().get(&policy).is_none());
}

#[tokio::test]
async fn reconcile_keeps_status_until_first_poll() {
    let labels = json!({"app.kubernetes.io/managed-by": "sidecar-operator"});
    let (reconciler, requests) =
        new_reconciler(json!({"metadata": {"name": "sidecar-data", "labels": labels}}));
    let index = &reconciler.index;
    let key = ObjectKey::new("a", "data");
    let info = testing::add_policy(index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let mut policy = SidecarPolicy::clone(info.policy.as_ref().unwrap());
    let programmed = json!({
        "type": "Programmed", "status": "True", "reason": "Programmed", "message": "", "observedGeneration": 1,
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    });
    let status = json!({"pods": {"matched": 1, "outdated": 1}, "conditions": [programmed]});
    policy.status = Some(serde_json::from_value(status).unwrap());
    index.policies.set(key.clone(), Some(PolicyInfo { policy: Ok(Arc::new(policy)), ..(*info).clone() }));
    testing::add_pod(index, "a", "web", &[("sidecar.io/injected-policy", "data")]);

    let is_written = || requests.lock().iter().any(|(request, _)| request.ends_with("/status"));
    assert_eq!(reconciler.reconcile(&key).await.unwrap(), None);
    assert!(!is_written());
    let reports =
        SidecarReports::from_states(DesiredConfig::default(), &[("web", ConfigSyncState::Current)], true);
    index.record_reports(&key, Some(reports));
    reconciler.reconcile(&key).await.unwrap();
    assert!(is_written());
}

#[tokio::test]
async fn reconcile_keeps_cluster_status_until_first_poll() {
    let (reconciler, requests) = new_reconciler(json!({}));
    let index = &reconciler.index;
    let programmed = json!({
        "type": "Programmed", "status": "True", "reason": "Programmed", "message": "", "observedGeneration": 1,
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    });
    let listener = json!({
        "name": "web", "port": 80, "sites": [{"name": "main", "backends": [{"addresses": ["10.0.0.1:80"]}]}],
    });
    let policy = json!({
        "apiVersion": "sidecar.io/v1alpha1", "kind": "ClusterSidecarPolicy",
        "metadata": {"name": "mesh", "generation": 1, "uid": "mesh"}, "spec": {"http": [listener]},
        "status": {"pods": {"matched": 1, "outdated": 1}, "conditions": [programmed]},
    });
    let policy = MaybeParsed(Ok(serde_json::from_value(policy).unwrap()));
    index.cluster_policies.apply_event(Event::Apply(policy), ClusterPolicyInfo::parse);
    let name = names::qualify_cluster_policy("mesh");
    let [cluster_key, namespace_key] = ["", "a"].map(|namespace| ObjectKey::new(namespace, &name));
    testing::add_pod(index, "a", "web", &[("sidecar.io/injected-policy", &name)]);

    let is_written = async || {
        for key in [&namespace_key, &cluster_key] {
            assert_eq!(reconciler.reconcile(key).await.unwrap(), None);
        }
        requests.lock().iter().any(|(request, _)| request.ends_with("/status"))
    };
    assert!(!is_written().await);
    let reports =
        SidecarReports::from_states(DesiredConfig::default(), &[("web", ConfigSyncState::Current)], true);
    index.record_reports(&namespace_key, Some(reports));
    assert!(is_written().await);
}

#[tokio::test]
async fn reconcile_hides_terminating_namespace_error() {
    for (code, is_reported) in [(403, false), (422, true)] {
        let rejected = vec![("/api/v1/namespaces/a/configmaps/sidecar-data", code)];
        let (client, requests) = testing::mock_api_server_rejecting(Vec::new(), rejected);
        let reconciler =
            Reconciler::new(client, Arc::new(Index::default()), testing::context(), "one".to_owned());
        testing::add_policy(&reconciler.index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        assert!(reconciler.reconcile(&ObjectKey::new("a", "data")).await.is_err(), "the job must be retried");
        let requests = requests.lock();
        let (_, status) = requests.iter().find(|(request, _)| request.ends_with("/data/status")).unwrap();
        assert_eq!(status.to_string().contains("ApplyFailed"), is_reported, "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn sweep_keeps_object_used_by_uncached_pod() {
    for (policy, is_deleted) in [("data", false), ("other", true)] {
        let pod = json!({"metadata": {"name": "new", "annotations": {"sidecar.io/injected-policy": policy}}});
        let pods = json!({
            "apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "metadata": {}, "items": [pod],
        });
        let (client, requests) = testing::mock_api_server(vec![("/api/v1/namespaces/a/pods", pods)]);
        let reconciler =
            Reconciler::new(client, Arc::new(Index::default()), testing::context(), "one".to_owned());
        testing::add_config_map(&reconciler.index, "data", None);
        let mut sweeper = GarbageCollector::default();
        let Ok(Some(grace)) = reconciler.sweep(&mut sweeper).await else { panic!("no grace period") };
        tokio::time::advance(grace).await;
        let next = reconciler.sweep(&mut sweeper).await.unwrap();
        assert_eq!(next, if is_deleted { None } else { Some(STALE_CACHE_REQUEUE_DELAY) });
        let requests = requests.lock();
        let deleted = requests.iter().find(|(request, _)| request.starts_with("DELETE "));
        assert_eq!(deleted.is_some(), is_deleted, "a pod of policy {policy} exists");
        if let Some((_, options)) = deleted {
            assert_eq!(
                options["preconditions"],
                json!({"uid": "u-data"}),
                "a new object may have reused the name"
            );
        }
    }
}

#[tokio::test]
async fn no_eviction_during_api_server_outage() {
    let (reconciler, _) = new_reconciler(json!({}));
    let key = ObjectKey::new("a", "data");
    testing::add_policy(&reconciler.index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    for (lost, next) in [(false, None), (true, Some(STALE_CACHE_REQUEUE_DELAY))] {
        reconciler.index.api_health.set_unreachable(lost);
        assert_eq!(reconciler.run_eviction_pass(&key).await.unwrap(), next);
    }
}

#[tokio::test]
async fn reconcile_awaits_all_namespaces_for_cluster_status() {
    let (reconciler, requests) = new_reconciler(json!({}));
    let index = &reconciler.index;
    let listener = json!({
        "name": "web", "port": 80, "sites": [{"name": "main", "backends": [{"addresses": ["10.0.0.1:80"]}]}],
    });
    let policy = json!({
        "apiVersion": "sidecar.io/v1alpha1", "kind": "ClusterSidecarPolicy",
        "metadata": {"name": "mesh", "generation": 1, "uid": "mesh"}, "spec": {"http": [listener]},
    });
    let policy = MaybeParsed(Ok(serde_json::from_value(policy).unwrap()));
    index.cluster_policies.apply_event(Event::Apply(policy), ClusterPolicyInfo::parse);
    let name = names::qualify_cluster_policy("mesh");
    for namespace in ["a", "b"] {
        testing::add_pod(index, namespace, "web", &[]);
    }
    for (namespace, is_written) in [("a", false), ("b", true)] {
        for namespace in [namespace, ""] {
            reconciler.reconcile(&ObjectKey::new(namespace, &name)).await.unwrap();
        }
        let requests = requests.lock();
        let status = requests.iter().find(|(request, _)| request.ends_with("/mesh/status"));
        assert_eq!(
            status.map(|(_, body)| &body["status"]["pods"]["matched"]),
            is_written.then_some(&json!(2))
        );
    }
}

#[tokio::test]
async fn reconcile_ignores_writes_by_previous_leader() {
    for reelected in [true, false] {
        let labels = json!({"app.kubernetes.io/managed-by": "sidecar-operator"});
        let (reconciler, requests) =
            new_reconciler(json!({"metadata": {"name": "sidecar-data", "labels": labels}}));
        let key = ObjectKey::new("a", "data");
        testing::add_policy(&reconciler.index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        reconciler.reconcile(&key).await.unwrap();
        reconciler
            .index
            .owned_objects(OwnedKind::ConfigMap)
            .set(ObjectKey::new("a", "sidecar-data"), Some(owned_object()));
        if reelected {
            reconciler.reset();
        }
        reconciler.reconcile(&key).await.unwrap();
        let requests = requests.lock();
        let is_repair = requests.iter().any(|(_, event)| event["reason"] == "Repaired");
        assert_eq!(is_repair, !reelected);
    }
}

/// Returns an object that the operator manages for the policy `a/data`.
fn owned_object() -> OwnedObjectInfo {
    OwnedObjectInfo {
        policy: ObjectKey::new("a", "data"),
        uid: "u".to_owned(),
        digest: Default::default(),
        identity_bundle_digest: None,
        config_hash: None,
        mesh: None,
        store: None,
    }
}

fn deletions(requests: &testing::RequestLog) -> Vec<String> {
    let requests = requests.lock();
    let paths = requests.iter().filter_map(|(request, _)| request.strip_prefix("DELETE "));
    paths.map(|path| path.rsplit('/').next().unwrap().to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn sweep_deletes_revoked_rbac_despite_failure() {
    let pod = json!({"metadata": {"name": "web", "annotations": {"sidecar.io/injected-policy": "data"}}});
    let pods = json!({
        "apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "metadata": {}, "items": [pod],
    });
    let rejected = "/apis/rbac.authorization.k8s.io/v1/namespaces/b/rolebindings/sidecar.a.data";
    let (client, requests) =
        testing::mock_api_server_rejecting(vec![("/api/v1/namespaces/a/pods", pods)], vec![(rejected, 500)]);
    let reconciler =
        Reconciler::new(client, Arc::new(Index::default()), testing::context(), "one".to_owned());
    for kind in [OwnedKind::Role, OwnedKind::RoleBinding] {
        reconciler.index.owned_objects(kind).set(ObjectKey::new("b", "sidecar.a.data"), Some(owned_object()));
    }
    let mut sweeper = GarbageCollector::default();
    let Ok(Some(grace)) = reconciler.sweep(&mut sweeper).await else { panic!("no grace period") };
    tokio::time::advance(grace).await;
    reconciler.sweep(&mut sweeper).await.unwrap_err();
    assert_eq!(deletions(&requests), ["sidecar.a.data"; 2]);
}

#[tokio::test]
async fn reconcile_continues_after_delete_failure() {
    let path = "/apis/rbac.authorization.k8s.io/v1/namespaces/a/roles/one";
    let (client, requests) = testing::mock_api_server_rejecting(Vec::new(), vec![(path, 500)]);
    let reconciler =
        Reconciler::new(client, Arc::new(Index::default()), testing::context(), "one".to_owned());
    testing::add_policy(&reconciler.index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    for name in ["one", "two"] {
        reconciler.index.owned_objects(OwnedKind::Role).set(ObjectKey::new("a", name), Some(owned_object()));
    }
    reconciler.reconcile(&ObjectKey::new("a", "data")).await.unwrap_err();
    assert_eq!(deletions(&requests), ["one", "two"]);
    let requests = requests.lock();
    assert!(requests.iter().any(|(request, _)| request.ends_with("/configmaps/sidecar-data")));
}

#[tokio::test]
async fn reelected_leader_ignores_old_canary_events() {
    let waiting = json!({
        "name": "sidecar", "image": "", "imageID": "", "ready": false, "restartCount": 0,
        "state": {"waiting": {"reason": "ErrImagePull"}},
    });
    let pod = json!({
        "metadata": {"name": "web-1", "namespace": "a"},
        "spec": {"initContainers": [{"name": "sidecar", "image": "sidecar:1"}], "containers": []},
        "status": {"startTime": "2020-01-01T00:00:00Z", "initContainerStatuses": [waiting]},
    });
    let (client, requests) = testing::mock_api_server(vec![
        ("/api/v1/namespaces/a/pods", json!({"metadata": {"resourceVersion": "5"}, "items": []})),
        ("/api/v1/namespaces/a/pods?watch=5", json!({"type": "MODIFIED", "object": pod})),
    ]);
    let reconciler =
        Reconciler::new(client, Arc::new(Index::default()), testing::context(), "one".to_owned());
    let info =
        testing::add_policy(&reconciler.index, "a", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
    let mut policy = SidecarPolicy::clone(info.policy.as_ref().unwrap());
    policy.spec.injection.rollout = Some(Default::default());
    let canary_status =
        json!({"rollout": {"stableImage": "sidecar:0", "nextImage": "sidecar:1", "phase": "Canary"}});
    policy.status = serde_json::from_value(canary_status).unwrap();
    let info = PolicyInfo { policy: Ok(Arc::new(policy)), ..(*info).clone() };
    reconciler.index.policies.set(ObjectKey::new("a", "data"), Some(info));
    for _ in 0..2 {
        reconciler.reset();
        reconciler.advance_rollout(&ObjectKey::new("a", "data")).await.unwrap();
    }
    assert!(requests.lock().is_empty(), "the rollout is as it was");
}

#[tokio::test(start_paused = true)]
async fn revocation_overtakes_hanging_writes() {
    let (mock, requests) = testing::mock_api_server(Vec::new());
    let server = tower::service_fn(move |request: hyper::Request<kube::client::Body>| {
        let mock = mock.clone();
        async move {
            if request.uri().path().contains("/roles/") {
                std::future::pending::<()>().await;
            }
            mock.send(request).await
        }
    });
    let index = Arc::new(testing::empty_synced_index());
    let reconciler =
        Reconciler::new(Client::new(server, "a"), Arc::clone(&index), testing::context(), "one".to_owned());
    let (_leader, leading) = tokio::sync::watch::channel(true);
    tokio::spawn(crate::controller::run(Arc::new(reconciler), leading, Default::default()));
    for (generation, caller) in [(1, "shop/web"), (2, "shop/ops")] {
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy",
            "metadata": {"namespace": "a", "name": "mesh", "generation": generation},
            "spec": {"mesh": {"allow": [{"to": ["*"], "from": [caller]}]}},
        });
        let event = Event::Apply(serde_json::from_value(policy).unwrap());
        index.on_policies_changed(&index.policies.apply_event(event, PolicyInfo::parse));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(
            requests.lock().iter().any(|(_, body)| body["data"].to_string().contains(caller)),
            "{caller}"
        );
    }
}

#[tokio::test]
async fn cluster_status_confirms_no_older_generation() {
    let (reconciler, requests) = new_reconciler(json!({}));
    testing::add_pod(&reconciler.index, "a", "web", &[]);
    for (generation, namespace) in [(1, "a"), (2, "")] {
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "ClusterSidecarPolicy",
            "metadata": {"name": "mesh", "generation": generation}, "spec": {"mesh": {}},
        });
        let event = Event::Apply(serde_json::from_value(policy).unwrap());
        reconciler.index.cluster_policies.apply_event(event, ClusterPolicyInfo::parse);
        reconciler.reconcile(&ObjectKey::new(namespace, "cluster/mesh")).await.unwrap();
    }
    let requests = requests.lock();
    let (_, status) = requests.iter().find(|(request, _)| request.ends_with("/mesh/status")).unwrap();
    assert!(status.to_string().contains("not yet applied in every namespace"), "{status}");
}
