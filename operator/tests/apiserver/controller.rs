//! The controller reconciles policies into ConfigMaps, RBAC objects and status, and corrects drift.

use std::time::Instant;

use anyhow::Context;
use crds::policy::{ClusterSidecarPolicy, SidecarPolicy};
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::{
    core::v1::{ConfigMap, Namespace, Pod, Service},
    discovery::v1::EndpointSlice,
    events::v1::Event,
    rbac::v1::{Role, RoleBinding},
};
use kube::{
    Api,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
    runtime::{WatchStreamExt, watcher},
};
use operator_injection::inject::{PlatformInfo, template};
use serde_json::json;

use super::support::*;

fn config_yaml(config_map: &ConfigMap) -> &str {
    config_map.data.as_ref().and_then(|data| data.get("sidecar.v8.yaml")).map_or("", String::as_str)
}

#[tokio::test]
async fn reconcile_creates_config_rbac_and_status() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("basic").await?;
    create_service(&client, &ns, "web", ("http", 80)).await?;
    create(&client, &ns, &policy("data", "[{service: {name: web, port: 80}}]")?).await?;
    let config_map: ConfigMap = wait_for_object(&client, &ns, "sidecar-data", "configured", |config_map| {
        config_yaml(config_map).contains("portName: http")
    })
    .await?;
    assert!(config_yaml(&config_map).contains("generation: 1"), "{config_map:?}");
    wait_for_condition(&client, &ns, "data", "Ready", ("True", "Applied")).await?;
    let bindings = Api::<RoleBinding>::namespaced(client.clone(), &ns);
    assert!(bindings.get_opt("sidecar-data").await?.is_none(), "no ServiceAccount needs permissions yet");

    let applied = Api::<SidecarPolicy>::namespaced(client.clone(), &ns).get("data").await?;
    let hash = template::template_hash_for_policy(
        &applied,
        &Default::default(),
        PlatformInfo::UNCONSTRAINED,
        &injection_settings(),
    )?;
    let injected = ("sidecar.io/injected-policy", "data");
    let account = ("sidecar.io/service-account", "runner");
    create_pod(&client, &ns, "current", "data", &[injected, account, ("sidecar.io/shape-hash", &hash)])
        .await?;
    create_pod(&client, &ns, "outdated", "data", &[injected, account, ("sidecar.io/shape-hash", "0")])
        .await?;
    create_pod(&client, &ns, "missed", "data", &[]).await?;
    create_pod(&client, &ns, "unmatched", "other", &[]).await?;
    wait_for_object::<SidecarPolicy>(&client, &ns, "data", "pods are counted", |policy| {
        let pods = policy.status.as_ref().map(|status| status.pods).unwrap_or_default();
        (pods.matched, pods.current, pods.outdated, pods.missed) == (3, 1, 1, 1)
    })
    .await?;

    // The pods can read only their ConfigMap and the EndpointSlices of their namespace.
    wait_for_object::<RoleBinding>(&client, &ns, "sidecar-data", "bound", |_| true).await?;
    let runner = server.client_as(Some(&format!("system:serviceaccount:{ns}:runner"))).await?;
    let description = "the permissions take effect";
    let config_maps = Api::<ConfigMap>::namespaced(runner.clone(), &ns);
    testkit::eventually(WAIT_TIMEOUT, description, async || Ok(Some(config_maps.get("sidecar-data").await?)))
        .await?;
    Api::<EndpointSlice>::namespaced(runner.clone(), &ns).list(&ListParams::default()).await?;
    assert!(config_maps.list(&ListParams::default()).await.is_err());
    assert!(Api::<Service>::namespaced(runner, &ns).list(&ListParams::default()).await.is_err());

    // None of the changes above should have rewritten the ConfigMap.
    let latest = Api::<ConfigMap>::namespaced(client, &ns).get("sidecar-data").await?;
    assert_eq!(latest.metadata.resource_version, config_map.metadata.resource_version);
    Ok(())
}

