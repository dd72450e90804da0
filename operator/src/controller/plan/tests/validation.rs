//! Checks that sidecars accept every configuration that the operator writes.
//!
//! The property test is a random walk over policies. Each step changes one field within the CRD schema, and
//! is kept if the operator accepts the result. CEL rules are ignored, so the walk covers more policies than
//! an API server would store.
//!
//! `make test-versions` sets OLDER_SIDECARS to the paths of earlier builds, which must accept them too.

use std::{collections::BTreeMap, env, fs, net::Ipv4Addr, path::Path, process::Command};

use operator_injection::index::MaybeParsed;
use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
use serde_json::{Value, json};

use super::{super::*, schema_edits::mutate};
use crate::controller::testing::{self, context};

fn base_spec() -> Value {
    let backends = json!([{"service": {"name": "web", "port": 80}}]);
    let regex = |name: &str| json!({"type": "RegularExpression", "name": name, "value": "a"});
    let routes = json!([{"name": "all", "matches": [{"path": {"type": "RegularExpression", "value": "/"}, "headers": [regex("a")]}]}]);
    let template = json!({"text": "{{a}}", "values": [{"name": "a", "key": "a"}]});
    json!({
        "http": [{"name": "web", "port": 8000, "sites": [{"name": "main", "backends": backends}], "routes": routes}],
        "tcp": [{"name": "db", "port": 5432, "backends": backends}],
        "udp": [{"name": "dns", "port": 5353, "backends": [{"addresses": ["10.0.0.1:53"]}]}],
        "kv": {},
        "files": {"mountPath": "/etc/app", "items": [{"path": "app.conf", "template": template}]},
    })
}

fn policy_info(spec: &Value) -> Option<PolicyInfo> {
    let metadata = json!({"name": "data", "namespace": "a", "generation": 1, "uid": "u"});
    let policy = json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": metadata, "spec": spec});
    PolicyInfo::parse(MaybeParsed(Ok(serde_json::from_value(policy).ok()?)))
}

fn plan_spec(spec: &Value) -> Option<ReconcilePlan> {
    let index = Index::default();
    testing::add_service(&index, "a", "web", &[("", 80)]);
    Some(plan(&policy_info(spec)?, &index, &context(), None))
}

/// Loads a configuration and builds its listeners, as a starting sidecar does. Ignores that mounted files are
/// missing.
fn sidecar_errors(text: &str) -> Vec<String> {
    let admin = (Ipv4Addr::UNSPECIFIED, names::ADMIN_PORT).into();
    let problems = match sidecar_core::config::load(text.as_bytes(), admin) {
        Ok(loaded) => {
            let mut problems = sidecar::runtime::check::validate_files(text, &loaded.config).unwrap();
            problems.extend(
                loaded.warnings.into_iter().filter(|warning| warning.remedy.contains("restart the pod")),
            );
            problems
        }
        Err(rejected) => rejected.problems,
    };
    problems.iter().map(ToString::to_string).filter(|error| !needs_mount(error)).collect()
}

/// Runs another build's `sidecar check` on a ConfigMap's files.
fn older_sidecar_errors(sidecar: &Path, files: &BTreeMap<String, String>) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let output = Command::new(sidecar).args(["check", "--config"]).arg(directory.path()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() {
        return Vec::new();
    }
    assert_eq!(output.status.code(), Some(1), "{text}");
    let errors = text.lines().filter(|line| !needs_mount(line) && !line.starts_with("warning"));
    errors.map(str::to_owned).collect()
}

fn needs_mount(error: &str) -> bool {
    error.contains("/var/run/") || error.contains(".stateDirectory")
}

proptest! {
    // Set PROPTEST_CASES for a longer run, or PROPTEST_RNG_SEED for a different one.
    #![proptest_config(proptest::test_runner::contextualize_config(ProptestConfig {
        cases: 8,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    }))]

    #[test]
    fn sidecars_load_every_accepted_policy(seeds in vec(any::<u64>(), 80)) {
        let mut spec = base_spec();
        let mut accepted = 0;
        for seed in &seeds {
            let changed = mutate(&spec, *seed);
            let Some(plan) = plan_spec(&changed) else { continue };
            let Some(DesiredObject::ConfigMap(config_map)) = plan.objects_to_apply.first() else { continue };
            let files = config_map.data.as_ref().unwrap();
            prop_assert_eq!(Vec::from_iter(files.keys()), [names::CONFIG_KEY]);
            prop_assert_eq!(sidecar_errors(&files[names::CONFIG_KEY]), [""; 0], "{}", changed);
            if let Some(sidecar) = env::var_os("PREVIOUS_SIDECAR") {
                prop_assert_eq!(older_sidecar_errors(Path::new(&sidecar), files), [""; 0], "{}", changed);
            }
            accepted += 1;
            spec = changed;
        }
        prop_assert!(accepted > seeds.len() / 4, "only {accepted} policies were accepted");
    }
}

#[test]
fn invalid_policy_is_not_accepted() {
    let mut spec = base_spec();
    spec["http"][0]["routes"][0]["matches"][0]["path"]["value"] = json!(r"\pL{1000}");
    let plan = plan_spec(&spec).unwrap();
    assert!(plan.objects_to_apply.is_empty() && plan.objects_to_delete.is_empty());
    let without_pods = report_without_pods(&policy_info(&spec).unwrap(), &context());
    for accepted in [plan.conditions.accepted, without_pods.conditions.accepted] {
        assert_eq!((accepted.status, accepted.reason), (ConditionStatus::False, "Invalid"));
        let field = "listener web: routes[0].matches[0].path.value: ";
        assert!(accepted.message.contains(field), "{}", accepted.message);
    }
}
