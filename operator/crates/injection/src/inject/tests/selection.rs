//! Tests for policy selection and for the errors when no policy matches.

use std::{collections::BTreeMap, sync::Arc};

use crds::policy::SidecarPolicy;
use proptest::{collection, option, prelude::*, sample::select};
use serde_json::{Value, json};

use super::{
    super::{
        InjectError, guards,
        select::{candidates, choose_policy, selection_warnings},
    },
    NATIVE, decide, denial_message, inject_pod, pod, policy,
};
use crate::inject::InjectDecision;

fn with_creation_time(policy: Arc<SidecarPolicy>, time: &str) -> Arc<SidecarPolicy> {
    let mut policy = SidecarPolicy::clone(&policy);
    policy.metadata.creation_timestamp = Some(serde_json::from_value(json!(time)).unwrap());
    Arc::new(policy)
}

fn selected_name(
    policies: &[Arc<SidecarPolicy>],
    labels: &[(&str, &str)],
    named: Option<&str>,
) -> Result<String, InjectError> {
    let labels = labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    let annotations: BTreeMap<String, String> =
        named.map(|name| ("sidecar.io/policy".to_owned(), name.to_owned())).into_iter().collect();
    choose_policy(policies, "analytics", &labels, &annotations)
        .map(|policy| policy.metadata.name.clone().unwrap())
}

#[test]
fn orders_by_priority_age_and_name() {
    let early = "2026-01-01T00:00:00Z";
    let late = "2026-02-01T00:00:00Z";
    let low = with_creation_time(policy("a-low", json!({"priority": -1})), early);
    let old = with_creation_time(policy("z-old", json!({})), early);
    let young = with_creation_time(policy("b-young", json!({})), late);
    let twin = with_creation_time(policy("y-twin", json!({})), early);
    let undated = policy("a-timeless", json!({}));
    let high = with_creation_time(policy("z-high", json!({"priority": 1})), late);
    let mut all = vec![low, undated, young, old, twin, high];
    for expected in ["z-high", "y-twin", "z-old", "b-young", "a-timeless", "a-low"] {
        assert_eq!(selected_name(&all, &[], None).unwrap(), expected);
        all.reverse();
        assert_eq!(selected_name(&all, &[], None).unwrap(), expected, "list order must not matter");
        all.retain(|policy| policy.metadata.name.as_deref() != Some(expected));
    }
}

#[test]
fn named_policy_ignores_selector() {
    let policies = [
        policy("data", json!({"podSelector": {"matchLabels": {"team": "x"}}})),
        policy("any", json!({"priority": 9})),
    ];
    assert_eq!(selected_name(&policies, &[], Some("data")).unwrap(), "data");
    let missing = InjectError::MissingPolicy {
        namespace: "analytics".to_owned(),
        name: "typo".to_owned(),
        existing: vec!["any".to_owned(), "data".to_owned()],
    };
    assert_eq!(selected_name(&policies, &[], Some("typo")).unwrap_err(), missing);
    let message = denial_message(&pod(&[("sidecar.io/policy", "typo")]), &policies, NATIVE);
    assert!(
        message.contains("\"typo\"")
            && message.contains("apply it again")
            && message.ends_with("has any, data"),
        "{message}"
    );
}

#[test]
fn ignores_policy_in_other_namespace() {
    let mut other_namespace = SidecarPolicy::clone(&policy("data", json!({})));
    other_namespace.metadata.namespace = Some("other".to_owned());
    let other_namespace = [Arc::new(other_namespace)];
    assert_eq!(
        selected_name(&other_namespace, &[], None).unwrap_err(),
        InjectError::NoMatchingPolicy { namespace: "analytics".to_owned(), reasons: Vec::new() }
    );
    assert!(matches!(
        selected_name(&other_namespace, &[], Some("data")),
        Err(InjectError::MissingPolicy { .. })
    ));
}