#[tokio::test]
async fn reconcile_tracks_service_creation_and_port_changes() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("later").await?;
    create(&client, &ns, &policy("data", "[{service: {name: web, port: 80}}]")?).await?;
    let condition =
        wait_for_condition(&client, &ns, "data", "ResolvedRefs", ("False", "ServiceNotFound")).await?;
    assert!(condition.message.contains(&format!("Service {ns}/web does not exist")), "{condition:?}");
    wait_for_condition(&client, &ns, "data", "Ready", ("False", "UnresolvedRefs")).await?;
    wait_for_object::<ConfigMap>(&client, &ns, "sidecar-data", "reason is recorded", |config_map| {
        config_yaml(config_map).contains("unresolved") && config_yaml(config_map).contains("does not exist")
    })
    .await?;

    create_service(&client, &ns, "web", ("first", 80)).await?;
    wait_for_object::<ConfigMap>(&client, &ns, "sidecar-data", "resolved", |config_map| {
        config_yaml(config_map).contains("portName: first")
    })
    .await?;
    wait_for_condition(&client, &ns, "data", "Ready", ("True", "Applied")).await?;

    let services = Api::<Service>::namespaced(client.clone(), &ns);
    let ports = |port: u16| json!([{"name": "second", "port": port, "targetPort": 8080}]);
    let patch = |port| {
        Patch::Json::<()>(
            serde_json::from_value(json!([{"op": "replace", "path": "/spec/ports", "value": ports(port)}]))
                .unwrap(),
        )
    };
    services.patch("web", &PatchParams::default(), &patch(80)).await?;
    wait_for_object::<ConfigMap>(&client, &ns, "sidecar-data", "renamed", |config_map| {
        config_yaml(config_map).contains("portName: second")
    })
    .await?;
    services.patch("web", &PatchParams::default(), &patch(81)).await?;
    let condition =
        wait_for_condition(&client, &ns, "data", "ResolvedRefs", ("False", "PortNotFound")).await?;
    assert!(condition.message.contains("81 (second)"), "{condition:?}");
    Ok(())
}

#[tokio::test]
async fn cross_namespace_reference_requires_export_annotation() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("user").await?;
    let storage = server.create_namespace("storage").await?;
    create_service(&client, &storage, "minio", ("api", 9000)).await?;
    let backends = format!("[{{service: {{name: minio, namespace: {storage}, port: 9000}}}}]");
    create(&client, &ns, &policy("data", &backends)?).await?;
    create_pod(
        &client,
        &ns,
        "pod",
        "data",
        &[("sidecar.io/injected-policy", "data"), ("sidecar.io/service-account", "runner")],
    )
    .await?;
    let condition =
        wait_for_condition(&client, &ns, "data", "ResolvedRefs", ("False", "RefNotPermitted")).await?;
    let remedy = format!("annotation sidecar.io/export-to of Namespace {storage}");
    assert!(condition.message.contains(&remedy), "{condition:?}");
    let exported = crds::names::cross_namespace_role_name(&ns, "data");
    assert!(Api::<Role>::namespaced(client.clone(), &storage).get_opt(&exported).await?.is_none());

    let namespaces = Api::<Namespace>::all(client.clone());
    let export_patch = |value: Option<&str>| {
        Patch::Merge(json!({"metadata": {"annotations": {"sidecar.io/export-to": value}}}))
    };
    namespaces.patch(&storage, &PatchParams::default(), &export_patch(Some(&ns))).await?;
    wait_for_condition(&client, &ns, "data", "Ready", ("True", "Applied")).await?;
    let binding: RoleBinding = wait_for_object(&client, &storage, &exported, "bound", |_| true).await?;
    let subject = binding.subjects.context("subjects")?.remove(0);
    assert_eq!((subject.name.as_str(), subject.namespace.as_deref()), ("runner", Some(ns.as_str())));
    wait_for_object::<ConfigMap>(&client, &ns, "sidecar-data", "resolved", |config_map| {
        config_yaml(config_map).contains("portName: api")
    })
    .await?;

    namespaces.patch(&storage, &PatchParams::default(), &export_patch(None)).await?;
    wait_for_deletion::<RoleBinding>(&client, &storage, &exported).await?;
    wait_for_deletion::<Role>(&client, &storage, &exported).await?;
    wait_for_condition(&client, &ns, "data", "ResolvedRefs", ("False", "RefNotPermitted")).await?;
    Ok(())
}

