//! Computes the Enforced condition, which reports traffic that bypasses a policy's TLS or client
//! authentication.

use crds::{captured::CapturedPort, names::annotations, policy::SidecarPolicySpec};
use operator_injection::{
    index::{Index, ObjectKey, PodInfo},
    inject::captured::{
        BypassedHostname, RedirectedServices, TLS_BYPASS_WARNING_SUFFIX,
        names::{CapturedHost, tls_originated_hosts},
    },
    listeners::describe_unprotected_ports,
};

use super::conditions::{ConditionStatus, ConditionUpdate, ConditionUpdates, pluralize};

const TLS_BYPASSED_REASON: &str = "TLSBypassed";

/// Sets the Enforced condition if traffic bypasses, or may bypass, the policy's TLS or authentication. A
/// confirmed bypass also sets Ready to False.
pub(super) fn report_bypasses(
    updates: &mut ConditionUpdates,
    policy: &ObjectKey,
    spec: &SidecarPolicySpec,
    index: &Index,
    domain: &str,
) {
    let mut messages = describe_unprotected_ports(spec);
    if let Some(message) = describe_plaintext_calls(policy, spec, index, domain) {
        messages.insert(0, message);
        updates.enforced =
            Some(ConditionUpdate::new(ConditionStatus::False, TLS_BYPASSED_REASON, messages.join(". ")));
        if updates.ready.status == ConditionStatus::True {
            let message = "pods call a hostname without the TLS that the policy configures: see Enforced";
            updates.ready = ConditionUpdate::new(ConditionStatus::False, TLS_BYPASSED_REASON, message);
        }
    } else if !messages.is_empty() {
        // The status is Unknown, because the operator cannot tell whether the application listens only on
        // loopback.
        let update =
            ConditionUpdate::new(ConditionStatus::Unknown, "ApplicationPortUnprotected", messages.join(". "));
        updates.enforced = Some(update);
    }
}

/// Returns a message if pods bypass the sidecar for a hostname that the policy adds TLS to. The message
/// counts those pods and describes the first one.
fn describe_plaintext_calls(
    policy: &ObjectKey,
    spec: &SidecarPolicySpec,
    index: &Index,
    domain: &str,
) -> Option<String> {
    let names = tls_originated_hosts(spec, &policy.namespace, domain);
    if names.is_empty() {
        return None;
    }
    let by_policy = index.pods_by_policy(&policy.namespace);
    let pods = by_policy.injected_pods(&policy.name).filter(|pod| !pod.terminating);
    let affected: Vec<_> = pods
        .filter_map(|pod| {
            Some((pod, names.iter().find(|name| !is_routed_through_sidecar(pod, name, index))?))
        })
        .collect();
    let (pod, name) = affected.iter().min_by_key(|(pod, _)| &pod.name)?;
    Some(format!(
        "{} a hostname in plaintext although the policy configures TLS for it, so the calls fail or are \
         unencrypted. In pod {}, {}",
        pluralize(affected.len(), "pod calls", "pods call"),
        pod.name,
        explain_bypass(pod, name)
    ))
}

fn is_routed_through_sidecar(pod: &PodInfo, name: &CapturedHost<'_>, index: &Index) -> bool {
    let annotation = |key: &str| pod.annotations.get(key).map_or("", String::as_str);
    let was_recreated = |(service, namespace): (&str, &str)| {
        let Some(current) = index.services.get(&ObjectKey::new(namespace, service)) else { return false };
        let redirected = RedirectedServices::from_annotation(annotation(annotations::REDIRECTED_SERVICES));
        redirected
            .iter()
            .any(|(owner, other, ips)| owner == namespace && other == service && ips != current.cluster_ips)
    };
    CapturedPort::parse_list(annotation(annotations::INTERCEPTED_PORTS))
        .iter()
        .any(|port| port.name == name.full_name())
        && !name.service.is_some_and(was_recreated)
}

fn explain_bypass(pod: &PodInfo, host: &CapturedHost<'_>) -> String {
    let mut skipped = BypassedHostname::from_annotations(&pod.annotations).into_iter();
    match skipped.find(|skipped| skipped.name.split(':').next() == Some(&host.short_name)) {
        Some(skipped) => format!(
            "{}. See \"Names that are not captured\" in docs/guides/capturing-services.md",
            skipped.describe().trim_end_matches(TLS_BYPASS_WARNING_SUFFIX)
        ),
        None => format!(
            "{} is called directly: the pod is older than its listener or Service. Restart the pod",
            host.short_name
        ),
    }
}

#[cfg(test)]
mod tests {
    use crds::policy::SidecarPolicy;
    use operator_injection::index::{MaybeParsed, PolicyInfo};
    use serde_json::json;

    use super::*;
    use crate::controller::{plan::plan, testing};

