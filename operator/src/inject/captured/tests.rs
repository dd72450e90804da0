use std::sync::Arc;

use crds::{
    names::annotations,
    policy::{Capture, SidecarPolicy},
};
use serde_json::{Value, json};

use super::{LeftOut, present::UNPRIVILEGED_PORTS};
use crate::inject::{
    Decision, Platform, Request, Settings, inject,
    services::{ServiceFact, Services},
    tests::{patched, policy},
    undo::without_sidecar,
};

/// By namespace and name.
#[derive(Default)]
pub(super) struct FakeServices {
    pub(super) services: Vec<(&'static str, &'static str, Arc<ServiceFact>)>,
    pub(super) refuses_net_admin: bool,
}

impl Services for FakeServices {
    fn find(&self, user: &str, owner: &str, name: &str) -> Option<Arc<ServiceFact>> {
        let mut found = self.services.iter().filter(|_| user == owner || owner != "private");
        found.find(|(of, own, _)| (*of, *own) == (owner, name)).map(|(_, _, service)| Arc::clone(service))
    }

    fn of_namespace(&self, namespace: &str) -> Vec<(String, Arc<ServiceFact>)> {
        let found = self.services.iter().filter(|(of, _, _)| *of == namespace);
        found.map(|(_, name, service)| ((*name).to_owned(), Arc::clone(service))).collect()
    }

    fn endpoint_ports(&self, _: &str, name: &str) -> Vec<(String, u16)> {
        Vec::from_iter((name == "members").then(|| (String::new(), 7000)))
    }

    fn allow_net_admin(&self, _: &str) -> bool {
        !self.refuses_net_admin
    }
}

