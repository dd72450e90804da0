//! Tests for pods whose policy has a mesh.

use std::{collections::BTreeMap, sync::Arc};

use crds::{
    mesh::{MeshCapture, RewrittenProbe},
    names::annotations,
    policy::SidecarPolicy,
};
use serde_json::{Value, json};

use super::{NATIVE, apply_patch, policy, settings};
use crate::inject::{
    ClusterNetworks, InjectDecision, InjectRequest, InjectSettings,
    captured::{BypassedHostname, SkipReason},
    inject,
    mesh::PodMesh,
    mesh_drift::MeshDrift,
    pod::PodView,
    services::{ServiceInfo, ServiceInfoSource},
    template::acceptable_template_hashes,
    uninject::without_sidecar,
};

/// The policies and Services that a pod in the namespace `analytics` is admitted with.
struct Cluster {
    policies: Vec<Arc<SidecarPolicy>>,
    services: BTreeMap<(String, String), Arc<ServiceInfo>>,
    is_restricted: bool,
    networks: Arc<ClusterNetworks>,
    settings: InjectSettings,
}

impl ServiceInfoSource for Cluster {
    fn find(&self, _: &str, namespace: &str, name: &str) -> Option<Arc<ServiceInfo>> {
        self.services.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }

    fn may_use(&self, _: &str, namespace: &str) -> bool {
        namespace != "private"
    }

    fn list_in_namespace(&self, namespace: &str) -> Vec<(String, Arc<ServiceInfo>)> {
        let listed = self.services.iter().filter(|((owner, _), _)| owner == namespace);
        listed.map(|((_, name), service)| (name.clone(), Arc::clone(service))).collect()
    }

    fn networks(&self) -> Arc<ClusterNetworks> {
        Arc::clone(&self.networks)
    }

    fn allows_net_admin(&self, _: &str) -> bool {
        !self.is_restricted
    }
}

impl Cluster {
    fn new(spec: Value) -> Self {
        let policies = vec![policy("data", spec)];
        let mut cluster = Self {
            policies,
            services: BTreeMap::new(),
            is_restricted: false,
            networks: Arc::default(),
            settings: settings(),
        };
        let ports = json!([{"port": 80, "targetPort": "http"}]);
        cluster.add_service("analytics/web", json!({"selector": {"app": "web"}, "ports": ports}));
        cluster.add_simple_service("analytics/cart", &[7070]);
        cluster
    }

    fn add_service(&mut self, name: &str, spec: Value) {
        let (namespace, name) = name.split_once('/').unwrap();
        let service = ServiceInfo::parse(serde_json::from_value(json!({"spec": spec})).unwrap()).unwrap();
        self.services.insert((namespace.to_owned(), name.to_owned()), Arc::new(service));
    }

    fn add_simple_service(&mut self, name: &str, ports: &[u16]) {
        let ports: Vec<Value> = ports.iter().map(|port| json!({"port": port})).collect();
        self.add_service(
            name,
            json!({"selector": {"app": "other"}, "clusterIPs": ["10.96.0.9"], "ports": ports}),
        );
    }

    fn decide(&self, pod: &Value, uid: &str) -> InjectDecision {
        let request = InjectRequest {
            pod,
            namespace: "analytics",
            claim_templates: &[],
            namespace_opted_in: false,
            uid,
            services: self,
        };
        inject(&request, &self.policies, NATIVE, &self.settings)
    }

    /// Returns the admitted pod and the warnings, and checks that a reinvocation changes nothing.
    fn admit(&self, pod: &Value) -> (Value, Vec<String>) {
        let decision = self.decide(pod, "first");
        let InjectDecision::Inject { patch, warnings, .. } = decision else { panic!("{decision:?}") };
        let injected = apply_patch(pod, &patch);
        let again = self.decide(&injected, "second");
        assert!(matches!(&again, InjectDecision::Inject { patch, .. } if patch.is_empty()), "{again:?}");
        (injected, warnings)
    }

    fn denial(&self, pod: &Value) -> String {
        match self.decide(pod, "") {
            InjectDecision::Deny { error } => error.to_string(),
            other => panic!("not denied: {other:?}"),
        }
    }

