//! `check`, `status` and `explain` describe a mesh, and predict the effect of changing it.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Workstation, pod};
use crate::support::transparent_pod;

fn policy(spec: &Value) -> Value {
    json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "mesh"}, "spec": spec})
}

/// Creates a mesh with the pod `web`, which has a port clash, and the redirected pod `vault`. The Service `cart`
/// selects a pod without a sidecar, and a NetworkPolicy blocks the tunnel of `web`.
async fn setup() -> Result<Workstation> {
    let workstation = Workstation::new().await?;
    let clash = r#"[{"name":"cart:80","reason":"PortInUse","why":"the pod uses that port"}]"#;
    let meshed = |name: &str, capture: &str, bypassed: &str| {
        let annotations = json!({
            "sidecar.io/injected-policy": "mesh", "sidecar.io/mesh": json!({"capture": capture}).to_string(),
            "sidecar.io/not-captured": bypassed,
        });
        pod(&json!({"name": name, "labels": {"app": name}, "annotations": annotations}))
    };
    workstation.create(&[
        policy(&json!({"capture": "HostsFile", "mesh": {}})),
        meshed("web", "HostsFile", clash),
        meshed("vault", "Transparent", ""),
        pod(&json!({"name": "cart", "labels": {"app": "cart"}})),
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "cart"},
            "spec": {"selector": {"app": "cart"}, "ports": [{"port": 80}]},
        }),
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "lock"},
            "spec": {"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"ports": [{"port": 80}]}]},
        }),
    ])?;
    Ok(workstation)
}

/// Runs a command, and fails unless it prints each of `expected` in this order.
fn assert_prints(workstation: &Workstation, line: &str, expected: &[&str]) -> Result<()> {
    let output = workstation.kubectl(line)?;
    let mut rest = output.stdout.as_str();
    for text in expected {
        rest = rest.split_once(text).ok_or_else(|| anyhow::anyhow!("{line}: no {text:?} in {output:#?}"))?.1;
    }
    Ok(())
}

#[tokio::test]
async fn commands_describe_mesh() -> Result<()> {
    let workstation = setup().await?;
    let findings = [
        "in pod web, cart:80 is called directly",
        "NetworkPolicy lock blocks port 15472 in the ingress of web",
    ];
    assert_prints(&workstation, "sidecar check -n $NS", &findings)?;
    assert_prints(&workstation, "sidecar status -n $NS", &["mesh: Redirect", "mesh: HostsFile"])?;
    assert_prints(
        &workstation,
        "sidecar explain web -n $NS",
        &["mesh:           HostsFile", "not captured:   cart:80"],
    )
}

#[tokio::test]
async fn proposed_change_names_affected_pods() -> Result<()> {
    let workstation = setup().await?;
    let strict = json!({"mode": "Strict", "namespaces": ["typo"], "exclude": ["crat"], "open": [{"to": ["wbe"], "ports": [80]}]});
    let strict_findings = [
        "/wbe does not exist",
        "namespace typo does not exist",
        "/crat does not exist",
        "would not call pod cart of Service cart",
        "NetworkPolicy lock blocks",
    ];
    for (spec, expected) in [
        (json!({"capture": "HostsFile", "mesh": strict}), &strict_findings[..]),
        (json!({}), &["note", "mesh is removed: pod"]),
        (json!({"capture": "HostsFile", "mesh": {}}), &["is valid"]),
    ] {
        fs::write(workstation.path("policy.json"), policy(&spec).to_string())?;
        assert_prints(&workstation, "sidecar check -n $NS -f policy.json", expected)?;
    }
    Ok(())
}

#[tokio::test]
async fn zone_preference_needs_zone_label() -> Result<()> {
    let workstation = setup().await?;
    let running = json!({"status": {"podIP": "127.0.0.1", "podIPs": [{"ip": "127.0.0.1"}]}});
    let zonal = json!({"spec": {"trafficDistribution": "PreferClose"}});
    let labeled = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "a"}}});
    for (object, patch, is_reported) in [
        ("pod web --subresource status", running, false),
        ("service cart", zonal, true),
        ("pod web", labeled, false),
    ] {
        fs::write(workstation.path("patch.json"), patch.to_string())?;
        assert_prints(&workstation, &format!("patch {object} -n $NS --patch-file patch.json"), &["patched"])?;
        let output = workstation.kubectl("sidecar check -n $NS")?;
        ensure!(
            output.stdout.contains("web ignore the zone preference of Service cart") == is_reported,
            "{output:?}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn suggested_network_policy_is_accepted() -> Result<()> {
    let workstation = setup().await?;
    let suggested = workstation.kubectl("sidecar check --network-policy -n $NS")?;
    ensure!(suggested.stdout.starts_with("# Cut off: in pod web, cart:80"), "{suggested:?}");
    fs::write(workstation.path("suggested.yaml"), &suggested.stdout)?;
    assert_prints(&workstation, "apply -f suggested.yaml", &["sidecar-mesh-mesh created"])?;
    let checked = workstation.kubectl("sidecar check --network-policy -n kube-public")?;
    ensure!(!checked.succeeded && checked.stderr.contains("has a mesh"), "{checked:?}");
    Ok(())
}

#[tokio::test]
async fn proposed_cluster_policy_names_missing_accounts() -> Result<()> {
    let workstation = Workstation::new().await?;
    workstation
        .create(&[json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "api"}})])?;
    let own = workstation.namespace.as_str();
    for (selected, to, from, expected) in [
        (own, "apii", "api", "ServiceAccount apii does not exist in any selected namespace"),
        ("kube-public", "api", "api", "ServiceAccount api does not exist in any selected namespace"),
        (own, "api", "wbe", "/wbe does not exist"),
        (own, "api", "api", "is valid"),
    ] {
        let mut policy = policy(&json!({
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": selected}},
            "mesh": {"allow": [{"to": [to], "from": [format!("{own}/{from}")]}]},
        }));
        policy["kind"] = json!("ClusterSidecarPolicy");
        fs::write(workstation.path("policy.json"), policy.to_string())?;
        assert_prints(&workstation, "sidecar check -n $NS -f policy.json", &[expected])?;
    }
    Ok(())
}

