mod redirect;
mod service;

use std::sync::Arc;

use crds::{
    names::annotations,
    policy::{CaptureMode, SidecarPolicy},
};
use serde_json::{Value, json};

use super::{BypassedHostname, detect::UNPRIVILEGED_PORT_SYSCTL};
use crate::inject::{
    InjectDecision, InjectRequest, InjectSettings, PlatformInfo, inject,
    services::{ServiceInfo, ServiceInfoSource},
    tests::{apply_patch, policy},
    uninject::without_sidecar,
};

/// An in-memory Service lookup, keyed by namespace and name.
#[derive(Default)]
pub(super) struct FakeServices {
    pub(super) services: Vec<(&'static str, &'static str, Arc<ServiceInfo>)>,
    pub(super) forbids_net_admin: bool,
}

impl ServiceInfoSource for FakeServices {
    fn find(&self, client_namespace: &str, service_namespace: &str, name: &str) -> Option<Arc<ServiceInfo>> {
        let mut matching = self
            .services
            .iter()
            .filter(|_| client_namespace == service_namespace || service_namespace != "private");
        matching
            .find(|(entry_namespace, entry_name, _)| {
                (*entry_namespace, *entry_name) == (service_namespace, name)
            })
            .map(|(_, _, service)| Arc::clone(service))
    }

    fn list_in_namespace(&self, namespace: &str) -> Vec<(String, Arc<ServiceInfo>)> {
        let matching = self.services.iter().filter(|(entry_namespace, _, _)| *entry_namespace == namespace);
        matching.map(|(_, name, service)| ((*name).to_owned(), Arc::clone(service))).collect()
    }

    fn endpoint_ports(&self, _: &str, name: &str) -> Vec<(String, u16)> {
        Vec::from_iter((name == "members").then(|| (String::new(), 7000)))
    }

    fn allows_net_admin(&self, _: &str) -> bool {
        !self.forbids_net_admin
    }
}

pub(super) fn fake_services() -> FakeServices {
    let service = |namespace, name, spec: Value| {
        let info = ServiceInfo::parse(serde_json::from_value(json!({"spec": spec})).unwrap()).unwrap();
        (namespace, name, Arc::new(info))
    };
    let services = vec![
        service(
            "analytics",
            "backend",
            json!({"clusterIPs": ["10.96.0.10"], "ports": [{"port": 80, "targetPort": 8080}, {"name": "metrics", "port": 9090}]}),
        ),
        service(
            "analytics",
            "web",
            json!({"selector": {"app": "web"}, "ports": [{"port": 8000, "targetPort": 3000}]}),
        ),
        service(
            "analytics",
            "members",
            json!({"clusterIP": "None", "clusterIPs": ["None"], "selector": {"app": "web"}, "ports": [{"port": 7000, "targetPort": "peer"}]}),
        ),
        service("analytics", "other", json!({"ports": [{"port": 3000}]})),
        service(
            "data",
            "postgres",
            json!({"clusterIPs": ["10.96.0.20", "fd96::20"], "ipFamilies": ["IPv4", "IPv6"], "ports": [{"port": 5432}]}),
        ),
        service("private", "secret", json!({"ports": [{"port": 1234}]})),
        service("analytics", "ext", json!({"type": "ExternalName", "externalName": "example.com"})),
    ];
    FakeServices { services, ..FakeServices::default() }
}

pub(super) fn capturing_policy(http: Value, tcp: Value) -> Arc<SidecarPolicy> {
    policy("data", json!({"http": http, "tcp": tcp}))
}