#[tokio::test]
async fn reconcile_reverts_and_reports_manual_edits() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("broken").await?;
    create(&client, &ns, &policy("data", "[{addresses: ['10.0.0.1:80']}]")?).await?;
    wait_for_condition(&client, &ns, "data", "Ready", ("True", "Applied")).await?;
    let config_maps = Api::<ConfigMap>::namespaced(client.clone(), &ns);
    let original = config_yaml(&config_maps.get("sidecar-data").await?).to_owned();

    let labels = json!({"team": "data", "app.kubernetes.io/managed-by": null});
    let edits = [
        json!({"data": {"sidecar.v8.yaml": "broken", "theirs": "kept"}}),
        json!({"data": {"sidecar.v8.yaml": null}}),
        json!({"metadata": {"labels": labels}}),
    ];
    for edit in edits {
        let started = Instant::now();
        config_maps.patch("sidecar-data", &PatchParams::default(), &Patch::Merge(&edit)).await?;
        let config_map: ConfigMap =
            wait_for_object(&client, &ns, "sidecar-data", "repaired", |config_map: &ConfigMap| {
                let managed = config_map
                    .metadata
                    .labels
                    .as_ref()
                    .and_then(|labels| labels.get("app.kubernetes.io/managed-by"));
                config_yaml(config_map) == original && managed.is_some()
            })
            .await?;
        assert!(started.elapsed().as_secs() < 10, "{:?}", started.elapsed());
        assert_eq!(config_map.data.context("data")?.get("theirs").map(String::as_str), Some("kept"));
    }
    delete::<ConfigMap>(&client, &ns, "sidecar-data").await?;
    wait_for_object::<ConfigMap>(&client, &ns, "sidecar-data", "restored", |config_map| {
        config_yaml(config_map) == original
    })
    .await?;
    delete::<Role>(&client, &ns, "sidecar-data").await?;
    wait_for_object::<Role>(&client, &ns, "sidecar-data", "restored", |_| true).await?;

    let events = Api::<Event>::namespaced(client, &ns);
    testkit::eventually(WAIT_TIMEOUT, "the repair is reported", async || {
        let events = events.list(&ListParams::default()).await?;
        let reported = events.items.iter().any(|event| event.reason.as_deref() == Some("Repaired"));
        // Only the leader writes.
        let mut writers: Vec<_> =
            events.items.iter().filter_map(|event| event.reporting_instance.clone()).collect();
        writers.dedup();
        anyhow::ensure!(writers.len() <= 1, "more than one replica wrote events: {writers:?}");
        Ok(reported.then_some(()))
    })
    .await
}

#[tokio::test]
async fn reconcile_leaves_unowned_object_untouched() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("taken").await?;
    let unowned: ConfigMap =
        serde_json::from_value(json!({"metadata": {"name": "sidecar-data"}, "data": {"theirs": "kept"}}))?;
    create(&client, &ns, &unowned).await?;
    let config_maps = Api::<ConfigMap>::namespaced(client.clone(), &ns);
    let before = config_maps.get("sidecar-data").await?;
    create(&client, &ns, &policy("data", "[{addresses: ['10.0.0.1:80']}]")?).await?;
    let condition = wait_for_condition(&client, &ns, "data", "Ready", ("False", "NameTaken")).await?;
    assert!(condition.message.contains(&format!("ConfigMap {ns}/sidecar-data")), "{condition:?}");
    let after = config_maps.get("sidecar-data").await?;
    assert_eq!(after.data, unowned.data);
    assert_eq!(after.metadata, before.metadata);

    delete::<ConfigMap>(&client, &ns, "sidecar-data").await?;
    wait_for_condition(&client, &ns, "data", "Ready", ("True", "Applied")).await?;
    Ok(())
}