#[test]
fn selectors_match_and_explain_mismatches() {
    let labels = [("team", "data"), ("tier", "web")];
    let expression = |operator: &str, key: &str, values: Value| json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]});
    for selector in [
        json!({}),
        json!({"matchLabels": {"team": "data"}}),
        expression("In", "team", json!(["x", "data"])),
        expression("NotIn", "team", json!(["x"])),
        expression("NotIn", "absent", json!(["x"])),
        expression("Exists", "tier", json!(null)),
        expression("DoesNotExist", "absent", json!([])),
    ] {
        let policies = [policy("data", json!({"podSelector": selector}))];
        assert!(selected_name(&policies, &labels, None).is_ok(), "{selector}");
    }
    for (selector, reason) in [
        (json!({"matchLabels": {"team": "ml"}}), "it requires label team=ml but the pod has \"data\""),
        (json!({"matchLabels": {"zone": "a"}}), "it requires label zone=a but the pod has no zone"),
        (
            expression("In", "team", json!(["a", "b"])),
            "it requires label team to be one of a, b but the pod has \"data\"",
        ),
        (
            expression("NotIn", "team", json!(["data"])),
            "it requires label team to be none of data but the pod has \"data\"",
        ),
        (expression("Exists", "zone", json!([])), "it requires a label zone but the pod has no zone"),
        (expression("DoesNotExist", "team", json!([])), "it requires no label team but the pod has \"data\""),
        (
            expression("in", "team", json!(["data"])),
            "its podSelector is invalid: operator \"in\" is not one of",
        ),
        (expression("In", "team", json!([])), "its podSelector is invalid: In of team needs values"),
    ] {
        let policies = [policy("data", json!({"podSelector": selector}))];
        match selected_name(&policies, &labels, None) {
            Err(InjectError::NoMatchingPolicy { reasons, .. }) => {
                assert!(reasons[0].1.starts_with(reason), "{:?}", reasons[0])
            }
            other => panic!("{selector}: {other:?}"),
        }
    }
}

#[test]
fn denial_lists_mismatch_per_policy() {
    let policies = [
        policy("data", json!({"podSelector": {"matchLabels": {"team": "data"}}})),
        policy("web", json!({"podSelector": {"matchLabels": {"tier": "web"}}})),
    ];
    let message = denial_message(&pod(&[]), &policies, NATIVE);
    for part in [
        "namespace analytics",
        "data: it requires label team=data",
        "web: it requires label tier=web",
        "podSelector",
    ] {
        assert!(message.contains(part), "{message}");
    }
    let many: Vec<_> = (0..500)
        .map(|i| policy(&format!("p{i}"), json!({"podSelector": {"matchLabels": {"a": "b".repeat(5000)}}})))
        .collect();
    let message = denial_message(&pod(&[]), &many, NATIVE);
    assert!(message.contains("and 490 more") && message.len() < 5_000, "{}", message.len());
}

#[test]
fn warns_about_runner_up_policy() {
    let policies = [policy("data", json!({"priority": 1})), policy("web", json!({}))];
    let warnings = |annotations: &[(&str, &str)]| match decide(&pod(annotations), &policies, NATIVE) {
        InjectDecision::Inject { warnings, .. } => warnings,
        other => panic!("{other:?}"),
    };
    assert_eq!(
        warnings(&[]),
        ["using policy data; policy web also selects the pod but is ignored: set `combine: true` in it"]
    );
    assert!(warnings(&[("sidecar.io/policy", "web")]).is_empty(), "no warning if the pod names its policy");
}

#[test]
fn cluster_policy_is_fallback() {
    let cluster = |name: &str, priority: i32| {
        let mut policy = Arc::unwrap_or_clone(policy(name, json!({"priority": priority})));
        (policy.metadata.name, policy.metadata.namespace) = (Some(format!("cluster/{name}")), None);
        Arc::new(policy)
    };
    let namespaced = policy("own", json!({"podSelector": {"matchLabels": {"app": "web"}}}));
    let policies = [cluster("first", 5), cluster("second", 9), namespaced];
    let chosen = |labels: Value, annotations: &[(&str, &str)]| {
        let mut pod = pod(annotations);
        pod["metadata"]["labels"] = labels;
        let pod = inject_pod(&pod, &policies, NATIVE);
        let volume = pod["spec"]["volumes"][0]["configMap"]["name"].clone();
        (pod["metadata"]["annotations"]["sidecar.io/injected-policy"].clone(), volume)
    };
    assert_eq!(chosen(json!({"app": "web"}), &[]), (json!("own"), json!("sidecar-own")));
    assert_eq!(chosen(json!({}), &[]), (json!("cluster/second"), json!("cluster-sidecar-second")));
    let mut web = pod(&[]);
    web["metadata"]["labels"] = json!({"app": "web"});
    let decision = decide(&web, &policies, NATIVE);
    assert!(
        matches!(decision, InjectDecision::Inject { warnings, .. } if warnings.is_empty()),
        "overriding a cluster policy is not worth a warning"
    );
    let named = [("sidecar.io/policy", "cluster/first")];
    assert_eq!(
        chosen(json!({"app": "web"}), &named),
        (json!("cluster/first"), json!("cluster-sidecar-first"))
    );
}

