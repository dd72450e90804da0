//! Reads the ResourceQuotas, LimitRanges and OpenShift ID ranges that constrain a sidecar, from manifests and
//! from the cluster if one is reachable.

use std::{collections::BTreeMap, sync::Arc};

use crds::policy::SidecarPolicy;
use k8s_openapi::{
    api::core::v1::{LimitRange, Namespace, ResourceQuota},
    apimachinery::pkg::api::resource::Quantity,
};
use kube::{Api, Client, ResourceExt, api::ListParams};
use operator_diagnosis::{
    listing::{describe_scope, scoped_api},
    policy_source::{KubePolicySource, PolicySource},
};
use operator_injection::{
    index::{ComputeQuotaInfo, LimitRangeInfo},
    inject::{
        DEFAULT_CPU_LIMIT, DEFAULT_MEMORY_LIMIT_MIB, InjectSettings, cluster::ClusterInfo,
        openshift::IdRanges, validate::check_limit_range,
    },
};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    finding::Finding,
    manifests::documents::{Document, all_objects},
};

const MEMORY_LIMITS_QUOTA_KEY: &str = "limits.memory";

/// Reports how a namespace's ResourceQuotas and LimitRanges affect its sidecars.
pub(crate) async fn check_resource_limits(client: &Client, namespace: &str) -> Vec<Finding> {
    let params = ListParams::default();
    let quotas = Api::<ResourceQuota>::namespaced(client.clone(), namespace).list(&params).await;
    let mut findings = match quotas {
        Ok(quotas) => check_quotas(&quotas.items, namespace),
        Err(error) => vec![Finding::unknown("quotas", &error)],
    };
    match Api::<LimitRange>::namespaced(client.clone(), namespace).list(&params).await {
        Ok(ranges) => findings.extend(check_limit_ranges(client, ranges.items, namespace).await),
        Err(error) => findings.push(Finding::unknown("LimitRanges", &error)),
    }
    findings
}

fn check_quotas(quotas: &[ResourceQuota], namespace: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    if quotas.iter().cloned().filter_map(ComputeQuotaInfo::parse).any(|quota| quota.counts_cpu_limits) {
        let text = format!(
            "a quota in namespace {namespace} counts CPU limits: each sidecar in its scope uses {DEFAULT_CPU_LIMIT} of it"
        );
        findings.push(Finding::note(text));
    }
    for quota in quotas {
        let status = quota.status.clone().unwrap_or_default();
        let amount =
            |amounts: Option<BTreeMap<String, Quantity>>| Some(amounts?.remove(MEMORY_LIMITS_QUOTA_KEY)?.0);
        if let (Some(hard), Some(used)) = (amount(status.hard), amount(status.used)) {
            let text = format!(
                "quota {} in namespace {namespace} has {used} of {hard} memory limits in use: each \
                 sidecar adds {DEFAULT_MEMORY_LIMIT_MIB}Mi, unless its policy sets another limit",
                quota.name_any()
            );
            findings.push(Finding::note(text));
        }
    }
    if findings.is_empty() {
        let quotas = crds::pluralize(quotas.len(), "quota", "quotas");
        let text = format!("{quotas} in namespace {namespace}, none on CPU or memory limits");
        findings.push(Finding::ok(text));
    }
    findings
}

/// Checks each policy's sidecar resources against the LimitRanges. Returns no findings if no LimitRange
/// applies to containers.
async fn check_limit_ranges(client: &Client, ranges: Vec<LimitRange>, namespace: &str) -> Vec<Finding> {
    let ranges = ranges.into_iter().filter_map(LimitRangeInfo::parse);
    let Some(range) = ranges.reduce(LimitRangeInfo::intersect) else { return Vec::new() };
    let source = KubePolicySource { client: client.clone(), index: Arc::default() };
    let policies = match source.fetch_policies(namespace).await {
        Ok(policies) => policies,
        Err(error) => return vec![Finding::unknown("whether sidecars fit the LimitRanges", &error.source)],
    };
    let settings = InjectSettings::new("", "");
    let violations = |policy: &Arc<SidecarPolicy>| {
        let error = check_limit_range(policy, range, &settings).err()?;
        Some(Finding::error(format!("policy {}: {error}", policy.name_any())))
    };
    let violations: Vec<Finding> = policies.iter().filter_map(violations).collect();
    if violations.is_empty() {
        return vec![Finding::ok(format!("sidecars fit the LimitRanges of namespace {namespace}"))];
    }
    violations
}