pub(super) fn pod(spec: Value) -> Value {
    let mut pod = json!({
        "metadata": {"name": "web-0", "labels": {"app": "web"}, "annotations": {"sidecar.io/inject": "true"}},
        "spec": {"containers": [{"name": "app", "image": "app:1"}]},
    });
    pod["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    pod
}

pub(super) fn decide(pod: &Value, policy: &Arc<SidecarPolicy>, platform: PlatformInfo) -> InjectDecision {
    decide_with_services(&fake_services(), pod, policy, platform)
}

pub(super) fn decide_with_services(
    services: &FakeServices,
    pod: &Value,
    policy: &Arc<SidecarPolicy>,
    platform: PlatformInfo,
) -> InjectDecision {
    let request = InjectRequest {
        pod,
        namespace: "analytics",
        claim_templates: &[],
        namespace_opted_in: false,
        uid: "",
        services,
    };
    inject(&request, &[Arc::clone(policy)], platform, &InjectSettings::new("sidecar:test", "sidecar-system"))
}

/// Returns the injected pod and the admission warnings.
pub(super) fn inject_pod(
    pod: &Value,
    policy: &Arc<SidecarPolicy>,
    platform: PlatformInfo,
) -> (Value, Vec<String>) {
    apply_decision(pod, decide(pod, policy, platform))
}

pub(super) fn apply_decision(pod: &Value, decision: InjectDecision) -> (Value, Vec<String>) {
    match decision {
        InjectDecision::Inject { patch, warnings, .. } => (apply_patch(pod, &patch), warnings),
        other => panic!("not injected: {other:?}"),
    }
}

pub(super) fn capture_env(pod: &Value) -> Option<&str> {
    let containers = pod["spec"]["initContainers"].as_array()?;
    let sidecar = containers.iter().find(|container| container["name"] == "sidecar")?;
    let variables = sidecar["env"].as_array()?;
    variables.iter().find(|variable| variable["name"] == "SIDECAR_CAPTURED")?["value"].as_str()
}

#[test]
fn captures_names_on_all_ports() {
    let policy = capturing_policy(
        json!([{"name": "backend", "service": {"name": "backend", "port": 80}}]),
        json!([
            {"name": "postgres", "service": {"name": "postgres", "namespace": "data", "port": 5432}},
            {"name": "metrics", "service": {"name": "backend", "port": "metrics"}},
            {"name": "db", "hostnames": ["db.example.com"], "port": 5432},
        ]),
    );
    let user_alias = json!({"ip": "127.80.0.9", "hostnames": ["printer"]});
    let original = pod(json!({"hostAliases": [user_alias]}));
    let (pod, warnings) = inject_pod(&original, &policy, PlatformInfo::UNCONSTRAINED);
    let expected = json!([
        user_alias,
        {"ip": "127.80.0.1", "hostnames": ["backend.analytics.svc.cluster.local", "backend.analytics.svc", "backend.analytics", "backend"]},
        {"ip": "127.80.0.2", "hostnames": ["postgres.data.svc.cluster.local", "postgres.data.svc", "postgres.data"]},
        {"ip": "127.80.0.3", "hostnames": ["db.example.com"]},
    ]);
    assert_eq!(pod["spec"]["hostAliases"], expected);
    let ports = "127.80.0.1:80=backend.analytics.svc.cluster.local,127.80.0.1:9090=backend.analytics.svc.cluster.local,\
                 127.80.0.2:5432=postgres.data.svc.cluster.local,127.80.0.3:5432=db.example.com";
    assert_eq!(capture_env(&pod), Some(ports));
    let sysctl = json!([{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]);
    assert_eq!(pod["spec"]["securityContext"]["sysctls"], sysctl);
    assert_eq!(warnings, ["postgres.data also has an IPv6 address: IPv6-only clients call it directly"]);
    assert_eq!(
        pod["metadata"]["annotations"][annotations::INTERCEPTED_PORTS],
        ports,
        "the controller reads this annotation"
    );
    assert!(pod["metadata"]["annotations"].get(annotations::NOT_INTERCEPTED_HOSTS).is_none());

    let again = decide(&pod, &policy, PlatformInfo::UNCONSTRAINED);
    assert!(matches!(&again, InjectDecision::Inject { patch, .. } if patch.is_empty()), "{again:?}");
    assert_eq!(without_sidecar(&pod)["spec"]["hostAliases"], json!([user_alias]));
}

#[test]
fn sets_sysctl_for_privileged_ports() {
    let listener = |port: u16| {
        let sites = json!([{"name": "main", "backends": [{"addresses": ["10.0.0.1:80"]}]}]);
        capturing_policy(json!([{"name": "a", "port": port, "sites": sites}]), json!([]))
    };
    let port_start = |pod: &Value| pod["spec"]["securityContext"]["sysctls"][0]["value"].clone();
    let (low, _) = inject_pod(&pod(json!({})), &listener(80), PlatformInfo::UNCONSTRAINED);
    assert_eq!(port_start(&low), "0");
    let (high, _) = inject_pod(&pod(json!({})), &listener(8080), PlatformInfo::UNCONSTRAINED);
    assert_eq!(port_start(&high), Value::Null);
    let (store, _) = inject_pod(
        &pod(json!({})),
        &policy("data", json!({"kv": {"port": 80}})),
        PlatformInfo::UNCONSTRAINED,
    );
    assert_eq!(port_start(&store), "0");
    let name = json!([{"name": "a", "hostnames": ["api.example.com"], "port": 80}]);
    for policy in [listener(80), capturing_policy(name, json!([]))] {
        let (mut replaced, _) = inject_pod(&pod(json!({})), &policy, PlatformInfo::UNCONSTRAINED);
        replaced["spec"]["securityContext"] = json!({"runAsUser": 1});
        let (replaced, _) = inject_pod(&replaced, &policy, PlatformInfo::UNCONSTRAINED);
        assert_eq!(port_start(&replaced), "0", "restored after another webhook removed it");
    }
    let user_defined =
        json!({"securityContext": {"sysctls": [{"name": UNPRIVILEGED_PORT_SYSCTL, "value": "80"}]}});
    let (user_defined, _) = inject_pod(&pod(user_defined), &listener(80), PlatformInfo::UNCONSTRAINED);
    assert_eq!(port_start(&user_defined), "80");
}

#[test]
fn skips_blocked_names_without_denying_pod() {
    let policy = |service: &str, port: u16| {
        let service = match service.split_once('.') {
            Some((name, namespace)) => json!({"name": name, "namespace": namespace, "port": port}),
            None => json!({"name": service, "port": port}),
        };
        capturing_policy(json!([{"name": "a", "service": service}]), json!([]))
    };
    let container = |fields: Value| {
        let mut container = json!({"name": "web", "image": "web:1"});
        container.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        json!({"containers": [container]})
    };
    let sysctl = |value: &str| json!({"securityContext": {"sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": value}]}});
    let old = PlatformInfo { supports_native_sidecars: false, ..PlatformInfo::UNCONSTRAINED };
    for (case, policy, spec, platform, expected) in [
        (
            "containerPort",
            policy("backend", 9090),
            container(json!({"ports": [{"containerPort": 9090}]})),
            PlatformInfo::UNCONSTRAINED,
            "backend:9090 is called directly: container web uses port 9090 too, so no port of backend is captured",
        ),
        (
            "another protocol",
            policy("backend", 80),
            container(json!({"ports": [{"containerPort": 80, "protocol": "UDP"}]})),
            PlatformInfo::UNCONSTRAINED,
            "",
        ),
        (
            "probe",
            policy("backend", 80),
            container(json!({"livenessProbe": {"httpGet": {"port": 80}}})),
            PlatformInfo::UNCONSTRAINED,
            "backend:80 is called directly: container web uses port 80 too, so no port of backend is captured",
        ),
        (
            "targetPort",
            policy("other", 3000),
            json!({}),
            PlatformInfo::UNCONSTRAINED,
            "other:3000 is called directly: Service web targets port 3000 of the pod",
        ),
        (
            "admin port",
            capturing_policy(json!([]), json!([{"name": "a", "hostnames": ["a.b"], "port": 15471}])),
            json!({}),
            PlatformInfo::UNCONSTRAINED,
            "",
        ),
        (
            "key-value store port",
            crate::inject::tests::policy(
                "data",
                json!({"kv": {}, "tcp": [{"name": "a", "hostnames": ["a.b"], "port": 15471}]}),
            ),
            json!({}),
            PlatformInfo::UNCONSTRAINED,
            "a.b:15471 is called directly: the key-value store uses the port",
        ),
        (
            "member",
            policy("members", 7000),
            json!({}),
            PlatformInfo::UNCONSTRAINED,
            "members is called directly: the pod is a member of this headless Service, which is used for peer discovery",
        ),
        (
            "user alias",
            policy("backend", 80),
            json!({"hostAliases": [{"ip": "10.0.0.1", "hostnames": ["backend.analytics"]}]}),
            PlatformInfo::UNCONSTRAINED,
            "backend is called directly: backend.analytics is already in the pod's hosts file, from hostname or hostAliases",
        ),
        (
            "user alias in the capture subnet",
            policy("backend", 80),
            json!({"hostAliases": [{"ip": "127.80.0.1", "hostnames": ["backend.analytics"]}]}),
            PlatformInfo::UNCONSTRAINED,
            "backend is called directly: backend.analytics is already in the pod's hosts file, from hostname or hostAliases",
        ),
        (
            "pod hostname",
            policy("backend", 80),
            json!({"hostname": "backend"}),
            PlatformInfo::UNCONSTRAINED,
            "backend is called directly: backend is already in the pod's hosts file, from hostname or hostAliases",
        ),
        (
            "older nodes",
            policy("backend", 80),
            json!({}),
            old,
            "backend is called directly: the sidecar is a regular container, so other containers could start before it",
        ),
        (
            "low ports",
            policy("backend", 80),
            sysctl("1024"),
            PlatformInfo::UNCONSTRAINED,
            "backend:80 is called directly: the pod sets net.ipv4.ip_unprivileged_port_start to 1024, so no port of backend is captured",
        ),
        ("low enough", policy("backend", 80), sysctl("80"), PlatformInfo::UNCONSTRAINED, ""),
        (
            "no Service",
            policy("gone", 80),
            json!({}),
            PlatformInfo::UNCONSTRAINED,
            "gone is called directly: Service gone in namespace analytics does not exist, or is not exported to analytics",
        ),
        (
            "no ports",
            capturing_policy(json!([{"name": "a", "service": {"name": "ext", "port": "http"}}]), json!([])),
            json!({}),
            PlatformInfo::UNCONSTRAINED,
            "ext is called directly: the Service lists no ports, and the policy specifies no port number",
        ),
        (
            "not exported",
            policy("secret.private", 1234),
            json!({}),
            PlatformInfo::UNCONSTRAINED,
            "secret.private is called directly: Service secret in namespace private does not exist, or \
             is not exported to analytics",
        ),
    ] {
        let (pod, warnings) = inject_pod(&pod(spec), &policy, platform);
        assert_eq!(warnings.join("; "), expected, "{case}");
        assert_eq!(capture_env(&pod).is_none(), !expected.is_empty(), "{case}");
        let recorded =
            pod["metadata"]["annotations"].get(annotations::NOT_INTERCEPTED_HOSTS).and_then(Value::as_str);
        let recorded: Vec<String> = recorded
            .map(BypassedHostname::parse_list)
            .unwrap_or_default()
            .iter()
            .map(BypassedHostname::describe)
            .collect();
        assert_eq!(recorded, warnings, "{case}");
        let again = decide(&pod, &policy, platform);
        assert!(
            matches!(&again, InjectDecision::Inject { patch, .. } if patch.is_empty()),
            "{case}: {again:?}"
        );
    }
}

