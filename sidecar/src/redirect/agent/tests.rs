use serde_json::{Value, json};

use super::*;

fn pod() -> Value {
    let arguments =
        ["redirect", "--except-group", "15470", "--wait", "--all-tcp", "--inbound", "--skip-port", "80"];
    let status = json!({
        "name": REDIRECT_CONTAINER, "containerID": "containerd://c0ffee", "image": "", "imageID": "",
        "ready": false, "restartCount": 0,
    });
    json!({
        "metadata": {"uid": "1111-2222"},
        "spec": {"nodeName": "a", "containers": [], "initContainers": [{"name": REDIRECT_CONTAINER, "args": arguments}]},
        "status": {"initContainerStatuses": [status]},
    })
}

fn rules(pod: Value, cgroups: &str) -> Result<RedirectArgs, AgentError> {
    rules_for_process(&serde_json::from_value(pod).unwrap(), "a", cgroups)
}

#[test]
fn accepts_only_cgroups_of_the_pod() {
    for cgroups in [
        "0::/kubepods/burstable/pod1111-2222/abc",
        "0::/../../kubepods-burstable-pod1111_2222.slice/cri-containerd-abc.scope",
        "4:memory:/k8s.io/c0ffee",
    ] {
        assert_eq!(rules(pod(), cgroups).unwrap().skip_ports, [80], "{cgroups}");
    }
    assert!(matches!(rules(pod(), "0::/kubepods/pod3333-4444/abc"), Err(AgentError::ForeignProcess)));
}

#[test]
fn rejects_unsuitable_pods() {
    for (field, value, expected) in [
        ("nodeName", json!("b"), "another node"),
        ("hostNetwork", json!(true), "the node's network"),
        ("initContainers", json!([]), "no init container"),
        (
            "initContainers",
            json!([{"name": REDIRECT_CONTAINER, "args": ["redirect", "--except-group", "1"]}]),
            "no init container",
        ),
    ] {
        let mut pod = pod();
        pod["spec"][field] = value;
        let error = rules(pod, "0::/pod1111-2222").unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn checks_old_processes_less_often() {
    let start = Instant::now();
    let mut schedules = HashMap::new();
    let mut due = |pids: &[u32], seconds| -> Vec<u32> {
        let due = select_due(&mut schedules, pids, start + Duration::from_secs(seconds));
        due.into_iter().map(|(pid, _)| pid).collect()
    };
    assert_eq!(due(&[1], 0), [1]);
    assert_eq!(due(&[1], 100), [1]);
    assert_eq!(due(&[1, 2], 101), [2]);
    assert_eq!(due(&[1, 2], 110), [1, 2]);
}
