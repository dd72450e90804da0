//! What the pod's own spec and its namespace's quota make of the sidecar's CPU and memory.

use serde_json::{Value, json};

use super::{super::shape, NATIVE, decide, denial, injected, pod, policy, settings};
use crate::inject::{Decision, Platform, bounds::Bounds, limit_range::LimitRange};

/// The pod with these resources of its one container, and these of the pod as a whole.
fn with(container: Value, whole: Value) -> Value {
    let mut pod = pod(&[]);
    pod["spec"]["containers"][0]["resources"] = container;
    if !whole.is_null() {
        pod["spec"]["resources"] = whole;
    }
    pod
}

fn resources(pod: &Value, spec: Value, platform: Platform) -> Value {
    let injected = injected(pod, &[policy("data", spec)], platform);
    injected["spec"]["initContainers"][0]["resources"].clone()
}

#[test]
fn a_guaranteed_pod_stays_guaranteed() {
    let equal = |cpu: &str, memory: &str| json!({"cpu": cpu, "memory": memory});
    let guaranteed =
        with(json!({"requests": equal("1", "1Gi"), "limits": equal("1000m", "1Gi")}), json!(null));
    let by_default = json!({"requests": equal("200m", "128Mi"), "limits": equal("200m", "128Mi")});
    assert_eq!(resources(&guaranteed, json!({}), NATIVE), by_default);
    let only_limits = with(json!({"limits": equal("1", "1073741824")}), json!(null));
    assert_eq!(resources(&only_limits, json!({}), NATIVE), by_default);

    let written =
        json!({"injection": {"resources": {"requests": {"cpu": "300m"}, "limits": {"memory": "64Mi"}}}});
    let expected = json!({"requests": equal("300m", "64Mi"), "limits": equal("300m", "64Mi")});
    assert_eq!(resources(&guaranteed, written, NATIVE), expected);

    let burstable = json!({"requests": {"cpu": "50m", "memory": "32Mi"}, "limits": {"memory": "128Mi"}});
    for container in [
        json!({}),
        json!({"limits": {"cpu": "1"}}),
        json!({"limits": {"cpu": "0", "memory": "1Gi"}}),
        json!({"requests": equal("500m", "1Gi"), "limits": equal("1", "1Gi")}),
    ] {
        assert_eq!(
            resources(&with(container.clone(), json!(null)), json!({}), NATIVE),
            burstable,
            "{container}"
        );
    }
}

#[test]
fn within_the_resources_of_the_pod_the_sidecar_claims_none_for_itself() {
    let whole =
        json!({"requests": {"cpu": "100m", "memory": "64Mi"}, "limits": {"cpu": "100m", "memory": "64Mi"}});
    let policys =
        json!({"injection": {"resources": {"requests": {"cpu": "300m"}, "limits": {"memory": "64Mi"}}}});
    assert_eq!(resources(&with(json!({}), whole.clone()), policys.clone(), NATIVE), json!({}));
    let only_cpu = with(json!({}), json!({"limits": {"cpu": "1"}}));
    assert_eq!(
        resources(&only_cpu, json!({}), NATIVE),
        json!({"requests": {"memory": "32Mi"}, "limits": {"memory": "128Mi"}})
    );
    let mut own = with(json!({}), whole);
    own["metadata"]["annotations"]["sidecar.io/memory-limit"] = json!("32Mi");
    assert_eq!(resources(&own, policys, NATIVE), json!({"limits": {"memory": "32Mi"}}));
}

#[test]
fn a_quota_on_cpu_limits_gets_one() {
    let quota = Platform { needs_cpu_limit: true, ..NATIVE };
    let limit = |spec: Value| resources(&pod(&[]), spec, quota)["limits"]["cpu"].clone();
    assert_eq!(limit(json!({})), "200m");
    assert_eq!(limit(json!({"injection": {"resources": {"requests": {"cpu": "1"}}}})), "1");
    assert_eq!(limit(json!({"injection": {"resources": {"limits": {"cpu": "2"}}}})), "2");
}

