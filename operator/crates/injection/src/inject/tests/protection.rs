//! Draws policies, pods and namespaces, and holds each admitted pod against what the policies say as written: a caller
//! that they deny never gets in, and a call that they encrypt is never plaintext. `PROPTEST_RNG_SEED` fixes the seed.

use std::{net::IpAddr, sync::Arc};

use crds::{
    captured::{CapturedPort, RedirectRule},
    config::Mesh,
    mesh::MeshCapture,
    names::annotations,
    policy::SidecarPolicy,
    settings::{MeshCall, MeshDecision, MeshMode},
};
use kube::CustomResourceExt;
use proptest::{option, prelude::*, sample::select};
use serde_json::{Map, Value, json};

use super::{NATIVE, apply_patch, policy, settings};
use crate::inject::{
    InjectDecision, InjectRequest, InjectSettings,
    captured::names::uses_tls,
    inject,
    mesh::{PodMesh, merge_meshes},
    pod::PodView,
    select::resolve_recorded_policy,
    services::{ServiceInfo, ServiceInfoSource},
};

const NAMESPACE: &str = "analytics";
const API_IP: &str = "10.96.0.9";
const API_PORTS: [u16; 2] = [8080, 9090];
const OUTSIDER_IP: [u8; 4] = [10, 8, 0, 1];

#[derive(Debug, Clone)]
struct Case {
    specs: Vec<Value>,
    pod: Value,
    allows_net_admin: bool,
    has_node_agent: bool,
    has_service: bool,
    /// Whether the manifest was injected before, with only the first policy.
    is_injected: bool,
}

impl ServiceInfoSource for Case {
    fn find(&self, _: &str, _: &str, name: &str) -> Option<Arc<ServiceInfo>> {
        let ports =
            json!([{"name": "http", "port": API_PORTS[0]}, {"name": "metrics", "port": API_PORTS[1]}]);
        let spec = json!({"selector": {"app": "api"}, "clusterIPs": [API_IP], "ports": ports});
        let service = ServiceInfo::parse(serde_json::from_value(json!({"spec": spec})).unwrap());
        service.filter(|_| self.has_service && name == "api").map(Arc::new)
    }

    fn list_in_namespace(&self, _: &str) -> Vec<(String, Arc<ServiceInfo>)> {
        Vec::from_iter(self.find("", "", "api").map(|service| ("api".to_owned(), service)))
    }

    fn allows_net_admin(&self, _: &str) -> bool {
        self.allows_net_admin
    }
}

fn spec_schema() -> Value {
    let crd = json!(SidecarPolicy::crd());
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"].clone()
}

/// Returns the values to draw for a field: an enum's own, or examples. A new field of `mesh` needs them.
fn values(field: &str, schema: &Value) -> Vec<Value> {
    if let Some(choices) = schema["enum"].as_array() {
        return choices.iter().filter(|choice| !choice.is_null()).cloned().collect();
    }
    match field {
        "allow" => vec![
            json!([]),
            json!([{"to": ["default"], "from": ["./web"]}]),
            json!([{"to": ["*"], "from": []}]),
            json!([{"to": ["default"], "networks": ["10.8.0.0/16"]}]),
        ],
        "open" => vec![json!([{"ports": [API_PORTS[0]]}])],
        "skipPorts" => vec![json!([API_PORTS[0]])],
        "skipNetworks" => vec![json!(["10.96.0.0/16"])],
        "exclude" => vec![json!(["api"])],
        "namespaces" => vec![json!(["pay"])],
        "hedging" => vec![json!({})],
        _ => panic!("mesh.{field} is new: add its values, and what it protects or exempts"),
    }
}

/// Draws an object that has each field with some probability.
fn any_object(fields: Vec<(String, f64, BoxedStrategy<Value>)>) -> BoxedStrategy<Value> {
    let entries = fields.into_iter().map(|(name, probability, value)| {
        option::weighted(probability, value.prop_map(move |value| (name.clone(), value)))
    });
    let to_object =
        |entries: Vec<Option<(String, Value)>>| entries.into_iter().flatten().collect::<Map<_, _>>().into();
    Vec::from_iter(entries).prop_map(to_object).boxed()
}