#[test]
fn combine_policy_merges_into_main_policy() {
    let listener = |name: &str, port: u16| json!({"name": name, "port": port, "sites": [{"name": "main", "backends": [{"addresses": ["10.0.0.1:80"]}]}]});
    let platform =
        json!({"combine": true, "priority": 100, "http": [listener("s3", 9000), listener("web", 9001)]});
    let main = json!({"http": [listener("web", 8000)]});
    let policies =
        [policy("platform", platform), policy("own", main), policy("extra", json!({"combine": true}))];
    let InjectDecision::Inject { policy: name, warnings, patch, .. } = decide(&pod(&[]), &policies, NATIVE)
    else {
        panic!("not injected")
    };
    assert_eq!(name, "own+platform+extra");
    assert_eq!(warnings, ["listener web of policy platform is skipped: listener web already exists"]);

    let pod = super::apply_patch(&pod(&[]), &patch);
    assert_eq!(pod["metadata"]["labels"]["sidecar.io/kv-group"], "own");
    let config_map = pod["spec"]["volumes"][0]["configMap"]["name"].as_str().unwrap().to_owned();
    assert!(config_map.starts_with("sidecar-own-"), "{config_map}");
    let again = decide(&pod, &policies, NATIVE);
    assert!(matches!(&again, InjectDecision::Inject { patch, .. } if patch.is_empty()), "{again:?}");
    let without = decide(&pod, &policies[1..], NATIVE);
    assert!(matches!(without, InjectDecision::Deny { .. }), "all recorded policies must still exist");

    assert_eq!(
        selected_name(&policies, &[], Some("own")).unwrap(),
        "own+platform+extra",
        "a named policy is combined too"
    );
    let remaining = selected_name(&[policies[0].clone(), policies[2].clone()], &[], None);
    assert_eq!(
        remaining.unwrap(),
        "platform+extra",
        "a combine policy becomes the main policy if there is no other"
    );
}

#[test]
fn warns_about_excess_combine_policy() {
    let combine_policy = |name: String| policy(&name, json!({"combine": true}));
    let mut policies: Vec<_> = (1..=8).map(|number| combine_policy(format!("add-{number}"))).collect();
    policies.push(policy("data", json!({})));
    let warnings = |policies: &[Arc<SidecarPolicy>]| match decide(&pod(&[]), policies, NATIVE) {
        InjectDecision::Inject { warnings, .. } => warnings,
        other => panic!("{other:?}"),
    };
    assert_eq!(warnings(&policies), Vec::<String>::new());
    policies.push(combine_policy("add-9".to_owned()));
    assert_eq!(
        warnings(&policies),
        ["policy add-9 is ignored: the limit of eight combined policies is reached"]
    );
    let combined = selected_name(&policies, &[], None).unwrap();
    assert!(combined.ends_with("+add-7+add-8"), "{combined}");
}

fn any_labels() -> impl Strategy<Value = BTreeMap<String, String>> {
    collection::btree_map("[ab]", "[xy]", 0..3)
}

fn any_spec() -> impl Strategy<Value = Value> {
    let listener = json!({"name": "in", "address": "0.0.0.0", "port": 8443, "backends": [{"addresses": ["127.0.0.1:80"]}]});
    let mut guarded = listener.clone();
    guarded["tls"] = json!({"identity": {"accounts": ["shop/web"]}});
    let features =
        vec![json!({}), json!({"mesh": {}}), json!({"tcp": [listener]}), json!({"tcp": [guarded]})];
    (select(features), any_labels(), 0..2, any::<bool>()).prop_map(|(mut spec, labels, priority, combine)| {
        spec["podSelector"] = json!({"matchLabels": labels});
        spec["priority"] = json!(priority);
        spec["combine"] = json!(combine);
        spec
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn candidates_give_the_same_result_as_all_policies(
        specs in collection::btree_map("(cluster/)?[a-d]", any_spec(), 0..7),
        labels in any_labels(),
        pin in option::weighted(0.2, "[a-d]"),
    ) {
        let all: Vec<_> = specs.into_iter().map(|(name, spec)| policy(&name, spec)).collect();
        let annotations = BTreeMap::from_iter(pin.map(|name| ("sidecar.io/policy".to_owned(), name)));
        let result = |policies: &[Arc<SidecarPolicy>]| {
            let chosen = choose_policy(policies, "analytics", &labels, &annotations)?;
            let guard = guards::check(policies, &chosen, "analytics", &labels, &annotations);
            let warnings = selection_warnings(policies, &chosen, "analytics", &labels, &annotations);
            Ok::<_, InjectError>((json!(*chosen), guard, warnings))
        };
        prop_assert_eq!(result(&candidates(&all, "analytics", &labels, &annotations)), result(&all));
    }
}