#[test]
fn defaults_keep_within_a_limit_range_and_what_is_written_is_refused_beyond_it() {
    let platform = |min: Value, max: Value| {
        let limits = json!([{"type": "Container", "min": min, "max": max}]);
        let range = json!({"metadata": {"name": "a"}, "spec": {"limits": limits}});
        let range = LimitRange::parse(serde_json::from_value(range).unwrap()).unwrap();
        Platform { limit_range: range, ..NATIVE }
    };
    let cache =
        json!({"endpoint": "http://store:9000", "bucket": "cache", "credentialsSecret": {"name": "cache"}});
    let cached = json!({"http": [{"name": "a", "port": 9000, "sites": [], "cache": cache}]});
    let tight = platform(json!({"cpu": "200m"}), json!({"memory": "200Mi"}));
    let expected = json!({"requests": {"cpu": "200m", "memory": "32Mi"}, "limits": {"memory": "200Mi"}});
    assert_eq!(resources(&pod(&[]), cached, tight), expected);
    let small = platform(json!({}), json!({"memory": "20Mi"}));
    let expected = json!({"requests": {"cpu": "50m", "memory": "20Mi"}, "limits": {"memory": "20Mi"}});
    assert_eq!(resources(&pod(&[]), json!({}), small), expected);
    let large = platform(json!({"memory": "500Mi"}), json!({"memory": "1Gi"}));
    let expected = json!({"requests": {"cpu": "50m", "memory": "500Mi"}, "limits": {"memory": "500Mi"}});
    assert_eq!(resources(&pod(&[]), json!({}), large), expected);

    let policies = [policy("data", json!({}))];
    let decimal = platform(json!({"memory": "64M"}), json!({"memory": "200M"}));
    let written = json!({"requests": {"memory": "64M"}, "limits": {"memory": "200M"}});
    let expected = json!({"requests": {"cpu": "50m", "memory": "64M"}, "limits": {"memory": "200M"}});
    assert_eq!(resources(&pod(&[]), json!({"injection": {"resources": written}}), decimal), expected);
    let message = denial(&pod(&[("sidecar.io/memory-limit", "256Mi")]), &policies, tight);
    assert!(
        message.contains("the sidecar has memory limits of 256Mi") && message.contains("at most 200Mi"),
        "{message}"
    );
    // By `operator inject`, which knew nothing of the range.
    let message = denial(&injected(&pod(&[]), &policies, NATIVE), &policies, tight);
    assert!(message.contains("cpu requests of 50m") && message.contains("at least 200m"), "{message}");
}

#[test]
fn what_the_spec_adds_is_recorded_so_that_metadata_shows_the_shape() {
    let policies = [policy("data", json!({}))];
    let equal = json!({"cpu": "1", "memory": "1Gi"});
    let mut guaranteed = with(json!({"limits": equal}), json!(null));
    guaranteed["spec"]["nodeSelector"] = json!({"pool": "new"});
    let of_pod = with(json!({}), json!({"limits": {"cpu": "1"}}));
    let quota = Platform { needs_cpu_limit: true, ..NATIVE };
    let bounds = Bounds { memory: Some("100Mi".parse().unwrap()), ..Bounds::default() };
    for (pod, platform, record) in [
        (guaranteed, NATIVE, json!(r#"{"guaranteed":true,"nodeSelector":{"pool":"new"}}"#)),
        (of_pod, NATIVE, json!(r#"{"cpuOfPod":true}"#)),
        (pod(&[]), quota, json!(r#"{"needsCpuLimit":true}"#)),
        (
            pod(&[]),
            Platform { limit_range: LimitRange::OPEN.within(&bounds), ..NATIVE },
            json!(r#"{"limitRange":{"memory":{"max":104857600}}}"#),
        ),
        (pod(&[]), NATIVE, json!(null)),
        // Copied from a running pod, whose record is another one's.
        (pod(&[("sidecar.io/derived", r#"{"guaranteed":true}"#)]), NATIVE, json!("{}")),
    ] {
        let injected = injected(&pod, &policies, platform);
        let annotations = &injected["metadata"]["annotations"];
        assert_eq!(annotations["sidecar.io/derived"], record);
        let annotations = serde_json::from_value(annotations.clone()).unwrap();
        // The quota may be gone by now.
        let now = shape::hash(&policies[0], &annotations, NATIVE, &settings()).unwrap();
        assert_eq!(injected["metadata"]["annotations"]["sidecar.io/shape-hash"], json!(now), "{record}");
        let again = decide(&injected, &policies, platform);
        assert!(
            matches!(&again, Decision::Inject { patch, warnings, .. } if patch.is_empty() && warnings.is_empty())
        );
    }
}

#[test]
fn a_second_pass_says_that_the_sidecar_is_older_than_what_a_first_would_write() {
    let once = injected(&pod(&[]), &[policy("data", json!({}))], NATIVE);
    let warnings = |spec: Value| match decide(&once, &[policy("data", spec)], NATIVE) {
        Decision::Inject { patch, warnings, .. } if patch.is_empty() => warnings,
        other => panic!("{other:?}"),
    };
    assert!(warnings(json!({"http": [{"name": "a", "port": 9000, "sites": []}]})).is_empty());
    let newer = warnings(json!({"injection": {"image": "other:1"}}));
    assert!(newer[0].contains("older than what policy data gives now") && newer[0].len() <= 120, "{newer:?}");
}