fn any_spec() -> BoxedStrategy<Value> {
    let schema = spec_schema();
    let mesh = schema["mesh"]["properties"].as_object().unwrap().iter();
    let mesh = mesh.map(|(name, field)| (name.clone(), 0.3, select(values(name, field)).boxed()));
    let listeners =
        [json!({"service": {"name": "api", "port": 8080}}), json!({"hostnames": ["api.test"], "port": 8080})];
    let listeners = listeners.into_iter().flat_map(|mut listener| {
        listener["name"] = "api".into();
        let plain = json!([listener]);
        listener["backendTls"] = json!({});
        [plain, json!([listener])]
    });
    let field =
        |name: &str, probability, values: Vec<Value>| (name.to_owned(), probability, select(values).boxed());
    any_object(vec![
        ("mesh".to_owned(), 0.6, any_object(mesh.collect())),
        field("capture", 0.4, values("capture", &schema["capture"])),
        field("combine", 0.3, vec![true.into()]),
        field("priority", 0.3, vec![1.into(), (-1).into()]),
        field("podSelector", 0.15, vec![json!({"matchLabels": {"pinned": "only"}})]),
        field("tcp", 0.4, listeners.collect()),
    ])
}

fn any_case() -> impl Strategy<Value = Case> {
    let pod = (
        select(vec!["web", "api"]),
        select(vec![1234, API_PORTS[0], API_PORTS[1]]),
        option::weighted(0.3, 0..3_usize),
        option::weighted(0.2, select(vec!["Container", "istio-proxy", "group"])),
    );
    let specs = prop::collection::vec(any_spec(), 1..4);
    (specs, pod, any::<[bool; 2]>(), prop::bool::weighted(0.9), prop::bool::weighted(0.3)).prop_map(
        |(
            specs,
            (app, port, pin, obstacle),
            [allows_net_admin, has_node_agent],
            has_service,
            is_injected,
        )| {
            let mut pod = super::pod(&[]);
            pod["metadata"]["labels"] = json!({"app": app});
            let container = &mut pod["spec"]["containers"][0];
            container["ports"] = json!([{"containerPort": port}]);
            match obstacle {
                Some("group") => container["securityContext"] = json!({"runAsGroup": 15470}),
                Some("Container") => pod["metadata"]["annotations"][annotations::MODE] = "Container".into(),
                Some(proxy) => container["name"] = proxy.into(),
                None => {}
            }
            if let Some(index) = pin {
                pod["metadata"]["annotations"][annotations::POLICY] =
                    format!("p{}", index % specs.len()).into();
            }
            Case { specs, pod, allows_net_admin, has_node_agent, has_service, is_injected }
        },
    )
}

impl Case {
    fn admit(&self, pod: &Value, policies: &[Arc<SidecarPolicy>]) -> Result<Value, String> {
        let request = InjectRequest {
            pod,
            namespace: NAMESPACE,
            claim_templates: &[],
            namespace_opted_in: false,
            uid: "",
            services: self,
        };
        match inject(
            &request,
            policies,
            NATIVE,
            &InjectSettings { node_agent: self.has_node_agent, ..settings() },
        ) {
            InjectDecision::Inject { patch, .. } => Ok(apply_patch(pod, &patch)),
            InjectDecision::Deny { error } => Err(error.to_string()),
            InjectDecision::Skip { reason, .. } => panic!("admitted without a sidecar: {reason}"),
        }
    }

    fn is_server(&self) -> bool {
        self.has_service && self.pod["metadata"]["labels"]["app"] == "api"
    }