    fn is_outdated(&self, pod: &Value) -> bool {
        let recorded = PodView::new(pod).annotations().unwrap();
        let policy = &self.policies[0];
        let hashes = acceptable_template_hashes(policy, &recorded, NATIVE, &self.settings).unwrap();
        !hashes.contains(&recorded[annotations::SIDECAR_TEMPLATE_HASH])
            || MeshDrift::new(&policy.spec, "analytics", self, &self.settings).is_outdated(&recorded)
    }
}

fn web_pod() -> Value {
    let mut pod = super::pod(&[]);
    pod["metadata"]["name"] = "web-0".into();
    pod["metadata"]["labels"] = json!({"app": "web"});
    pod["spec"]["containers"][0]["ports"] = json!([{"name": "http", "containerPort": 8080}]);
    pod
}

fn hosts_file(mesh: Value) -> Value {
    json!({"capture": "HostsFile", "mesh": mesh})
}

fn permissive() -> Value {
    json!({"mesh": {"mode": "Permissive"}})
}

fn strict() -> Value {
    let open = json!([{"ports": [9090]}, {"to": ["other"], "ports": [1]}]);
    json!({"capture": "Redirect", "mesh": {"mode": "Strict", "open": open}})
}

fn env<'a>(pod: &'a Value, name: &str) -> Option<&'a str> {
    PodView::new(pod).sidecar_env(name).map(|(_, value)| value)
}

fn record(pod: &Value) -> PodMesh {
    PodMesh::from_annotations(&PodView::new(pod).annotations().unwrap())
}

fn bypassed(pod: &Value) -> Vec<(String, SkipReason)> {
    let text =
        pod["metadata"]["annotations"][annotations::NOT_INTERCEPTED_HOSTS].as_str().unwrap_or_default();
    BypassedHostname::parse_list(text).into_iter().map(|host| (host.name, host.reason)).collect()
}

fn redirect_args(pod: &Value) -> String {
    let arguments = pod["spec"]["initContainers"][0]["args"].as_array().unwrap();
    arguments.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
}

fn add_container(pod: &mut Value, container: Value) {
    pod["spec"]["containers"].as_array_mut().unwrap().push(container);
}

#[test]
fn hosts_file_captures_selected_services() {
    let mesh = json!({"namespaces": ["pay", "private"], "exclude": ["legacy", "pay/old"]});
    let tcp = json!([{"name": "cart", "service": {"name": "cart", "port": 7070}}]);
    let mut cluster = Cluster::new(json!({"capture": "HostsFile", "mesh": mesh, "tcp": tcp}));
    for name in ["analytics/legacy", "pay/legacy", "pay/old", "private/db", "unlisted/db"] {
        cluster.add_simple_service(name, &[5432]);
    }
    cluster.add_simple_service("analytics/peers", &[15471]);
    cluster.add_service("analytics/manual", json!({"ports": [{"port": 1}]}));
    cluster.add_service(
        "analytics/db",
        json!({"clusterIP": "None", "selector": {"a": "b"}, "ports": [{"port": 1}]}),
    );
    let (pod, warnings) = cluster.admit(&web_pod());
    assert_eq!(warnings, [""; 0]);
    let expected = "127.80.0.1:7070=cart.analytics.svc.cluster.local,127.80.0.3:80=web.analytics.svc.cluster.local,\
                    127.80.0.4:5432=legacy.pay.svc.cluster.local";
    assert_eq!(env(&pod, "SIDECAR_CAPTURED"), Some(expected));
    assert_eq!(pod["spec"]["hostAliases"][1]["hostnames"][3], "web");
    assert_eq!(env(&pod, "SIDECAR_MESH"), Some("HostsFile"));
    assert_eq!(env(&pod, "SIDECAR_MESH_PORTS"), Some("8080=web:80"));
    assert!(env(&pod, "SIDECAR_POD_UID").is_some());
    assert!(!cluster.is_outdated(&pod));
    assert_eq!(without_sidecar(&pod), web_pod());
}