pub(super) fn services() -> FakeServices {
    let service = |namespace, name, spec: Value| {
        let fact = ServiceFact::parse(serde_json::from_value(json!({"spec": spec})).unwrap()).unwrap();
        (namespace, name, Arc::new(fact))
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

pub(super) fn capturing(http: Value, tcp: Value) -> Arc<SidecarPolicy> {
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

pub(super) fn decide(pod: &Value, policy: &Arc<SidecarPolicy>, platform: Platform) -> Decision {
    decide_by(&services(), pod, policy, platform)
}

pub(super) fn decide_by(
    services: &FakeServices,
    pod: &Value,
    policy: &Arc<SidecarPolicy>,
    platform: Platform,
) -> Decision {
    let request =
        Request { pod, namespace: "analytics", claims: &[], by_namespace: false, uid: "", services };
    inject(&request, &[Arc::clone(policy)], platform, &Settings::new("sidecar:test", "sidecar-system"))
}

/// The pod with its sidecar, and what its creator is warned of.
pub(super) fn injected(pod: &Value, policy: &Arc<SidecarPolicy>, platform: Platform) -> (Value, Vec<String>) {
    applied(pod, decide(pod, policy, platform))
}

pub(super) fn applied(pod: &Value, decision: Decision) -> (Value, Vec<String>) {
    match decision {
        Decision::Inject { patch, warnings, .. } => (patched(pod, &patch), warnings),
        other => panic!("not injected: {other:?}"),
    }
}

pub(super) fn variable(pod: &Value) -> Option<&str> {
    let containers = pod["spec"]["initContainers"].as_array()?;
    let sidecar = containers.iter().find(|container| container["name"] == "sidecar")?;
    let variables = sidecar["env"].as_array()?;
    variables.iter().find(|variable| variable["name"] == "SIDECAR_CAPTURED")?["value"].as_str()
}

#[test]
fn names_lead_to_the_sidecar_on_all_of_their_ports() {
    let policy = capturing(
        json!([{"name": "backend", "service": {"name": "backend", "port": 80}}]),
        json!([
            {"name": "postgres", "service": {"name": "postgres", "namespace": "data", "port": 5432}},
            {"name": "metrics", "service": {"name": "backend", "port": "metrics"}},
            {"name": "db", "hostnames": ["db.example.com"], "port": 5432},
        ]),
    );
    let own = json!({"ip": "127.80.0.9", "hostnames": ["printer"]});
    let bare = pod(json!({"hostAliases": [own]}));
    let (pod, warnings) = injected(&bare, &policy, Platform::NEW);
    let expected = json!([
        own,
        {"ip": "127.80.0.1", "hostnames": ["backend.analytics.svc.cluster.local", "backend.analytics.svc", "backend.analytics", "backend"]},
        {"ip": "127.80.0.2", "hostnames": ["postgres.data.svc.cluster.local", "postgres.data.svc", "postgres.data"]},
        {"ip": "127.80.0.3", "hostnames": ["db.example.com"]},
    ]);
    assert_eq!(pod["spec"]["hostAliases"], expected);
    let ports = "127.80.0.1:80=backend.analytics.svc.cluster.local,127.80.0.1:9090=backend.analytics.svc.cluster.local,\
                 127.80.0.2:5432=postgres.data.svc.cluster.local,127.80.0.3:5432=db.example.com";
    assert_eq!(variable(&pod), Some(ports));
    let sysctl = json!([{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]);
    assert_eq!(pod["spec"]["securityContext"]["sysctls"], sysctl);
    assert_eq!(warnings, ["postgres.data has IPv6 too: clients that only ask for that call it directly"]);
    assert_eq!(pod["metadata"]["annotations"][annotations::CAPTURED], ports, "for the controller");
    assert!(pod["metadata"]["annotations"].get(annotations::NOT_CAPTURED).is_none());

    let again = decide(&pod, &policy, Platform::NEW);
    assert!(matches!(&again, Decision::Inject { patch, .. } if patch.is_empty()), "{again:?}");
    assert_eq!(without_sidecar(&pod)["spec"]["hostAliases"], json!([own]));
}

#[test]
fn a_listener_may_open_a_low_port_whatever_the_container_runtime_allows() {
    let listener = |port: u16| {
        let sites = json!([{"name": "main", "backends": [{"addresses": ["10.0.0.1:80"]}]}]);
        capturing(json!([{"name": "a", "port": port, "sites": sites}]), json!([]))
    };
    let lowest = |pod: &Value| pod["spec"]["securityContext"]["sysctls"][0]["value"].clone();
    let (low, _) = injected(&pod(json!({})), &listener(80), Platform::NEW);
    assert_eq!(lowest(&low), "0");
    let (high, _) = injected(&pod(json!({})), &listener(8080), Platform::NEW);
    assert_eq!(lowest(&high), Value::Null);
    let (store, _) = injected(&pod(json!({})), &policy("data", json!({"kv": {"port": 80}})), Platform::NEW);
    assert_eq!(lowest(&store), "0");
    let name = json!([{"name": "a", "hostnames": ["api.example.com"], "port": 80}]);
    for policy in [listener(80), capturing(name, json!([]))] {
        let (mut replaced, _) = injected(&pod(json!({})), &policy, Platform::NEW);
        replaced["spec"]["securityContext"] = json!({"runAsUser": 1});
        let (replaced, _) = injected(&replaced, &policy, Platform::NEW);
        assert_eq!(lowest(&replaced), "0", "another webhook has taken it out");
    }
    let own = json!({"securityContext": {"sysctls": [{"name": UNPRIVILEGED_PORTS, "value": "80"}]}});
    let (own, _) = injected(&pod(own), &listener(80), Platform::NEW);
    assert_eq!(lowest(&own), "80");
}

#[test]
fn a_name_is_left_out_of_a_pod_that_cannot_have_it_and_the_pod_starts() {
    let policy = |service: &str, port: u16| {
        let service = match service.split_once('.') {
            Some((name, namespace)) => json!({"name": name, "namespace": namespace, "port": port}),
            None => json!({"name": service, "port": port}),
        };
        capturing(json!([{"name": "a", "service": service}]), json!([]))
    };
    let container = |fields: Value| {
        let mut container = json!({"name": "web", "image": "web:1"});
        container.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        json!({"containers": [container]})
    };
    let sysctl = |value: &str| json!({"securityContext": {"sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": value}]}});
    let old = Platform { native_sidecars: false, ..Platform::NEW };
    for (case, policy, spec, platform, expected) in [
        (
            "containerPort",
            policy("backend", 80),
            container(json!({"ports": [{"containerPort": 9090}]})),
            Platform::NEW,
            "backend:9090 is called directly: container web uses port 9090 too",
        ),
        (
            "another protocol",
            policy("backend", 80),
            container(json!({"ports": [{"containerPort": 80, "protocol": "UDP"}]})),
            Platform::NEW,
            "",
        ),
        (
            "probe",
            policy("backend", 80),
            container(json!({"livenessProbe": {"httpGet": {"port": 80}}})),
            Platform::NEW,
            "backend:80 is called directly: container web uses port 80 too",
        ),
        (
            "targetPort",
            policy("other", 3000),
            json!({}),
            Platform::NEW,
            "other:3000 is called directly: Service web leads to port 3000 of the pod",
        ),
        (
            "admin port",
            capturing(json!([]), json!([{"name": "a", "hostnames": ["a.b"], "port": 15471}])),
            json!({}),
            Platform::NEW,
            "",
        ),
        (
            "port of the store",
            crate::inject::tests::policy(
                "data",
                json!({"kv": {}, "tcp": [{"name": "a", "hostnames": ["a.b"], "port": 15471}]}),
            ),
            json!({}),
            Platform::NEW,
            "a.b:15471 is called directly: the key-value store uses the port",
        ),
        (
            "member",
            policy("members", 7000),
            json!({}),
            Platform::NEW,
            "members is called directly: the pod is one of its members, which find each other by it",
        ),
        (
            "own alias",
            policy("backend", 80),
            json!({"hostAliases": [{"ip": "10.0.0.1", "hostnames": ["backend.analytics"]}]}),
            Platform::NEW,
            "backend is called directly: the pod's hosts file has backend.analytics already, by hostname or hostAliases",
        ),
        (
            "own alias in the network of ours",
            policy("backend", 80),
            json!({"hostAliases": [{"ip": "127.80.0.1", "hostnames": ["backend.analytics"]}]}),
            Platform::NEW,
            "backend is called directly: the pod's hosts file has backend.analytics already, by hostname or hostAliases",
        ),
        (
            "own hostname",
            policy("backend", 80),
            json!({"hostname": "backend"}),
            Platform::NEW,
            "backend is called directly: the pod's hosts file has backend already, by hostname or hostAliases",
        ),
        (
            "older nodes",
            policy("backend", 80),
            json!({}),
            old,
            "backend is called directly: the sidecar is an ordinary container, and others could start before it",
        ),
        (
            "low ports",
            policy("backend", 80),
            sysctl("1024"),
            Platform::NEW,
            "backend:80 is called directly: the pod sets net.ipv4.ip_unprivileged_port_start to 1024",
        ),
        ("low enough", policy("backend", 80), sysctl("80"), Platform::NEW, ""),
        (
            "no Service",
            policy("gone", 80),
            json!({}),
            Platform::NEW,
            "gone is called directly: Service gone of namespace analytics does not exist, or is not exported to analytics",
        ),
        (
            "no ports",
            capturing(json!([{"name": "a", "service": {"name": "ext", "port": "http"}}]), json!([])),
            json!({}),
            Platform::NEW,
            "ext is called directly: the Service lists no ports, and the policy gives none by its number",
        ),
        (
            "no consent",
            policy("secret.private", 1234),
            json!({}),
            Platform::NEW,
            "secret.private is called directly: Service secret of namespace private does not exist, or is not exported to analytics",
        ),
    ] {
        let (pod, warnings) = injected(&pod(spec), &policy, platform);
        assert_eq!(warnings.join("; "), expected, "{case}");
        assert_eq!(variable(&pod).is_none(), !expected.is_empty(), "{case}");
        let noted = pod["metadata"]["annotations"].get(annotations::NOT_CAPTURED).and_then(Value::as_str);
        let noted: Vec<String> =
            noted.map(LeftOut::read_all).unwrap_or_default().iter().map(LeftOut::in_words).collect();
        assert_eq!(noted, warnings, "{case}");
        let again = decide(&pod, &policy, platform);
        assert!(matches!(&again, Decision::Inject { patch, .. } if patch.is_empty()), "{case}: {again:?}");
    }
}

#[test]
fn a_pod_finds_itself_by_its_own_name() {
    let policy = capturing(json!([{"name": "a", "service": {"name": "backend", "port": 80}}]), json!([]));
    let mut pod = pod(json!({}));
    pod["metadata"]["name"] = "backend".into();
    assert_eq!(variable(&injected(&pod, &policy, Platform::NEW).0), None);
}

#[test]
fn a_service_that_lists_no_ports_has_all_that_the_policy_gives() {
    let policy = capturing(
        json!([{"name": "a", "service": {"name": "ext", "port": 80}}]),
        json!([{"name": "b", "service": {"name": "ext", "port": 443}}, {"name": "c", "service": {"name": "ext", "port": "8443"}}]),
    );
    let (pod, _) = injected(&pod(json!({})), &policy, Platform::NEW);
    let ports = [80, 443, 8443].map(|port| format!("127.80.0.1:{port}=ext.analytics.svc.cluster.local"));
    assert_eq!(variable(&pod), Some(&*ports.join(",")));
}

#[test]
fn an_application_on_the_pods_address_keeps_no_name_out() {
    let policy = capturing(json!([{"name": "a", "service": {"name": "backend", "port": 80}}]), json!([]));
    let mut pod = pod(json!({"containers": [{"name": "web", "ports": [{"containerPort": 80}]}]}));
    pod["metadata"]["annotations"]["sidecar.io/listens-on"] = "PodIP".into();
    assert!(variable(&injected(&pod, &policy, Platform::NEW).0).is_some());
    pod["metadata"]["annotations"]["sidecar.io/listens-on"] = "Loopback".into();
    let denied = decide(&pod, &policy, Platform::NEW);
    assert!(
        matches!(&denied, Decision::Deny { error } if error.to_string().ends_with("write PodIP, or remove it")),
        "{denied:?}"
    );
}

#[test]
fn what_another_webhook_adds_later_has_its_port() {
    let policy = capturing(
        json!([{"name": "a", "service": {"name": "backend", "port": 80}}, {"name": "b", "service": {"name": "other", "port": 3001}}]),
        json!([{"name": "db", "hostnames": ["db.example.com"], "port": 5432}]),
    );
    let own =
        json!([{"ip": "10.0.0.9", "hostnames": ["own"]}, {"ip": "127.80.0.1", "hostnames": ["printer"]}]);
    let (mut pod, _) = injected(&pod(json!({"hostAliases": own})), &policy, Platform::NEW);
    let late = json!({"name": "late", "image": "late:1", "ports": [{"containerPort": 9090}]});
    pod["spec"]["containers"].as_array_mut().unwrap().push(late);
    let (pod, _) = injected(&pod, &policy, Platform::NEW);
    assert_eq!(variable(&pod), Some("127.80.0.3:5432=db.example.com"));
    let db = json!({"ip": "127.80.0.3", "hostnames": ["db.example.com"]});
    assert_eq!(pod["spec"]["hostAliases"], json!([own[0], own[1], db]));
    let mut last = pod;
    last["spec"]["containers"][1]["ports"] = json!([{"containerPort": 9090}, {"containerPort": 5432}]);
    let (last, _) = injected(&last, &policy, Platform::NEW);
    assert_eq!(
        (variable(&last), &last["metadata"]["annotations"][annotations::CAPTURED]),
        (Some(""), &json!(""))
    );
}

#[test]
fn another_name_makes_a_pod_outdated_and_another_port_of_a_service_does_not() {
    let hash = |listeners: Value| {
        let (pod, _) = injected(&pod(json!({})), &capturing(listeners, json!([])), Platform::NEW);
        pod["metadata"]["annotations"][annotations::SHAPE_HASH].clone()
    };
    let backend = |port: u16| json!({"name": "a", "service": {"name": "backend", "port": port}});
    assert_eq!(hash(json!([backend(80)])), hash(json!([backend(9090)])));
    assert_ne!(hash(json!([backend(80)])), hash(json!([])));
    let db = json!({"name": "b", "hostnames": ["db.example.com"], "port": 80});
    assert_ne!(hash(json!([backend(80)])), hash(json!([backend(80), db])));
    let mut redirecting = SidecarPolicy::clone(&capturing(json!([backend(80)]), json!([])));
    redirecting.spec.capture = Capture::Redirect;
    let (redirected, _) = injected(&pod(json!({})), &Arc::new(redirecting), Platform::NEW);
    assert_ne!(hash(json!([backend(80)])), redirected["metadata"]["annotations"][annotations::SHAPE_HASH]);
}