#[tokio::test]
async fn proposed_policy_takes_no_pod_out_of_mesh() -> Result<()> {
    let workstation = setup().await?;
    for priority in [0, 1] {
        let mut store = policy(&json!({"priority": priority, "kv": {}}));
        store["metadata"]["name"] = json!("store");
        fs::write(workstation.path("policy.json"), store.to_string())?;
        let output = workstation.kubectl("sidecar check -n $NS -f policy.json")?;
        ensure!(output.succeeded && output.stdout.contains("store+mesh"), "{output:?}");
    }
    Ok(())
}

#[tokio::test]
async fn strict_mode_must_open_load_balancer() -> Result<()> {
    let workstation = Workstation::new().await?;
    let annotations =
        json!({"sidecar.io/injected-policy": "mesh", "sidecar.io/mesh": r#"{"capture":"Transparent"}"#});
    workstation.create(&[
        policy(&json!({"capture": "Redirect", "mesh": {}})),
        pod(&json!({"name": "web", "labels": {"app": "web"}, "annotations": annotations})),
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]},
        }),
    ])?;
    let error = ["BAD", "Service web (type LoadBalancer)", "add 8080 to mesh.open"];
    for (port, expected) in [(8080, &["is valid"][..]), (80, &error)] {
        let strict =
            policy(&json!({"capture": "Redirect", "mesh": {"mode": "Strict", "open": [{"ports": [port]}]}}));
        fs::write(workstation.path("policy.json"), strict.to_string())?;
        assert_prints(&workstation, "sidecar check -n $NS -f policy.json", expected)?;
    }
    let mistake = "spec.mesh.open[0].ports: 80 is the port of Service web; write 8080";
    assert_prints(&workstation, "sidecar check -n $NS -f policy.json", &[mistake])?;
    assert_prints(&workstation, "apply -n $NS -f policy.json", &["configured"])?;
    assert_prints(&workstation, "sidecar check -n $NS", &[error[1], "Service web has no endpoints"])?;
    fs::write(workstation.path("policy.json"), policy(&json!({})).to_string())?;
    assert_prints(
        &workstation,
        "sidecar check -n $NS -f policy.json",
        &["BAD", "pod web will stay in Strict mode"],
    )
}

#[tokio::test]
async fn strict_mode_must_open_ports_that_api_server_calls() -> Result<()> {
    let workstation = Workstation::new().await?;
    let name = &workstation.namespace;
    let service = json!({"namespace": name, "name": "hook"});
    // Without rules or custom resources, the shared API server never makes these calls.
    let webhook = |kind: &str| {
        json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name},
            "webhooks": [{
                "name": "hook.example.com", "clientConfig": {"service": service}, "sideEffects": "None", "admissionReviewVersions": ["v1"],
            }],
        })
    };
    let crd = format!("hooks.{name}.example.com");
    workstation.create(&[
        policy(&json!({"capture": "Redirect", "mesh": {}})),
        transparent_pod("hook", "mesh"),
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "hook"},
            "spec": {"selector": {"app": "hook"}, "ports": [{"port": 443, "targetPort": 8443}]},
        }),
        webhook("MutatingWebhookConfiguration"),
        webhook("ValidatingWebhookConfiguration"),
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": crd},
            "spec": {
                "group": format!("{name}.example.com"), "scope": "Cluster", "names": {"plural": "hooks", "kind": "Hook"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
                "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {"service": service}, "conversionReviewVersions": ["v1"]}},
            },
        }),
    ])?;
    let fix = "add {to: [default], ports: [8443]} to mesh.open";
    let error = ["BAD", &crd, "MutatingWebhookConfiguration", "ValidatingWebhookConfiguration", fix];
    for (open, expected) in
        [(json!([{"ports": [8443]}]), &["is valid"][..]), (json!([{"ports": [9090]}]), &error)]
    {
        let strict = policy(&json!({"capture": "Redirect", "mesh": {"mode": "Strict", "open": open}}));
        fs::write(workstation.path("policy.json"), strict.to_string())?;
        assert_prints(&workstation, "sidecar check -n $NS -f policy.json", expected)?;
    }
    assert_prints(&workstation, "apply -n $NS -f policy.json", &["configured"])?;
    assert_prints(&workstation, "sidecar check -n $NS", &error)?;

    let api_service = json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": "v1.example.com"},
        "spec": {"service": service},
    });
    fs::write(workstation.path("api.json"), api_service.to_string())?;
    assert_prints(&workstation, "sidecar check -f api.json", &["BAD", "APIService v1.example.com", fix])
}