#[test]
fn port_clashes_share_one_warning() {
    let mut cluster = Cluster::new(hosts_file(json!({})));
    for name in ["a", "b", "c", "d"] {
        cluster.add_simple_service(&format!("analytics/{name}"), &[8080]);
    }
    let (pod, warnings) = cluster.admit(&web_pod());
    let expected = "with capture: HostsFile, these calls bypass the mesh: a:8080, b:8080, c:8080 and 1 more";
    assert_eq!(warnings, [expected]);
    assert_eq!(bypassed(&pod)[3], ("d:8080".to_owned(), SkipReason::PortInUse));
    assert!(!cluster.is_outdated(&pod));
}

#[test]
fn metrics_port_clashes_like_any_other() {
    let mut cluster = Cluster::new(hosts_file(json!({})));
    let ports = json!([{"name": "http", "port": 81}, {"name": "metrics", "port": 8080}]);
    cluster.add_service("analytics/api", json!({"selector": {"app": "api"}, "ports": ports}));
    let (pod, _) = cluster.admit(&web_pod());
    assert_eq!(bypassed(&pod), [("api:8080".to_owned(), SkipReason::PortInUse)]);
    assert!(!pod["spec"]["hostAliases"].to_string().contains("api"));
}

#[test]
fn hosts_file_has_limited_size() {
    let mut cluster = Cluster::new(hosts_file(json!({})));
    (0..600).for_each(|index| cluster.add_simple_service(&format!("analytics/s{index}"), &[81]));
    let (pod, _) = cluster.admit(&web_pod());
    assert_eq!(env(&pod, "SIDECAR_CAPTURED").unwrap().split(',').count(), 256);
    assert_eq!((bypassed(&pod).len(), bypassed(&pod)[0].1), (256, SkipReason::TooManyPorts));
    assert!(record(&pod).truncated && !cluster.is_outdated(&pod));
}

#[test]
fn redirect_needs_no_services() {
    let (pod, warnings) = Cluster::new(json!({"mesh": {}})).admit(&web_pod());
    assert_eq!(warnings, [""; 0]);
    assert_eq!(redirect_args(&pod), "redirect --except-group 15470 --all-tcp --inbound");
    assert_eq!(env(&pod, "SIDECAR_PORT_NAMES"), Some("http=8080"));
    assert!(env(&pod, "SIDECAR_SERVICE_ACCOUNT").is_some());
    assert_eq!(pod["spec"]["initContainers"][1]["securityContext"]["runAsGroup"], 15470);
    assert_eq!((env(&pod, "SIDECAR_MESH"), &pod["spec"]["hostAliases"]), (Some("Transparent"), &Value::Null));
    assert_eq!(without_sidecar(&pod), web_pod());
}

#[test]
fn rules_follow_skips_and_cluster_networks() {
    let networks = |text: &str| Arc::new(ClusterNetworks::new(&[text.parse().unwrap()], Vec::new(), &[]));
    let mesh = json!({"skipPorts": [26, 25], "skipNetworks": ["10.1.2.3/24"]});
    let mut cluster = Cluster::new(json!({"capture": "Redirect", "mesh": mesh}));
    let (offline, _) = cluster.admit(&web_pod());
    cluster.networks = networks("10.1.0.0/16");
    let (pod, _) = cluster.admit(&offline);
    let expected = "--inbound --network 10.1.0.0/16 --skip-port 25 --skip-port 26 --skip-network 10.1.2.0/24";
    assert!(redirect_args(&pod).ends_with(expected), "{}", redirect_args(&pod));
    let addresses = [[10, 1, 1, 1], [10, 1, 2, 1], [10, 2, 1, 1]];
    assert_eq!(addresses.map(|address| record(&pod).redirects_to(address.into())), [true, false, false]);
    for (network, expected) in [("10.1.0.0/16", false), ("10.1.0.0/17", false), ("10.0.0.0/8", true)] {
        cluster.networks = networks(network);
        assert_eq!(cluster.is_outdated(&pod), expected, "{network}");
    }
}