#[test]
fn skips_name_equal_to_pod_name() {
    let policy =
        capturing_policy(json!([{"name": "a", "service": {"name": "backend", "port": 80}}]), json!([]));
    let mut pod = pod(json!({}));
    pod["metadata"]["name"] = "backend".into();
    assert_eq!(capture_env(&inject_pod(&pod, &policy, PlatformInfo::UNCONSTRAINED).0), None);
}

#[test]
fn portless_service_uses_policy_ports() {
    let policy = capturing_policy(
        json!([{"name": "a", "service": {"name": "ext", "port": 80}}]),
        json!([{"name": "b", "service": {"name": "ext", "port": 443}}, {"name": "c", "service": {"name": "ext", "port": "8443"}}]),
    );
    let (pod, _) = inject_pod(&pod(json!({})), &policy, PlatformInfo::UNCONSTRAINED);
    let ports = [80, 443, 8443].map(|port| format!("127.80.0.1:{port}=ext.analytics.svc.cluster.local"));
    assert_eq!(capture_env(&pod), Some(&*ports.join(",")));
}

#[test]
fn listens_on_pod_ip_avoids_port_conflict() {
    let policy =
        capturing_policy(json!([{"name": "a", "service": {"name": "backend", "port": 80}}]), json!([]));
    let mut pod = pod(json!({"containers": [{"name": "web", "ports": [{"containerPort": 80}]}]}));
    pod["metadata"]["annotations"]["sidecar.io/listens-on"] = "PodIP".into();
    assert!(capture_env(&inject_pod(&pod, &policy, PlatformInfo::UNCONSTRAINED).0).is_some());
    pod["metadata"]["annotations"]["sidecar.io/listens-on"] = "Loopback".into();
    let denied = decide(&pod, &policy, PlatformInfo::UNCONSTRAINED);
    assert!(
        matches!(&denied, InjectDecision::Deny { error } if error.to_string().ends_with("use PodIP, or remove it")),
        "{denied:?}"
    );
}