    fn check(&self) {
        let policies: Vec<_> = self
            .specs
            .iter()
            .enumerate()
            .map(|(index, spec)| policy(&format!("p{index}"), spec.clone()))
            .collect();
        let saved = self.is_injected.then(|| self.admit(&self.pod, &policies[..1]).ok()).flatten();
        let pod = match self.admit(saved.as_ref().unwrap_or(&self.pod), &policies) {
            Ok(pod) => pod,
            Err(error) => {
                let is_blamed_on_tls = error.contains("adds TLS to the calls to api,");
                return assert!(
                    !(self.is_server() && is_blamed_on_tls),
                    "the Service's own pod is rejected: {error}"
                );
            }
        };
        assert_eq!(self.admit(&pod, &policies).as_ref(), Ok(&pod), "a second admission changes the pod");
        let recorded = PodView::new(&pod).recorded_policy().unwrap();
        let merged = resolve_recorded_policy(&policies, NAMESPACE, recorded).unwrap();
        let pin = self.pod["metadata"]["annotations"][annotations::POLICY].as_str();
        let is_pinned = |index: usize| pin == Some(&format!("p{index}"));
        let applying = self.specs.iter().enumerate();
        let applying = applying.filter(|(index, spec)| spec["podSelector"].is_null() || is_pinned(*index));
        let meshes = applying.clone().map(|(_, spec)| spec).filter(|spec| spec["mesh"].is_object());
        check_meshes(&meshes.collect::<Vec<_>>(), &pod, &merged);
        for (index, spec) in applying {
            let is_main = crds::names::first_policy_name(recorded) == format!("p{index}");
            if spec["tcp"][0]["backendTls"].is_object() && (is_main || spec["combine"] == true) {
                self.check_tls(&spec["tcp"][0], &pod, &merged);
            }
        }
        if self.has_service {
            check_names_leave_pod(&pod);
        }
    }

    fn check_tls(&self, listener: &Value, pod: &Value, merged: &SidecarPolicy) {
        assert!(uses_tls(&merged.spec, "api"), "another policy's listener has replaced the one with TLS");
        let is_service = listener["service"].is_object();
        if is_service && self.is_server() {
            return;
        }
        let name = if is_service { "api.analytics.svc.cluster.local" } else { "api.test" };
        let address = alias(pod, name).or(is_service.then(|| API_IP.parse().unwrap()));
        let called = (address.expect("the name is not captured"), API_PORTS[0]).into();
        let rule = rules(pod).into_iter().find(|rule| rule.from == called);
        assert!(rule.is_none() || !uses_sidecar_group(pod), "the container is exempt from the rule");
        let reached = rule.map_or(called, |rule| rule.to);
        let captured =
            CapturedPort::parse_list(PodView::new(pod).sidecar_env("SIDECAR_CAPTURED").unwrap_or_default().1);
        assert!(
            captured.iter().any(|port| port.listen_addr == reached && port.name == name),
            "{name} is plaintext"
        );
    }
}

fn alias(pod: &Value, name: &str) -> Option<IpAddr> {
    let mut aliases = pod["spec"]["hostAliases"].as_array()?.iter();
    aliases.find(|alias| alias["hostnames"][0] == name)?["ip"].as_str()?.parse().ok()
}

fn rules(pod: &Value) -> Vec<RedirectRule> {
    let arguments = pod["spec"]["initContainers"][0]["args"].as_array().into_iter().flatten();
    arguments.filter_map(|argument| argument.as_str()?.parse().ok()).collect()
}

fn application(pod: &Value) -> &Value {
    pod["spec"]["containers"].as_array().unwrap().last().unwrap()
}

fn uses_sidecar_group(pod: &Value) -> bool {
    application(pod)["securityContext"]["runAsGroup"] == 15470
}

/// A call to a port of the Service must not end at the application that makes it.
fn check_names_leave_pod(pod: &Value) {
    let port = u16::try_from(application(pod)["ports"][0]["containerPort"].as_u64().unwrap()).unwrap();
    if let Some(address) = alias(pod, "api.analytics.svc.cluster.local").filter(|_| API_PORTS.contains(&port))
    {
        assert!(
            rules(pod).iter().any(|rule| rule.from == (address, port).into()),
            "api:{port} is the pod itself"
        );
    }
}