#[test]
fn strict_pod_knows_its_generation() {
    let permissive = Cluster::new(json!({"capture": "Redirect", "mesh": {}}));
    let mut pod = web_pod();
    for (cluster, expected) in
        [(&permissive, None), (&Cluster::new(strict()), Some("3")), (&permissive, Some("0"))]
    {
        pod = cluster.admit(&pod).0;
        assert_eq!(env(&pod, "SIDECAR_STRICT_GENERATION"), expected);
    }
}

#[test]
fn sidecars_group_is_reserved() {
    let cluster = Cluster::new(strict());
    let context = json!({"runAsGroup": 15470});
    let mut inherited = web_pod();
    inherited["spec"]["securityContext"] = context.clone();
    let mut added_later = cluster.admit(&web_pod()).0;
    add_container(&mut added_later, json!({"name": "late", "securityContext": context}));
    for (original, name) in [(&inherited, "app"), (&added_later, "late")] {
        assert!(
            cluster.denial(original).contains(&format!("container {name} runs with the sidecar's group"))
        );
        let (pod, warnings) = Cluster::new(permissive()).admit(original);
        assert!(matches!(&warnings[..], [warning] if warning.contains("runAsGroup")), "{warnings:?}");
        assert_eq!(record(&pod).exempt, [name]);
    }
    assert_eq!(Cluster::new(hosts_file(json!({"mode": "Strict"}))).admit(&inherited).1, [""; 0]);
    inherited["spec"]["containers"][0]["securityContext"] = json!({"runAsGroup": 1});
    assert_eq!(cluster.admit(&inherited).1, [""; 0]);
}

#[test]
fn records_containers_that_can_change_rules() {
    let mut original = web_pod();
    for (name, context) in [
        ("docker", json!({"privileged": true})),
        ("vpn", json!({"capabilities": {"add": ["NET_ADMIN"]}})),
        ("ping", json!({"privileged": false, "capabilities": {"add": ["NET_RAW"]}})),
    ] {
        add_container(&mut original, json!({"name": name, "securityContext": context}));
    }
    let cluster = Cluster::new(strict());
    let (pod, _) = cluster.admit(&original);
    assert_eq!(record(&pod).network_admins, ["docker", "vpn"]);
    assert!(!cluster.is_outdated(&pod));
}

#[test]
fn pod_with_unknown_capture_is_meshed_but_outdated() {
    let cluster =
        Cluster::new(json!({"capture": "Redirect", "mesh": {}, "injection": {"image": "pinned:1"}}));
    let (current, _) = cluster.admit(&probed_pod());
    assert_eq!((env(&current, "SIDECAR_MESH"), cluster.is_outdated(&current)), (Some("Transparent"), false));
    for capture in ["Redirect", "Filtered"] {
        let pod: Value = serde_json::from_str(&current.to_string().replace("Transparent", capture)).unwrap();
        assert!(record(&pod).capture.is_some() && cluster.is_outdated(&pod), "{capture}");
        assert_eq!(env(&cluster.admit(&pod).0, "SIDECAR_MESH"), Some("Transparent"), "{capture}");
    }
}

#[test]
fn restricted_namespace_needs_node_agent() {
    let restricted = |spec| Cluster { is_restricted: true, ..Cluster::new(spec) };
    for spec in [permissive(), json!({"mesh": {}}), strict()] {
        let denial = restricted(spec).denial(&web_pod());
        let names_ways_out = ["forbids NET_ADMIN", "nodeAgent.enabled", "capture: HostsFile"];
        assert!(names_ways_out.iter().all(|text| denial.contains(text)), "{denial}");
    }
    let (pod, _) = restricted(hosts_file(json!({}))).admit(&web_pod());
    assert_eq!(record(&pod).capture, Some(MeshCapture::HostsFile));

    let mut cluster = restricted(strict());
    cluster.settings.node_agent = true;
    let (pod, _) = cluster.admit(&web_pod());
    assert_eq!(redirect_args(&pod), "redirect --except-group 15470 --wait --all-tcp --inbound");
    let containers = &pod["spec"]["initContainers"];
    assert_eq!(containers[0]["securityContext"], containers[1]["securityContext"]);
}

