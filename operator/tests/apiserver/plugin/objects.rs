//! The plugin finds pods by `TYPE/NAME`, explains ineffective opt-ins, and completes names.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::Result;
use serde_json::{Value, json};

use super::{Workstation, pod};

/// Creates the Deployment and Service `web` with the pods `web-a`, which has no sidecar, and `web-b`. The pod
/// `other` has a sidecar but does not belong to them.
async fn setup() -> Result<Workstation> {
    let workstation = Workstation::new().await?;
    let labels = json!({"app": "web"});
    let injected = json!({"sidecar.io/injected-policy": "data"});
    let template = pod(&json!({"labels": labels}));
    workstation.create(&[
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": template["metadata"], "spec": template["spec"]}},
        }),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"selector": labels, "ports": [{"port": 80}]}}),
        pod(&json!({"name": "other", "annotations": injected})),
        pod(&json!({"name": "web-a", "labels": labels})),
        pod(&json!({"name": "web-b", "labels": labels, "annotations": injected})),
    ])?;
    Ok(workstation)
}

pub(super) fn write_script(workstation: &Workstation, name: &str, text: &str) -> Result<()> {
    // Write through a child process. A file that this process has open for writing cannot be executed, and a
    // concurrent test's fork would keep it open.
    let path = workstation.path(name);
    std::process::Command::new("sh")
        .args(["-c", "printf %s \"$1\" >\"$0\""])
        .arg(&path)
        .arg(text)
        .status()?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

#[tokio::test]
async fn every_command_accepts_type_and_name() -> Result<()> {
    let workstation = setup().await?;
    for reference in ["pod/web-b", "deploy/web", "svc/web"] {
        let status = workstation.json(&format!("sidecar status {reference} -n $NS"))?;
        assert_eq!(status["items"].as_array().map(Vec::len), Some(1), "{status}");
        assert_eq!(status["items"][0]["pod"], "web-b");
        // No kubelet runs the pod, so `top` can only name it in an error.
        let top = workstation.kubectl(&format!("sidecar top {reference} -n $NS --once"))?;
        assert!(top.stderr.contains(&format!("{}/web-b/metrics", workstation.namespace)), "{top:?}");
        assert_eq!(top.stderr.contains("Found 2 pods, using pod/web-b"), reference != "pod/web-b", "{top:?}");
    }
    let explanation = workstation.json("sidecar explain deployments.apps/web -n $NS")?;
    assert_eq!(explanation["newPod"]["outcome"], "skipped", "{explanation}");
    assert_eq!(explanation["pods"][1]["policy"], "data", "{explanation}");
    Ok(())
}

#[tokio::test]
async fn errors_name_the_object() -> Result<()> {
    let workstation = setup().await?;
    let namespace = &workstation.namespace;
    for (command, expected) in [
        ("top sts/web", format!("error: StatefulSet \"web\" not found in namespace {namespace}\n")),
        ("top deploy", "error: deploy is a resource type: add a name, as in deploy/NAME\n".to_owned()),
        ("log absent --level info", format!("error: Pod \"absent\" not found in namespace {namespace}\n")),
        (
            "top pod/web-a",
            format!(
                "error: pod {namespace}/web-a has no sidecar; run `kubectl sidecar explain web-a -n {namespace}` to see why\n"
            ),
        ),
    ] {
        assert_eq!(workstation.kubectl(&format!("sidecar {command} -n $NS"))?.stderr, expected);
    }
    Ok(())
}

#[tokio::test]
async fn log_passes_connection_flags_to_kubectl() -> Result<()> {
    let workstation = setup().await?;
    write_script(&workstation, "kubectl", "#!/bin/sh\necho \"$@\" >arguments\n")?;
    let output = workstation.kubectl(
        "sidecar --context test log deploy/web -n $NS --level debug --as a --as-group system:masters",
    )?;
    assert!(output.succeeded, "{output:?}");
    let arguments = fs::read_to_string(workstation.path("arguments"))?;
    let expected = " web-b -c sidecar --context=test --as=a --as-group=system:masters -- /sidecar log ";
    assert!(arguments.contains(expected) && arguments.ends_with("--level debug\n"), "{arguments}");
    Ok(())
}

#[tokio::test]
async fn kv_sends_data_through_standard_input() -> Result<()> {
    let workstation = setup().await?;
    write_script(&workstation, "kubectl", "#!/bin/sh\necho \"$@\" >arguments\n/bin/cat >input\n")?;
    let record = "{\"key\":\"a\",\"value\":\"AP8=\",\"ttl\":5}\n";
    fs::write(workstation.path("good"), record)?;
    fs::write(workstation.path("bad"), format!("{record}{{"))?;
    let output = workstation.kubectl("sidecar kv import deploy/web bad -n $NS")?;
    assert!(output.stderr.contains("line 2: ") && !workstation.path("arguments").exists(), "{output:?}");
    for (command, expected, input) in [
        (
            "put deploy/web a secret --ttl 5s",
            "conf put --input=- --ttl=5s --address=127.0.0.1:7070 -- a",
            "secret",
        ),
        ("import deploy/web good --port 80", "kv import --address=127.0.0.1:80 -- -", record),
    ] {
        let output = workstation.kubectl(&format!("sidecar kv {command} -n $NS --context test"))?;
        assert!(output.succeeded, "{output:?}");
        let arguments = fs::read_to_string(workstation.path("arguments"))?;
        let expected = format!(" web-b -c sidecar --context=test -i -- /sidecar {expected}\n");
        assert!(arguments.ends_with(&expected), "{arguments}");
        assert_eq!(fs::read_to_string(workstation.path("input"))?, input);
    }
    Ok(())
}

#[tokio::test]
async fn exit_code_of_sidecar_selects_advice() -> Result<()> {
    let workstation = setup().await?;
    for (command, code, expected) in [
        ("kv get web-b a", 4, "the pod has no store on port 7070"),
        ("kv export web-b", 2, "restart the pod"),
        ("kv get web-b a", 1, "any wording"),
        ("log web-b --level debug", 1, "any wording"),
    ] {
        write_script(&workstation, "kubectl", &format!("#!/bin/sh\necho any wording >&2\nexit {code}\n"))?;
        let output = workstation.kubectl(&format!("sidecar {command} -n $NS"))?;
        assert!(!output.succeeded && output.stderr.contains(expected), "{command}: {output:?}");
    }
    Ok(())
}

#[tokio::test]
async fn tap_merges_all_pods_of_workload() -> Result<()> {
    let workstation = setup().await?;
    let injected = json!({"sidecar.io/injected-policy": "data"});
    workstation
        .create(&[pod(&json!({"name": "web-c", "labels": {"app": "web"}, "annotations": injected}))])?;
    let script = r#"#!/bin/sh
        read -r heartbeat && echo 'tap started' >&2 && echo "{\"listener\":\"$*\"}""#;
    write_script(&workstation, "kubectl", script)?;
    let output = workstation.kubectl("sidecar tap deploy/web -n $NS --context test --to svc/cart -o json")?;
    for name in ["web-b", "web-c"] {
        let expected = format!(
            "{{\"pod\":\"{name}\",\"listener\":\"exec -i -n {} {name} -c sidecar --context=test -- /sidecar tap ",
            workstation.namespace
        );
        let is_request = |line: &str| line.starts_with(&expected) && line.ends_with(" --to=cart\"}");
        assert!(output.stdout.lines().any(is_request), "{output:?}");
        assert!(output.stderr.contains(&format!("{name}: tap started\n")), "{output:?}");
    }
    assert!(output.stderr.ends_with("error: no pod is being tapped any more\n"), "{output:?}");
    Ok(())
}

#[tokio::test]
async fn explain_and_check_name_ineffective_opt_in() -> Result<()> {
    let workstation = Workstation::new().await?;
    workstation.create(&[
        pod(&json!({"name": "a", "labels": {"sidecar.io/inject": "true"}})),
        pod(&json!({"name": "b", "annotations": {"sidecar.io/injection": "true"}})),
    ])?;
    let report = workstation.json("sidecar check -n $NS")?;
    assert_eq!(report["passed"], false);
    let findings: Vec<Value> = serde_json::from_value(report["findings"].clone())?;
    for (name, key) in [("a", "label sidecar.io/inject"), ("b", "annotation sidecar.io/injection")] {
        let note = format!("{key} has no effect on a pod: use the annotation sidecar.io/inject: \"true\"");
        let explanation = workstation.kubectl(&format!("sidecar explain {name} -n $NS"))?;
        assert!(explanation.stdout.contains(&note), "{explanation:?}");
        let message = format!("pod {}/{name}, {note}", workstation.namespace);
        let is_reported = |finding: &Value| {
            finding["severity"] == "error"
                && finding["message"].as_str().is_some_and(|text| text.contains(&message))
        };
        assert!(findings.iter().any(is_reported), "{report}");
    }
    Ok(())
}

#[tokio::test]
async fn kubectl_completes_names_through_plugin() -> Result<()> {
    let workstation = setup().await?;
    let script = workstation.kubectl("sidecar completion kubectl")?.stdout;
    write_script(&workstation, "kubectl_complete-sidecar", &script)?;
    for (line, expected) in [
        ("top -n $NS web", "web-a\nweb-b\n:4\n"),
        ("--namespace=$NS explain deploy/", "deploy/web\n:4\n"),
        ("edges -n $NS svc/", "svc/web\n:4\n"),
        ("tap web-b -n $NS --to w", "web\n:4\n"),
        ("status -n kube-sy", "kube-system\n:4\n"),
    ] {
        assert_eq!(workstation.kubectl(&format!("__complete sidecar {line}"))?.stdout, expected, "{line}");
    }
    Ok(())
}

#[tokio::test]
async fn every_format_escapes_untrusted_text() -> Result<()> {
    let workstation = Workstation::new().await?;
    for (name, text) in [("a", "a\u{202e}b"), ("b", "\u{1b}[2J\u{9b}\u{202e}")] {
        let annotations = json!({crds::names::annotations::INJECTION_DECISION: text});
        workstation.create(&[pod(&json!({"name": name, "annotations": annotations}))])?;
        for format in ["text", "json", "yaml", text] {
            let output = workstation.kubectl(&format!("sidecar explain {name} -n $NS -o {format}"))?;
            let printed = output.stdout + &output.stderr;
            assert!(
                printed.contains(r"\u202e") && !printed.contains(['\u{1b}', '\u{9b}', '\u{202e}']),
                "{printed:?}"
            );
            if ["json", "yaml"].contains(&format) {
                assert_eq!(serde_yaml::from_str::<Value>(&printed)?["decision"], text);
            }
        }
    }
    Ok(())
}