    const CLIENT: &str = "http: [{name: api, service: {name: api, port: 8080}, \
                          sites: [{name: main, backends: [{service: {name: api, port: 8080}}], tls: {identity: {}}}]}]";
    const CAPTURED: (&str, &str) =
        (annotations::INTERCEPTED_PORTS, "127.80.0.1:15480=api.shop.svc.cluster.local:8080");
    const SKIPPED: (&str, &str) = (
        annotations::NOT_INTERCEPTED_HOSTS,
        r#"[{"name":"api:8080","reason":"PortInUse","why":"container app uses port 8080 too"}]"#,
    );

    /// Plans a policy with this spec and one pod with these annotations.
    fn plan_conditions(spec: &str, annotations: &[(&str, &str)]) -> ConditionUpdates {
        let index = Index::default();
        let service = json!({"clusterIPs": ["10.96.0.9"], "ports": [{"port": 8080, "targetPort": 8443}]});
        testing::add_service_with_spec(&index, "shop", "api", &service);
        let mut policy = SidecarPolicy::new("web", serde_yaml::from_str(spec).unwrap());
        policy.metadata.namespace = Some("shop".to_owned());
        let info = PolicyInfo::parse(MaybeParsed(Ok(policy))).unwrap();
        index.policies.set(info.key.clone(), Some(info.clone()));
        testing::add_pod(
            &index,
            "shop",
            "web-1",
            &[&[(annotations::INJECTED_POLICY, "web")], annotations].concat(),
        );
        plan(&info, &index, &testing::context(), None).conditions
    }

    #[test]
    fn uncaptured_tls_name_is_not_ready() {
        for (annotations, cause) in [
            (&[SKIPPED][..], "In pod web-1, api:8080 is called directly: container app uses port 8080 too"),
            (&[], "Restart the pod"),
            (
                &[CAPTURED, (annotations::REDIRECTED_SERVICES, r#"{"shop/api":["10.96.0.1"]}"#)],
                "Restart the pod",
            ),
        ] {
            let ConditionUpdates { ready, enforced, .. } = plan_conditions(CLIENT, annotations);
            assert_eq!((ready.status, ready.reason), (ConditionStatus::False, TLS_BYPASSED_REASON));
            let enforced = enforced.unwrap();
            assert!(
                enforced.status == ConditionStatus::False && enforced.message.contains(cause),
                "{enforced:?}"
            );
        }
    }

    #[test]
    fn policy_without_bypass_is_ready() {
        let redirected = (annotations::REDIRECTED_SERVICES, r#"{"shop/api":["10.96.0.9"]}"#);
        let plain = "http: [{name: api, service: {name: api, port: 8080}}]";
        for updates in [plan_conditions(CLIENT, &[CAPTURED, redirected]), plan_conditions(plain, &[SKIPPED])]
        {
            assert_eq!((updates.ready.status, updates.enforced), (ConditionStatus::True, None));
        }
    }

    const IDENTITY: &str = "address: 0.0.0.0, tls: {identity: {accounts: [shop/web]}}";

    fn server_spec(fields: &str, backend: &str) -> String {
        format!(
            "http: [{{name: in, port: 8443, {fields}, sites: [{{name: app, backends: [{{addresses: ['{backend}']}}]}}]}}]"
        )
    }

    #[test]
    fn reports_unprotected_application_port() {
        for spec in [
            server_spec(IDENTITY, "127.0.0.1:8080"),
            server_spec(
                "address: '::', tls: {selfSigned: {hosts: [a]}, clientCa: {secret: {name: ca}}}",
                "[::1]:8080",
            ),
            server_spec(
                "address: 0.0.0.0, authentication: {apiKeys: {secret: {name: keys}}}",
                "127.0.0.1:8080",
            ),
            format!(
                "tcp: [{{name: in, port: 8443, {IDENTITY}, backends: [{{addresses: ['127.0.0.1:8080']}}]}}]"
            ),
        ] {
            let ConditionUpdates { ready, enforced, .. } = plan_conditions(&spec, &[]);
            let enforced = enforced.unwrap();
            assert_eq!((ready.status, enforced.status), (ConditionStatus::True, ConditionStatus::Unknown));
            assert!(enforced.message.contains("own port 8080 bypasses"), "{enforced:?}");
        }
    }

    #[test]
    fn ignores_listener_without_application_port() {
        for spec in [
            server_spec(IDENTITY, "unix:/run/app.sock"),
            server_spec(IDENTITY, "127.0.0.1:15470"),
            server_spec(IDENTITY, "10.0.0.1:8080"),
            server_spec("address: 0.0.0.0", "127.0.0.1:8080"),
            server_spec("tls: {identity: {accounts: [shop/web]}}", "127.0.0.1:8080"),
        ] {
            assert_eq!(plan_conditions(&spec, &[]).enforced, None, "{spec}");
        }
    }
}