#[test]
fn node_agent_is_preferred_unless_pod_may_not_support_it() {
    let mut sandboxed = web_pod();
    sandboxed["spec"]["runtimeClassName"] = "kata".into();
    let mut pinned = strict();
    pinned["injection"]["image"] = "example.com/sidecar:pinned".into();
    for (spec, pod, suits_agent) in
        [(strict(), web_pod(), true), (strict(), sandboxed, false), (pinned, web_pod(), true)]
    {
        for is_restricted in [false, true] {
            let mut cluster = Cluster { is_restricted, ..Cluster::new(spec.clone()) };
            cluster.settings.node_agent = true;
            let (pod, _) = cluster.admit(&pod);
            let uses_agent = suits_agent || is_restricted;
            assert_eq!(redirect_args(&pod).contains("--wait"), uses_agent, "{pod}");
            assert_eq!(pod.to_string().contains("NET_ADMIN"), !uses_agent, "{pod}");
        }
    }
}

#[test]
fn installing_node_agent_leaves_redirected_pods_current() {
    let mut cluster = Cluster::new(strict());
    let (pod, _) = cluster.admit(&web_pod());
    cluster.settings.node_agent = true;
    assert!(!cluster.is_outdated(&pod));
}

#[test]
fn node_agent_serves_written_listeners() {
    let tcp = json!([{"name": "cart", "service": {"name": "cart", "port": 7070}}]);
    let mut cluster =
        Cluster { is_restricted: true, ..Cluster::new(json!({"capture": "Redirect", "tcp": tcp})) };
    cluster.settings.node_agent = true;
    let (pod, _) = cluster.admit(&web_pod());
    assert_eq!(redirect_args(&pod), "redirect --except-group 15470 --wait 10.96.0.9:7070=127.80.0.1:15480");
}

#[test]
fn unsuitable_pod_is_not_meshed() {
    let mut regular = web_pod();
    regular["metadata"]["annotations"][annotations::MODE] = "Container".into();
    let with_container = |container| {
        let mut pod = web_pod();
        add_container(&mut pod, container);
        pod
    };
    for (original, reason) in [
        (regular, "native sidecar"),
        (with_container(json!({"name": "linkerd-proxy"})), "another mesh"),
        (with_container(json!({"name": "a", "ports": [{"containerPort": 15472}]})), "port 15472"),
        (with_container(json!({"name": "a", "ports": [{"containerPort": 15473}]})), "port 15473"),
    ] {
        let cluster = Cluster::new(permissive());
        let (pod, warnings) = cluster.admit(&original);
        assert!(
            matches!(&warnings[..], [warning] if warning.contains(reason) && warning.len() <= 120),
            "{warnings:?}"
        );
        assert_eq!((env(&pod, "SIDECAR_MESH"), record(&pod).capture), (None, None));
        assert!(!cluster.is_outdated(&pod));
        for spec in [strict(), json!({"mesh": {}}), hosts_file(json!({}))] {
            assert!(Cluster::new(spec).denial(&original).contains(reason));
        }
    }
}

#[test]
fn proxy_added_by_later_webhook_removes_mesh() {
    let add_proxy = |cluster: &Cluster| {
        let (mut pod, _) = cluster.admit(&web_pod());
        add_container(&mut pod, json!({"name": "istio-proxy"}));
        pod
    };
    let cluster = Cluster::new(permissive());
    let (pod, warnings) = cluster.admit(&add_proxy(&cluster));
    assert!(warnings[0].contains("another mesh"), "{warnings:?}");
    assert_eq!(
        (env(&pod, "SIDECAR_MESH"), pod["spec"]["initContainers"].as_array().unwrap().len()),
        (None, 1)
    );
    let cluster = Cluster::new(strict());
    assert!(cluster.denial(&add_proxy(&cluster)).contains("another mesh"));
}

/// Admits a pod again after another webhook has put `container` first. Returns the order and the warnings.
fn order_after_prepending(spec: Value, container: Value) -> (String, Vec<String>) {
    let cluster = Cluster::new(spec);
    let (mut pod, _) = cluster.admit(&web_pod());
    pod["spec"]["initContainers"].as_array_mut().unwrap().insert(0, container);
    let (pod, warnings) = cluster.admit(&pod);
    let containers = pod["spec"]["initContainers"].as_array().unwrap();
    let names: Vec<&str> = containers.iter().map(|container| container["name"].as_str().unwrap()).collect();
    (names.join(" "), warnings)
}