/// Adds the ResourceQuotas, LimitRanges and ID ranges in `documents`. `namespace` is the default for documents
/// without one.
pub(crate) fn load_limits_from_manifests(cluster: &mut ClusterInfo, documents: &[Document], namespace: &str) {
    for object in all_objects(documents) {
        match object.get("kind").and_then(Value::as_str) {
            Some("ResourceQuota") => add_quotas(cluster, namespace, ResourceQuota::deserialize(object)),
            Some("LimitRange") => add_limit_ranges(cluster, namespace, LimitRange::deserialize(object)),
            Some("Namespace") => {
                if let Ok(object) = Namespace::deserialize(object)
                    && let Some(ranges) = IdRanges::from_annotations(object.annotations())
                {
                    cluster.set_id_ranges(&object.name_any(), Some(ranges));
                }
            }
            _ => {}
        }
    }
}

/// Adds the ResourceQuotas and LimitRanges of a namespace, or of all, from the cluster. Returns a finding for
/// each failed list request.
pub(crate) async fn load_limits_from_cluster(
    cluster: &mut ClusterInfo,
    client: &Client,
    namespace: Option<&str>,
) -> Vec<Finding> {
    let params = ListParams::default();
    let scope = describe_scope(namespace);
    let mut findings = Vec::new();
    match scoped_api::<ResourceQuota>(client, namespace).list(&params).await {
        Ok(quotas) => add_quotas(cluster, "", quotas),
        Err(error) => findings.push(Finding::unknown(&format!("quotas of {scope}"), &error)),
    }
    match scoped_api::<LimitRange>(client, namespace).list(&params).await {
        Ok(ranges) => add_limit_ranges(cluster, "", ranges),
        Err(error) => findings.push(Finding::unknown(&format!("LimitRanges of {scope}"), &error)),
    }
    findings
}

/// `default` is the namespace of a quota without one.
fn add_quotas(cluster: &mut ClusterInfo, default: &str, quotas: impl IntoIterator<Item = ResourceQuota>) {
    for quota in quotas {
        let namespace = quota.namespace().unwrap_or_else(|| default.to_owned());
        let Some(quota) = ComputeQuotaInfo::parse(quota) else { continue };
        cluster.add_quota(namespace, Arc::new(quota));
    }
}

fn add_limit_ranges(cluster: &mut ClusterInfo, default: &str, ranges: impl IntoIterator<Item = LimitRange>) {
    for range in ranges {
        let namespace = range.namespace().unwrap_or_else(|| default.to_owned());
        let Some(range) = LimitRangeInfo::parse(range) else { continue };
        cluster.add_limit_range(namespace, range);
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::{Request, Response};
    use kube::client::Body;
    use serde_json::json;

    use super::*;
    use crate::finding::Severity;

    #[tokio::test]
    async fn reports_quota_usage_and_limit_range_violation() {
        let server = tower::service_fn(|request: Request<Body>| {
            let limits = |memory: &str| json!({"injection": {"resources": {"limits": {"memory": memory}}}});
            let policy = |name: &str, spec: Value| json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": name, "namespace": "shop"}, "spec": spec});
            let items = match request.uri().path().rsplit('/').next() {
                Some("resourcequotas") => {
                    let amounts = |memory: &str| json!({"limits.memory": memory});
                    let status = json!({"hard": amounts("2Gi"), "used": amounts("1900Mi")});
                    json!([{"metadata": {"name": "team"}, "spec": {"hard": amounts("2Gi")}, "status": status}])
                }
                Some("limitranges") => {
                    let limits = json!([{"type": "Container", "max": {"memory": "200Mi"}}]);
                    json!([{"metadata": {"name": "small"}, "spec": {"limits": limits}}])
                }
                Some("sidecarpolicies") => json!([policy("fits", json!({})), policy("large", limits("1Gi"))]),
                _ => json!([]),
            };
            let list = json!({"metadata": {}, "items": items});
            let response = Response::new(Body::from(list.to_string().into_bytes()));
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let findings = check_resource_limits(&Client::new(server, "default"), "shop").await;
        let [quota, range] = &findings[..] else { panic!("{findings:?}") };
        assert!(
            quota.severity == Severity::Note && quota.text.contains("has 1900Mi of 2Gi memory limits in use"),
            "{quota}"
        );
        assert!(range.severity == Severity::Error && range.text.starts_with("policy large: "), "{range}");
    }
}