#[test]
fn container_added_later_keeps_its_port() {
    let policy = capturing_policy(
        json!([{"name": "a", "service": {"name": "backend", "port": 80}}, {"name": "b", "service": {"name": "other", "port": 3001}}]),
        json!([{"name": "db", "hostnames": ["db.example.com"], "port": 5432}]),
    );
    let user_aliases =
        json!([{"ip": "10.0.0.9", "hostnames": ["own"]}, {"ip": "127.80.0.1", "hostnames": ["printer"]}]);
    let (mut pod, _) =
        inject_pod(&pod(json!({"hostAliases": user_aliases})), &policy, PlatformInfo::UNCONSTRAINED);
    let added = json!({"name": "late", "image": "late:1", "ports": [{"containerPort": 80}]});
    pod["spec"]["containers"].as_array_mut().unwrap().push(added);
    let (pod, _) = inject_pod(&pod, &policy, PlatformInfo::UNCONSTRAINED);
    assert_eq!(capture_env(&pod), Some("127.80.0.3:5432=db.example.com"));
    let db = json!({"ip": "127.80.0.3", "hostnames": ["db.example.com"]});
    assert_eq!(pod["spec"]["hostAliases"], json!([user_aliases[0], user_aliases[1], db]));
    let mut last = pod;
    last["spec"]["containers"][1]["ports"] = json!([{"containerPort": 80}, {"containerPort": 5432}]);
    let (last, _) = inject_pod(&last, &policy, PlatformInfo::UNCONSTRAINED);
    assert_eq!(
        (capture_env(&last), &last["metadata"]["annotations"][annotations::INTERCEPTED_PORTS]),
        (Some(""), &json!(""))
    );
}