#[test]
fn sidecar_moves_ahead_of_init_container_that_may_need_it() {
    let tcp = json!([{"name": "cart", "service": {"name": "cart", "port": 7070}}]);
    for (spec, expected) in [
        (strict(), "sidecar-redirect sidecar vault"),
        (hosts_file(json!({})), "sidecar vault"),
        (json!({"tcp": tcp}), "sidecar vault"),
        (json!({}), "vault sidecar"),
    ] {
        let (order, warnings) = order_after_prepending(spec, json!({"name": "vault"}));
        assert_eq!(order, expected);
        assert_eq!(warnings, [""; 0]);
    }
}

#[test]
fn container_that_sidecar_may_need_stays_first_with_warning() {
    for container in [
        json!({"name": "early", "restartPolicy": "Always"}),
        json!({"name": "early", "volumeMounts": [{"name": "sidecar-state", "mountPath": "/state"}]}),
    ] {
        let (order, warnings) = order_after_prepending(strict(), container);
        assert_eq!(order, "early sidecar-redirect sidecar");
        assert!(matches!(&warnings[..], [warning] if warning.ends_with(": early")), "{warnings:?}");
    }
}

#[test]
fn restored_pod_keeps_missing_services() {
    let mut cluster = Cluster::new(hosts_file(json!({})));
    let (pod, _) = cluster.admit(&web_pod());
    cluster.services.clear();
    assert_eq!(cluster.admit(&pod).0, pod);
}

#[test]
fn webhook_completes_offline_injection() {
    let cluster = Cluster::new(hosts_file(json!({})));
    let offline = Cluster { services: BTreeMap::new(), ..Cluster::new(hosts_file(json!({}))) };
    let (pod, _) = cluster.admit(&offline.admit(&web_pod()).0);
    assert_eq!(pod["spec"]["hostAliases"].as_array().unwrap().len(), 2);
    assert_eq!(env(&pod, "SIDECAR_MESH_PORTS"), Some("8080=web:80"));
    assert!(!cluster.is_outdated(&pod));
}

#[test]
fn injected_manifest_cannot_skip_capture() {
    let cluster = Cluster::new(strict());
    let older = Cluster::new(hosts_file(json!({}))).admit(&web_pod()).0;
    let mut edited = cluster.admit(&web_pod()).0;
    edited["spec"]["initContainers"].as_array_mut().unwrap().remove(0);
    for manifest in [older, edited] {
        let (pod, _) = cluster.admit(&manifest);
        assert_eq!(env(&pod, "SIDECAR_MESH"), Some("Transparent"));
        assert!(redirect_args(&pod).contains("--inbound"));
    }
}

#[test]
fn copied_annotation_is_cleared() {
    let mut pod = web_pod();
    pod["metadata"]["annotations"][annotations::MESH] = r#"{"capture":"Filtered"}"#.into();
    assert_eq!(record(&Cluster::new(json!({})).admit(&pod).0), PodMesh::default());
}

#[test]
fn combined_mesh_keeps_its_capture() {
    let mut cluster = Cluster::new(json!({}));
    let mut platform = strict();
    platform["combine"] = true.into();
    cluster.policies.extend([policy("a", platform), policy("b", json!({"combine": true, "mesh": {}}))]);
    let (pod, warnings) = cluster.admit(&web_pod());
    assert_eq!(record(&pod).capture, Some(MeshCapture::Transparent));
    assert!(warnings.iter().all(|warning| !warning.contains("skipped")), "{warnings:?}");
}