fn is_enforced(mesh: &Value) -> bool {
    let has_rules = mesh["default"] == "Deny" || mesh["allow"][0].is_object();
    mesh["mode"] == "Strict" || mesh["mode"].is_null() && has_rules
}

fn check_meshes(specs: &[&Value], pod: &Value, merged: &SidecarPolicy) {
    let protecting: Vec<_> = specs.iter().filter(|spec| spec["mesh"]["mode"] != "Permissive").collect();
    let record = PodMesh::from_annotations(&PodView::new(pod).annotations().unwrap());
    if record.capture.is_some() && specs.iter().any(|spec| spec["capture"] != "HostsFile") {
        assert_eq!(record.capture, Some(MeshCapture::Transparent), "HostsFile is not written");
    }
    if protecting.is_empty() {
        return;
    }
    assert!(
        record.capture.is_some() && record.exempt.is_empty(),
        "the pod is outside a mesh that selects it"
    );
    // This is what the sidecar reads.
    let written = merge_meshes(merged.spec.mesh.iter());
    let access = serde_json::from_value::<Mesh>(json!(written.access)).unwrap().access;
    assert!(!access.allows_downgrade(), "Permissive is not written in every policy");
    let meshes = || specs.iter().map(|spec| &spec["mesh"]);
    assert_eq!(access.mode() == MeshMode::Strict, meshes().any(is_enforced));
    for mesh in meshes().filter(|mesh| is_enforced(mesh)) {
        // A policy without a mode makes no exemption from a written Strict, and a lenient one makes none at all.
        let peers =
            meshes().filter(|peer| is_enforced(peer) && (mesh["mode"].is_null() || peer["mode"] == "Strict"));
        let is_written = |pointer: &str| peers.clone().any(|peer| peer.pointer(pointer).is_some());
        for field in ["open", "exclude", "skipPorts", "skipNetworks"] {
            assert!(
                json!(written)[field].is_null() || is_written(&format!("/{field}")),
                "{field} weakens {mesh}"
            );
        }
        let admits = |caller| {
            let source = Some(if Option::is_some(&caller) { [10, 244, 0, 1] } else { OUTSIDER_IP }.into());
            let call = MeshCall {
                caller,
                source,
                callee: (NAMESPACE, "default"),
                port: API_PORTS[0],
                port_names: &[],
            };
            access.decide(&call) != MeshDecision::Deny
        };
        assert!(
            !admits(None) || is_written("/open") || is_written("/allow/0/networks"),
            "an outsider gets past {mesh}"
        );
        let is_restricted = mesh["default"] == "Deny" || mesh["allow"][0].is_object();
        assert!(
            !is_restricted || !admits(Some(("pay", "web"))) || is_written("/open"),
            "a stranger gets past {mesh}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn admitted_pod_is_protected_as_written(case in any_case()) {
        case.check();
    }
}

#[test]
fn plain_listener_cannot_take_guarded_port() {
    let listener = json!({"name": "in", "address": "0.0.0.0", "port": 8443, "backends": [{"addresses": ["127.0.0.1:80"]}]});
    let mut guarded = listener.clone();
    guarded["tls"] = json!({"identity": {"accounts": ["shop/web"]}});
    for (team, platform, is_rejected) in [
        (json!({"tcp": [listener]}), json!({"tcp": [guarded], "combine": true}), true),
        (json!({"tcp": [listener]}), json!({"tcp": [guarded]}), true),
        (json!({"tcp": [listener], "priority": 1}), json!({"tcp": [guarded]}), false),
        (json!({"tcp": [guarded]}), json!({"tcp": [guarded], "combine": true}), false),
        (json!({}), json!({"tcp": [guarded]}), false),
    ] {
        let decision = super::decide(&super::pod(&[]), &[policy("a", team), policy("b", platform)], NATIVE);
        let names_listener = matches!(&decision, InjectDecision::Deny { error } if error.to_string().contains("listener in of policy b"));
        assert_eq!(names_listener, is_rejected, "{decision:?}");
    }
}