#[tokio::test]
async fn status_writes_are_throttled_and_converge() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("rate").await?;
    create(&client, &ns, &policy("data", "[{addresses: ['10.0.0.1:80']}]")?).await?;
    wait_for_condition(&client, &ns, "data", "Ready", ("True", "Applied")).await?;
    let api = Api::<SidecarPolicy>::namespaced(client.clone(), &ns);
    let started_at = Instant::now();
    let mut changes = watcher(api, watcher::Config::default()).applied_objects().boxed();
    let mut pods = 0;
    let mut writes = Vec::new();
    let mut status = changes.try_next().await?.and_then(|policy| policy.status);
    let count_all_pods = async {
        while writes.len() < 3 || status.as_ref().is_none_or(|status| status.pods.matched < pods) {
            // Create more pods after each write, so that there is always another update pending.
            while pods < 5 * u32::try_from(writes.len() + 1)?.min(3) {
                create_pod(&client, &ns, &format!("pod-{pods}"), "data", &[]).await?;
                pods += 1;
            }
            let next = changes.try_next().await?.context("the watch ended")?.status;
            if next != status {
                writes.push(started_at.elapsed());
                status = next;
            }
        }
        anyhow::Ok(())
    };
    testkit::timeout_or_panic(WAIT_TIMEOUT, "all pods are counted", count_all_pods).await?;
    // The limit is one write per five seconds. A late watch event shortens the next gap, so count from the start.
    assert!(writes.iter().zip(0..).all(|(at, earlier)| at.as_millis() >= earlier * 4_500), "{writes:?}");
    Ok(())
}

#[tokio::test]
async fn name_conflict_elsewhere_does_not_block_reconcile() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("own").await?;
    let exports = [("sidecar.io/export-to".to_owned(), ns.clone())].into();
    let storage = server.create_annotated_namespace("foreign", exports).await?;
    let exported = crds::names::cross_namespace_role_name(&ns, "data");
    let unowned: Role = serde_json::from_value(json!({"metadata": {"name": exported}}))?;
    create(&client, &storage, &unowned).await?;
    create_service(&client, &storage, "minio", ("api", 9000)).await?;
    create_pod(
        &client,
        &ns,
        "pod",
        "data",
        &[("sidecar.io/injected-policy", "data"), ("sidecar.io/service-account", "runner")],
    )
    .await?;
    let backends = format!("[{{service: {{name: minio, namespace: {storage}, port: 9000}}}}]");
    create(&client, &ns, &policy("data", &backends)?).await?;

    let condition = wait_for_condition(&client, &ns, "data", "Ready", ("False", "NameTaken")).await?;
    assert!(condition.message.contains(&exported), "{condition:?}");
    wait_for_object::<RoleBinding>(&client, &ns, "sidecar-data", "bound", |_| true).await?;
    let bindings = Api::<RoleBinding>::namespaced(client.clone(), &storage);
    assert!(bindings.get_opt(&exported).await?.is_none(), "an unowned Role must not be bound to any account");
    let role = Api::<Role>::namespaced(client, &storage).get(&exported).await?;
    assert_eq!(role.metadata.labels, None);
    Ok(())
}