#[test]
fn other_policies_keep_ports_closed() {
    let mut cluster = Cluster::new(json!({"mesh": {
        "open": [{"ports": [8080]}], "skipPorts": [8080], "skipNetworks": ["10.0.0.0/8"],
        "allow": [{"to": ["*"], "networks": ["10.0.0.0/8"]}],
    }}));
    cluster.policies.extend((0..8).map(|number| policy(&format!("a{number}"), json!({"combine": true}))));
    let mesh = json!({"mode": "Strict", "skipPorts": [9090]});
    cluster.policies.push(policy("platform", json!({"combine": true, "capture": "Redirect", "mesh": mesh})));
    let (pod, warnings) = cluster.admit(&web_pod());
    assert!(redirect_args(&pod).ends_with("--inbound --skip-port 9090"));
    for field in ["open", "skipPorts", "skipNetworks", "allow.networks"] {
        assert!(
            warnings.iter().any(|warning| warning.starts_with(&format!("mesh.{field} of policy"))),
            "{warnings:?}"
        );
    }
}

#[test]
fn only_fixed_settings_make_pods_outdated() {
    let edit = |key: &str, value: Value| {
        let mut spec = strict();
        spec["mesh"][key] = value;
        spec
    };
    for (before, after, expected) in [
        (json!({}), hosts_file(json!({})), true),
        (hosts_file(json!({})), json!({}), true),
        (hosts_file(json!({})), json!({"capture": "Redirect", "mesh": {}}), true),
        (hosts_file(json!({})), hosts_file(json!({"mode": "Strict", "open": [{"ports": [1]}]})), false),
        (hosts_file(json!({"exclude": ["cart"]})), hosts_file(json!({})), true),
        (strict(), edit("mode", json!("Permissive")), false),
        (strict(), edit("open", json!([])), false),
        (strict(), edit("skipPorts", json!([25])), true),
        (strict(), edit("skipNetworks", json!(["10.0.0.0/8"])), true),
        (strict(), edit("open", json!([{"ports": [9090]}])), false),
        (strict(), edit("allow", json!([{"to": ["*"], "from": []}])), false),
    ] {
        let (pod, _) = Cluster::new(before.clone()).admit(&web_pod());
        assert_eq!(Cluster::new(after.clone()).is_outdated(&pod), expected, "{before} to {after}");
    }
}

#[test]
fn new_service_outdates_only_hosts_file() {
    for (spec, expected) in [(hosts_file(json!({})), true), (strict(), false), (json!({}), false)] {
        for service in ["analytics/new", "analytics/cart"] {
            let mut cluster = Cluster::new(spec.clone());
            let (pod, _) = cluster.admit(&web_pod());
            cluster.add_simple_service(service, &[7070, 7071]);
            assert_eq!(cluster.is_outdated(&pod), expected, "{spec} {service}");
        }
    }
}

fn probed_pod() -> Value {
    let mut pod = web_pod();
    let app = &mut pod["spec"]["containers"][0];
    let headers = json!([{"name": "A", "value": "$(POD_IP)$$"}]);
    app["readinessProbe"] =
        json!({"httpGet": {"port": "http", "scheme": "HTTPS", "httpHeaders": headers}, "timeoutSeconds": 9});
    app["livenessProbe"] = json!({"grpc": {"port": 50051}});
    app["startupProbe"] = json!({"httpGet": {"port": 9090}});
    app["lifecycle"] = json!({
        "preStop": {"httpGet": {"port": 8080, "path": "/stop"}},
        "postStart": {"httpGet": {"port": 80, "host": "example.test"}},
    });
    pod["spec"]["initContainers"] = json!([{
        "name": "db", "restartPolicy": "Always",
        "startupProbe": {"tcpSocket": {"port": 5432}}, "livenessProbe": {"exec": {"command": ["true"]}},
    }]);
    pod
}

fn declared_probes(pod: &Value) -> Vec<RewrittenProbe> {
    serde_json::from_str(env(pod, "SIDECAR_PROBES").unwrap()).unwrap()
}