#[test]
fn hash_covers_names_but_not_service_ports() {
    let hash = |listeners: Value| {
        let (pod, _) =
            inject_pod(&pod(json!({})), &capturing_policy(listeners, json!([])), PlatformInfo::UNCONSTRAINED);
        pod["metadata"]["annotations"][annotations::SIDECAR_TEMPLATE_HASH].clone()
    };
    let backend = |port: u16| json!({"name": "a", "service": {"name": "backend", "port": port}});
    assert_eq!(hash(json!([backend(80)])), hash(json!([backend(9090)])));
    assert_ne!(hash(json!([backend(80)])), hash(json!([])));
    let db = json!({"name": "b", "hostnames": ["db.example.com"], "port": 80});
    assert_ne!(hash(json!([backend(80)])), hash(json!([backend(80), db])));
    let mut redirecting = SidecarPolicy::clone(&capturing_policy(json!([backend(80)]), json!([])));
    redirecting.spec.capture = Some(CaptureMode::Redirect);
    let (redirected, _) = inject_pod(&pod(json!({})), &Arc::new(redirecting), PlatformInfo::UNCONSTRAINED);
    assert_ne!(
        hash(json!([backend(80)])),
        redirected["metadata"]["annotations"][annotations::SIDECAR_TEMPLATE_HASH]
    );
}

#[test]
fn restored_pod_keeps_capture_of_missing_service() {
    let platform = PlatformInfo::UNCONSTRAINED;
    let policy =
        capturing_policy(json!([{"name": "backend", "service": {"name": "backend", "port": 80}}]), json!([]));
    let (saved, _) = inject_pod(&pod(json!({})), &policy, platform);
    assert!(capture_env(&saved).is_some());
    let decision = decide_with_services(&FakeServices::default(), &saved, &policy, platform);
    assert_eq!(apply_decision(&saved, decision).0, saved);
}

#[test]
fn restored_pod_gets_sysctl_while_service_is_missing() {
    let platform = PlatformInfo::UNCONSTRAINED;
    let listeners = json!([
        {"name": "backend", "service": {"name": "backend", "port": 80}},
        {"name": "api", "hostnames": ["api.example.com"], "port": 80},
    ]);
    let policy = capturing_policy(listeners, json!([]));
    let (saved, _) = inject_pod(&pod(json!({})), &policy, platform);
    let mut restored = saved.clone();
    assert!(restored["spec"].as_object_mut().unwrap().remove("securityContext").is_some());
    let decision = decide_with_services(&FakeServices::default(), &restored, &policy, platform);
    assert_eq!(apply_decision(&restored, decision).0, saved);
}

#[test]
fn shared_metrics_port_is_a_conflict() {
    let policy =
        capturing_policy(json!([{"name": "a", "service": {"name": "backend", "port": 80}}]), json!([]));
    let spec = json!({"containers": [{"name": "web", "image": "web:1", "ports": [{"containerPort": 9090}]}]});
    let (pod, warnings) = inject_pod(&pod(spec), &policy, PlatformInfo::UNCONSTRAINED);
    assert_eq!((capture_env(&pod), &pod["spec"]["hostAliases"]), (None, &Value::Null));
    assert!(warnings[0].starts_with("backend:9090 is called directly"), "{warnings:?}");
}