#[tokio::test]
async fn cluster_policy_applies_only_where_pods_exist() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let used = server.create_namespace("used").await?;
    let other = server.create_namespace("bare").await?;
    let storage = server.create_namespace("objects").await?;
    create_service(&client, &storage, "minio", ("api", 9000)).await?;
    let namespaces = Api::<Namespace>::all(client.clone());
    let export_patch = json!({"metadata": {"annotations": {"sidecar.io/export-to": used}}});
    namespaces.patch(&storage, &PatchParams::default(), &Patch::Merge(export_patch)).await?;
    for namespace in [&used, &other] {
        let label = json!({"metadata": {"labels": {"cluster-policy-test": "yes"}}});
        namespaces.patch(namespace, &PatchParams::default(), &Patch::Merge(label)).await?;
    }
    let backends = json!([{"service": {"name": "minio", "namespace": storage, "port": 9000}}]);
    let policy: ClusterSidecarPolicy = serde_json::from_value(json!({
        "apiVersion": "sidecar.io/v1alpha1", "kind": "ClusterSidecarPolicy", "metadata": {"name": "objects"},
        "spec": {
            "namespaceSelector": {"matchLabels": {"cluster-policy-test": "yes"}},
            "http": [{"name": "minio", "port": 9000, "sites": [{"name": "main", "backends": backends}]}],
        },
    }))?;
    let policies = Api::<ClusterSidecarPolicy>::all(client.clone());
    policies.create(&PostParams::default(), &policy).await?;
    let wait_ready = async |description: &str, matched: u32| {
        testkit::eventually(WAIT_TIMEOUT, description, async || {
            let status = policies.get("objects").await?.status.unwrap_or_default();
            let wait_ready = status.conditions.iter().find(|condition| condition.type_ == "Ready");
            let is_ready = wait_ready.is_some_and(|wait_ready| wait_ready.status == "True");
            Ok((is_ready && status.pods.matched == matched).then_some(()))
        })
        .await
    };
    wait_ready("the policy is ready without pods", 0).await?;

    let injected =
        [("sidecar.io/injected-policy", "cluster/objects"), ("sidecar.io/service-account", "runner")];
    create_pod(&client, &used, "pod", "none", &injected).await?;
    let config_map: ConfigMap =
        wait_for_object(&client, &used, "cluster-sidecar-objects", "configured", |config_map| {
            config_yaml(config_map).contains("portName: api")
        })
        .await?;
    assert_eq!(config_map.metadata.labels.context("labels")?["sidecar.io/policy"], "cluster_objects");
    let exported = format!("cluster-sidecar.{used}.objects");
    wait_for_object::<RoleBinding>(&client, &storage, &exported, "bound", |_| true).await?;
    wait_ready("the pod is counted", 1).await?;
    let config_maps = Api::<ConfigMap>::namespaced(client.clone(), &other);
    assert!(config_maps.get_opt("cluster-sidecar-objects").await?.is_none(), "no pod there has opted in");

    delete::<Pod>(&client, &used, "pod").await?;
    wait_for_deletion::<ConfigMap>(&client, &used, "cluster-sidecar-objects").await?;
    wait_ready("the pod is no longer counted", 0).await?;
    policies.delete("objects", &DeleteParams::default()).await?;
    Ok(())
}

#[tokio::test]
async fn combined_config_retains_deleted_policy_across_edits() -> anyhow::Result<()> {
    let (server, client) = cluster_with_controller().await?;
    let ns = server.create_namespace("together").await?;
    let policies = Api::<SidecarPolicy>::namespaced(client.clone(), &ns);
    let listener = |name: &str, port: u16| json!({"name": name, "port": port, "sites": [{"name": "main", "backends": [{"addresses": ["10.0.0.1:80"]}]}]});
    // The first name parses as a number in YAML, and the two together exceed the length limit of a label.
    let main = "2026";
    let extra = "object-storage-of-the-platform-for-all-teams-in-europe-west";
    for (name, combine, port) in [(main, false, 8_000), (extra, true, 9_100)] {
        let spec = json!({"combine": combine, "http": [listener(&format!("to-{port}"), port)]});
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": name}, "spec": spec,
        });
        policies.create(&PostParams::default(), &serde_json::from_value(policy)?).await?;
    }
    let both = format!("{main}+{extra}");
    create_pod(&client, &ns, "pod", "none", &[("sidecar.io/injected-policy", &both)]).await?;
    let object = crds::names::policy_object_name(&both);
    let wait_for_config = async |ports: &'static [&'static str]| {
        wait_for_object::<ConfigMap>(&client, &ns, &object, "has these listeners", move |config_map| {
            ports.iter().all(|port| config_yaml(config_map).contains(port))
        })
        .await
    };
    wait_for_config(&["port: 8000", "port: 9100", "name: '2026'"]).await?;
    policies.delete(extra, &DeleteParams::default()).await?;
    let edit = json!({"spec": {"http": [listener("to-8001", 8_001)]}});
    policies.patch(main, &PatchParams::default(), &Patch::Merge(edit)).await?;
    let config_map = wait_for_config(&["port: 8001", "port: 9100"]).await?;
    assert!(!config_yaml(&config_map).contains("port: 8000"), "{config_map:?}");
    Ok(())
}