#[test]
fn rewrites_probes_of_redirected_ports() {
    let mesh = json!({"skipPorts": [9090], "open": [{"ports": [8080]}]});
    let (pod, _) = Cluster::new(json!({"capture": "Redirect", "mesh": mesh})).admit(&probed_pod());
    let declared: Vec<_> =
        declared_probes(&pod).iter().map(|probe| (probe.port, probe.timeout_seconds)).collect();
    assert_eq!(declared, [(5432, Some(1)), (8080, Some(9)), (50051, Some(1)), (8080, None)]);
    let token = declared_probes(&pod).remove(1).token.unwrap();
    assert_eq!(token.len(), 32);
    let headers = json!([{"name": "sidecar-probe-token", "value": token}]);
    let handler =
        json!({"path": "/probe/app/readinessProbe", "port": 15470, "scheme": "HTTP", "httpHeaders": headers});
    assert_eq!(
        pod["spec"]["containers"][0]["readinessProbe"],
        json!({"httpGet": handler, "timeoutSeconds": 9})
    );
    assert!(!env(&pod, "SIDECAR_PROBES").unwrap().contains('$'));
    assert_eq!(without_sidecar(&pod), probed_pod());

    let (pod, _) = Cluster::new(hosts_file(json!({}))).admit(&probed_pod());
    assert_eq!(pod["spec"]["containers"], probed_pod()["spec"]["containers"], "nothing is redirected");
}

#[test]
fn only_readiness_path_is_shared_between_pods_and_revisions() {
    let probes = |uid: &str, image: &str| {
        let mut pod = probed_pod();
        pod["spec"]["containers"][0]["image"] = image.into();
        let InjectDecision::Inject { patch, .. } = Cluster::new(strict()).decide(&pod, uid) else { panic!() };
        declared_probes(&apply_patch(&pod, &patch))
    };
    for other in [probes("b", "app:1"), probes("b", "app:2")] {
        let mut shared = probes("a", "app:1");
        shared.retain(|probe| other.iter().any(|other| other.path == probe.path));
        let [readiness] = &shared[..] else { panic!("{shared:?}") };
        assert_eq!(readiness.path, "/probe/app/readinessProbe");
        assert!(other.iter().all(|other| other.token != readiness.token));
    }
}

#[test]
fn reinvocation_rewrites_new_probes() {
    let cluster = Cluster::new(strict());
    let (mut pod, _) = cluster.admit(&web_pod());
    let probe = json!({"tcpSocket": {"port": 8200}});
    add_container(&mut pod, json!({"name": "late", "livenessProbe": probe}));
    let early =
        json!({"name": "early", "restartPolicy": "Always", "startupProbe": probe, "readinessProbe": probe});
    pod["spec"]["initContainers"].as_array_mut().unwrap().insert(0, early);
    let paths: Vec<String> =
        declared_probes(&cluster.admit(&pod).0).into_iter().map(|probe| probe.path).collect();
    let [early, late] = &paths[..] else { panic!("{paths:?}") };
    assert_eq!(early, "/probe/early/readinessProbe");
    assert!(late.starts_with("/probe/late/livenessProbe/"), "{late}");
}

#[test]
fn pod_keeps_probes_where_plaintext_is_accepted() {
    let mut original = probed_pod();
    original["metadata"]["annotations"][annotations::REWRITE_PROBES] = "false".into();
    let (pod, warnings) = Cluster::new(json!({"capture": "Redirect", "mesh": {}})).admit(&original);
    assert_eq!(warnings, [""; 0]);
    assert_eq!(pod["spec"]["containers"], original["spec"]["containers"]);

    let mesh = json!({"mode": "Strict", "open": [{"ports": [8080, 9090]}]});
    let cluster = Cluster::new(json!({"capture": "Redirect", "mesh": mesh}));
    let (pod, warnings) = cluster.admit(&original);
    assert!(
        matches!(&warnings[..], [warning] if warning.contains("mesh.open") && warning.len() <= 120),
        "{warnings:?}"
    );
    let rewritten: Vec<u16> = declared_probes(&pod).iter().map(|probe| probe.port).collect();
    assert_eq!(rewritten, [5432, 50051]);

    original["metadata"]["annotations"][annotations::REWRITE_PROBES] = "no".into();
    assert!(cluster.denial(&original).contains("use true or false"));
}

#[test]
fn rewritten_probe_still_reserves_its_port() {
    let mut spec = strict();
    spec["tcp"] = json!([{"name": "db", "hostnames": ["db.example.test"], "port": 5432}]);
    let (pod, _) = Cluster::new(spec).admit(&probed_pod());
    assert_eq!(bypassed(&pod), [("db.example.test:5432".to_owned(), SkipReason::PortInUse)]);
}
