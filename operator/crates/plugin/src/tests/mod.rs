//! Tests for offline injection: it matches the webhook's decision for any kind with a pod template, and
//! leaves everything else unchanged.

mod backends;
mod examples;
mod help;
mod policies;

use std::{fs, path::PathBuf};

use clap::Parser;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    AutoMode, ManifestArgs, OfflineArgs, OfflineError, OutputArgs, PluginCli, PluginCommand, explain, inject,
    manifests::{documents, yaml},
    uninject,
};

const POLICY: &str = "apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata: {name: data, generation: 3}
spec:
  http:
  - name: minio
    port: 9000
    sites: [{name: primary, backends: [{addresses: ['10.0.0.1:9000']}]}]
";

fn workload_manifest(kind: &str, spec: &str) -> String {
    format!("kind: {kind}\nmetadata: {{name: web}}\nspec: {spec}\n")
}

const POD: &str = "{metadata: {annotations: {sidecar.io/inject: 'true'}}, spec: {containers: [{name: app}]}}";

struct Fixture {
    directory: TempDir,
    args: OfflineArgs,
}

impl Fixture {
    fn new(manifest: impl AsRef<[u8]>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &[u8]| -> PathBuf {
            let path = directory.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        let args = OfflineArgs {
            manifests: ManifestArgs { files: vec![write("manifest", manifest.as_ref())] },
            policies: vec![write("policy.yaml", POLICY.as_bytes())],
            namespace: "analytics".to_owned(),
            sidecar_image: "sidecar:test".to_owned(),
            mode: AutoMode::Native,
            node_agent: false,
        };
        Self { directory, args }
    }

    fn with_policy(mut self, text: &str) -> Self {
        let path = self.directory.path().join("other.yaml");
        fs::write(&path, text).unwrap();
        self.args.policies = vec![path];
        self
    }

    fn inject(&self) -> Result<(String, String), OfflineError> {
        let mut out = Vec::new();
        let mut notes = Vec::new();
        inject(&self.args, &mut out, &mut notes)?;
        Ok((String::from_utf8(out).unwrap(), String::from_utf8(notes).unwrap()))
    }
}

fn inject_text(manifest: &str) -> String {
    Fixture::new(manifest).inject().unwrap().0
}

fn uninject_text(manifest: &str) -> String {
    let mut out = Vec::new();
    uninject(&Fixture::new(manifest).args.manifests, &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

/// Counts the containers named `sidecar` in a manifest.
fn count_sidecars(manifest: &str) -> usize {
    fn count(value: &Value) -> usize {
        let current = usize::from(value["name"] == "sidecar" && value["image"].is_string());
        let nested: usize = match value {
            Value::Object(entries) => entries.values().map(count).sum(),
            Value::Array(items) => items.iter().map(count).sum(),
            _ => 0,
        };
        current + nested
    }
    documents::parse(manifest).unwrap().iter().map(|document| count(&document.value)).sum()
}

#[test]
fn uninject_restores_rewritten_probes() {
    let policy = "apiVersion: sidecar.io/v1alpha1\nkind: SidecarPolicy\nmetadata: {name: data}\n\
                  spec: {capture: Redirect, mesh: {mode: Strict}}\n";
    let manifest = "\
kind: Pod
metadata:
  name: web
  annotations:
    sidecar.io/inject: \"true\"
spec:
  containers:
  # The application.
  - name: app
    readinessProbe:
      periodSeconds: 3
      tcpSocket:
        port: 8080
";
    let inject = |manifest: &str| {
        let mut fixture = Fixture::new(manifest).with_policy(policy);
        fixture.args.node_agent = true;
        fixture.inject().unwrap().0
    };
    let injected = inject(manifest);
    assert!(
        injected.contains("path: /probe/app/readinessProbe") && injected.contains("--wait"),
        "{injected}"
    );
    assert_eq!(inject(&injected), injected);
    assert_eq!(uninject_text(&injected), manifest);
}

#[test]
fn injects_nested_templates_of_any_kind() {
    let pod = "kind: Pod\nmetadata: {name: web, annotations: {sidecar.io/inject: 'true'}}\nspec: {containers: [{name: app}]}\n";
    let workload = format!("{{template: {POD}}}");
    let mut manifests = vec![
        (pod.to_owned(), 1),
        (workload_manifest("CronJob", &format!("{{jobTemplate: {{spec: {workload}}}}}")), 1),
        (format!("kind: PodTemplate\ntemplate: {POD}\n"), 1),
        (format!("kind: List\nitems: [{{kind: Service}}, {{kind: Job, spec: {workload}}}]\n"), 1),
        (workload_manifest("ScaledJob", &format!("{{jobTargetRef: {workload}}}")), 1),
        (
            workload_manifest("JobSet", &format!("{{replicatedJobs: [{{template: {{spec: {workload}}}}}]}}")),
            1,
        ),
        (
            workload_manifest(
                "RayCluster",
                &format!("{{headGroupSpec: {workload}, workerGroupSpecs: [{workload}]}}"),
            ),
            2,
        ),
        (workload_manifest("SparkApplication", &format!("{{driver: {workload}, executor: {workload}}}")), 2),
        // The containers in a Prometheus spec are not a pod template.
        (workload_manifest("Prometheus", "{containers: [{name: app}]}"), 0),
    ];
    for kind in
        ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "Rollout"]
    {
        manifests.push((workload_manifest(kind, &workload), 1));
    }
    for (manifest, expected) in manifests {
        assert_eq!(count_sidecars(&inject_text(&manifest)), expected, "{manifest}");
    }
}

const COMMENTED_MANIFEST: &str = "# The web's pods.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web} # short
spec:
  template:
    metadata:
      annotations:
        # Goes through the sidecar.
        sidecar.io/inject: \"true\"
    spec:
      containers:
      - name: web
        image: web:1
        env:
        - {name: A, value: \"yes\"}
        - {name: B, value: \"1_000\"}   # not a number
        args: [run,
          fast]
      # The end.
--- # next
kind: ConfigMap
data:
  script: |
    # no comment
    ---x
---
# nothing
";

#[test]
fn round_trip_preserves_formatting() {
    let output = inject_text(COMMENTED_MANIFEST);
    let mut rest = output.lines();
    assert!(COMMENTED_MANIFEST.lines().all(|line| rest.any(|other| other == line)), "{output}");
    assert_eq!(count_sidecars(&output), 1);
    assert!(
        output.contains("\n      volumes:\n      - name: sidecar-config\n"),
        "new lists should be indented like the existing ones: {output}"
    );
    assert_eq!(inject_text(&output), output, "injection should be idempotent");
    assert_eq!(uninject_text(&output), COMMENTED_MANIFEST);
    assert_eq!(uninject_text(COMMENTED_MANIFEST), COMMENTED_MANIFEST);
}

#[test]
fn output_quotes_yaml_1_1_booleans() {
    let policy =
        POLICY.replace("name: data", "name: \"no\"").replace("spec:", "spec:\n  injection: {image: \"on\"}");
    let (out, _) = Fixture::new(workload_manifest("Job", &format!("{{template: {POD}}}")))
        .with_policy(&policy)
        .inject()
        .unwrap();
    let value = yaml::parse(&out).unwrap();
    let annotations = &value["spec"]["template"]["metadata"]["annotations"];
    assert_eq!(annotations["sidecar.io/injected-policy"], "no", "{out}");
    assert_eq!(value["spec"]["template"]["spec"]["initContainers"][0]["image"], "on", "{out}");
}

#[test]
fn parses_yaml_like_kubectl() {
    let scalars = "a: yes\nb: 'yes'\nc: 0640\nd: 1_000\ne: 1.5\nf: 2001-01-01\ng: ~\nh: 0x1F\ni: 12e03\nj: 10m\nk: !!str 1\n";
    let expected = serde_json::json!({
        "a": true, "b": "yes", "c": 416, "d": 1000, "e": 1.5, "f": "2001-01-01", "g": null, "h": 31, "i": 12000, "j": "10m", "k": "1",
    });
    assert_eq!(yaml::parse(scalars).unwrap(), expected);
    let merged = "x: &x {a: 1, b: 1}\ny: &y {<<: *x, b: 2}\nz: {<<: [*y, *x], c: 3}\n";
    assert_eq!(yaml::parse(merged).unwrap()["z"], serde_json::json!({"a": 1, "b": 2, "c": 3}));
    let host = POD.replace("spec: {", "spec: {hostNetwork: yes, ");
    let error = Fixture::new(workload_manifest("Job", &format!("{{template: {host}}}")))
        .inject()
        .unwrap_err()
        .to_string();
    assert!(error.contains("hostNetwork"), "{error}");
}

#[test]
fn json_stays_json() {
    let pod = "{\"kind\": \"Pod\", \"metadata\": {\"name\": \"web\", \"annotations\": {\"sidecar.io/inject\": \"true\"}},\n \"spec\": {\"containers\": [{\"name\": \"app\"}]}}\n";
    let output = inject_text(&format!("{pod}{pod}"));
    let values: Vec<Value> =
        serde_json::Deserializer::from_str(&output).into_iter().map(Result::unwrap).collect();
    assert_eq!((values.len(), count_sidecars(&output)), (2, 2), "{output}");
    assert_eq!(inject_text(&output), output);
    let mixed = inject_text(&format!("{pod}---\nkind: Service\n"));
    assert!(mixed.contains("\n---\nkind: Service\n"), "{mixed}");
}

#[test]
fn preserves_pretty_json_indentation() {
    let pod = json!({
        "kind": "Pod", "metadata": {"name": "web", "annotations": {"sidecar.io/inject": "true"}}, "spec": {"containers": [{"name": "app"}]},
    });
    let text = format!("{pod:#}\n").replace("  ", "    ");
    let output = inject_text(&text);
    assert!(output.contains("\n                \"name\": \"sidecar\",\n"), "{output}");
    assert_eq!(uninject_text(&output), text);
}

#[test]
fn leaves_shared_anchor_unchanged() {
    let shared = "x: &shared {sidecar.io/inject: 'true'}\n";
    let pod = POD.replace("{sidecar.io/inject: 'true'}", "*shared");
    let value =
        yaml::parse(&inject_text(&format!("{shared}kind: Job\nspec: {{template: {pod}}}\n"))).unwrap();
    assert_eq!(value["spec"]["template"]["spec"]["initContainers"][0]["name"], "sidecar");
    assert_eq!(value["x"], serde_json::json!({"sidecar.io/inject": "true"}));
}

#[test]
fn denial_suppresses_all_output() {
    let job =
        |value: &str| workload_manifest("Job", &format!("{{template: {}}}", POD.replace("'true'", value)));
    let files = Fixture::new(format!("{}---\n{}---\n{}", job("'true'"), job("'yes'"), job("true")));
    let mut out = Vec::new();
    let error = inject(&files.args, &mut out, Vec::new()).unwrap_err().to_string();
    assert!(out.is_empty());
    let [text, unquoted] = error.lines().collect::<Vec<&str>>()[..] else { panic!("{error}") };
    assert!(text.starts_with("Job web: annotation sidecar.io/inject is \"yes\""), "{error}");
    assert!(unquoted.contains("quotes"), "{error}");
}

#[test]
fn reinjection_matches_fresh_injection() {
    let output = inject_text(COMMENTED_MANIFEST);
    let edited =
        POLICY.replace("    port: 9000", "    port: 9000\n    tls: {certificateSecret: {name: web-tls}}");
    let (reinjected, _) = Fixture::new(&output).with_policy(&edited).inject().unwrap();
    let (fresh, _) = Fixture::new(COMMENTED_MANIFEST).with_policy(&edited).inject().unwrap();
    assert_eq!(reinjected, fresh);
    assert!(fresh.contains("mountPath: /var/run/sidecar-secrets"), "{fresh}");
    let port_conflict =
        output.replace("image: web:1", "image: web:1\n        ports: [{containerPort: 9000}]");
    assert!(Fixture::new(port_conflict).inject().unwrap_err().to_string().contains("use port 9000"));
    let opted_out = output.replace("sidecar.io/inject: \"true\"", "sidecar.io/inject: \"false\"");
    assert_eq!(count_sidecars(&inject_text(&opted_out)), 0, "opting out should remove the sidecar");
}

#[test]
fn statefulset_claims_count_as_volumes() {
    let policy = format!("{POLICY}  injection: {{volumeMounts: [{{name: data, mountPath: /data}}]}}\n");
    let claims = "volumeClaimTemplates: [{metadata: {name: data}}]";
    let set = workload_manifest("StatefulSet", &format!("{{template: {POD}, {claims}}}"));
    assert_eq!(count_sidecars(&Fixture::new(&set).with_policy(&policy).inject().unwrap().0), 1);
    let error =
        Fixture::new(set.replace("name: data", "name: other")).with_policy(&policy).inject().unwrap_err();
    assert!(error.to_string().contains("mounts volume data"), "{error}");
}

#[test]
fn reports_misplaced_inject_annotation() {
    let unannotated = "{template: {spec: {containers: [{name: app}]}}}";
    for (manifest, expected) in [
        (
            workload_manifest("Deployment", unannotated)
                .replace("{name: web}", "{name: web, annotations: {sidecar.io/inject: 'true'}}"),
            "no effect in metadata.annotations: set it as an annotation on the pod template, in \
             spec.template.metadata.annotations",
        ),
        (
            workload_manifest(
                "Deployment",
                &unannotated.replace("{spec", "{metadata: {labels: {sidecar.io/inject: 'true'}}, spec"),
            ),
            "no effect in spec.template.metadata.labels",
        ),
        (
            workload_manifest("Workflow", "{podMetadata: {annotations: {sidecar.io/inject: 'true'}}}"),
            "spec.podMetadata.annotations applies to pods that a controller creates",
        ),
    ] {
        let (out, notes) = Fixture::new(&manifest).inject().unwrap();
        assert_eq!(out, manifest);
        assert!(notes.contains(expected), "{notes}");
    }
    let others = format!(
        "kind: Service\n---\nkind: ConfigMap\n---\n{}",
        workload_manifest("Job", &format!("{{template: {POD}}}"))
    );
    assert_eq!(Fixture::new(others).inject().unwrap().1, "");
}

#[test]
fn reads_windows_encodings_and_line_endings() {
    let text = COMMENTED_MANIFEST.replace('\n', "\r\n");
    let utf16 = |bom: [u8; 2], unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        bom.into_iter().chain(text.encode_utf16().flat_map(unit)).collect()
    };
    for bytes in [
        text.clone().into_bytes(),
        [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
        utf16([0xFF, 0xFE], u16::to_le_bytes),
        utf16([0xFE, 0xFF], u16::to_be_bytes),
    ] {
        let (out, _) = Fixture::new(bytes).inject().unwrap();
        assert_eq!(count_sidecars(&out), 1);
        assert_eq!(out.matches('\n').count(), out.matches("\r\n").count(), "{out:?}");
    }
    assert!(matches!(Fixture::new(b"a: \xFF").inject(), Err(OfflineError::Document(_))));
}

#[test]
fn syntax_error_reports_file_line() {
    let error = Fixture::new("a: 1\n---\nb: 1\n---\nc: [\nd: 1\n").inject().unwrap_err().to_string();
    assert!(error.contains("line 6") || error.contains("line 7"), "{error}");
}

#[test]
fn explain_prints_json() {
    let files = Fixture::new(workload_manifest("Job", &format!("{{template: {POD}}}")));
    let mut out = Vec::new();
    explain(&files.args, OutputArgs { format: super::OutputFormat::Json }, &mut out).unwrap();
    let expected = json!({
        "object": "Job web", "outcome": "injected", "policy": "data",
        "reason": "injected by policy data at generation 3", "warnings": [],
    });
    assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), json!({"items": [expected], "notes": []}));
}

#[test]
fn pod_security_level_and_node_agent_decide_about_redirection() {
    let namespace = "apiVersion: v1\nkind: Namespace\n\
                     metadata: {name: analytics, labels: {pod-security.kubernetes.io/enforce: restricted}}\n---\n";
    let job = workload_manifest("Job", &format!("{{template: {POD}}}"));
    let policy =
        "apiVersion: sidecar.io/v1alpha1\nkind: SidecarPolicy\nmetadata: {name: data}\nspec: {mesh: {}}\n";
    for (namespace, flag, is_rejected) in
        [(namespace, "", true), (namespace, "--node-agent", false), ("", "", false)]
    {
        let mut files = Fixture::new(format!("{namespace}{job}")).with_policy(policy);
        let [manifest, policy] =
            [&files.args.manifests.files, &files.args.policies].map(|paths| paths[0].display());
        let line = format!("kubectl-sidecar explain -n analytics -f {manifest} --policy {policy} {flag}");
        let cli = PluginCli::parse_from(line.split_whitespace());
        let PluginCommand::Explain(args) = cli.command else { panic!("{line}") };
        files.args = args.to_offline(&cli.connection);
        let mut out = Vec::new();
        explain(&files.args, OutputArgs::default(), &mut out).unwrap();
        let out = String::from_utf8(out).unwrap();
        assert_eq!(out.contains("forbids NET_ADMIN"), is_rejected, "{line}: {out}");
        assert_eq!(files.inject().is_err(), is_rejected, "{line}");
    }
}

#[test]
fn explain_prints_decision_per_pod() {
    let manifest = format!(
        "{}---\n{}",
        workload_manifest("Job", &format!("{{template: {POD}}}")),
        workload_manifest("Deployment", "{template: {spec: {containers: []}}}")
    );
    let files = Fixture::new(&manifest);
    let mut out = Vec::new();
    explain(&files.args, OutputArgs::default(), &mut out).unwrap();
    let out = String::from_utf8(out).unwrap();
    assert_eq!(
        out,
        "Job web: injected by policy data at generation 3\nDeployment web: skipped: not annotated sidecar.io/inject\n"
    );
}

#[test]
fn splits_only_at_document_markers() {
    let text = "a: |\n  ---\n  x\n---\nb: '---x'\n---   \n\n---\n# nothing\n";
    let documents = documents::parse(text).unwrap();
    let parts: Vec<(&str, &str, usize)> = documents
        .iter()
        .map(|document| (document.start_marker.as_str(), document.text.as_str(), document.line_offset))
        .collect();
    assert_eq!(
        parts,
        [
            ("", "a: |\n  ---\n  x\n", 0),
            ("---\n", "b: '---x'\n", 4),
            ("---   \n", "\n", 6),
            ("---\n", "# nothing\n", 8)
        ]
    );
    assert!(documents::parse("a: [").is_err());
    assert!(documents::parse("{\"a\": 1} {").is_err());
}

#[test]
fn applies_limit_range_from_manifests() {
    let range = "kind: LimitRange\nmetadata: {name: a, namespace: NAMESPACE}\nspec: {limits: [{type: Container, max: {memory: 100Mi}}]}\n---\n";
    let job = workload_manifest("Job", &format!("{{template: {POD}}}"));
    for (namespace, expected) in [("analytics", "100Mi"), ("other", "128Mi")] {
        let out = inject_text(&format!("{}{job}", range.replace("NAMESPACE", namespace)));
        let value = &documents::parse(&out).unwrap()[1].value;
        let sidecar = &value["spec"]["template"]["spec"]["initContainers"][0];
        assert_eq!(sidecar["resources"]["limits"]["memory"], expected, "{out}");
    }
}

#[test]
fn namespace_opt_in_defers_to_webhook() {
    let namespace =
        "kind: Namespace\nmetadata: {name: analytics, labels: {sidecar.io/inject: enabled}}\n---\n";
    let manifest =
        format!("{namespace}{}", workload_manifest("Job", "{template: {spec: {containers: [{name: app}]}}}"));
    let files = Fixture::new(&manifest);
    let (out, notes) = files.inject().unwrap();
    assert!(out == manifest && notes.starts_with("Job web: left to the webhook"), "{notes}");
    let mut out = Vec::new();
    explain(&files.args, OutputArgs::default(), &mut out).unwrap();
    assert_eq!(String::from_utf8(out).unwrap(), "Job web: injected by policy data at generation 3\n");
}

#[test]
fn injects_user_from_namespace_manifest() {
    let namespace = "apiVersion: v1\nkind: Namespace\n\
        metadata: {name: analytics, annotations: {openshift.io/sa.scc.uid-range: 5000/100}}\n";
    let workload = workload_manifest("Deployment", &format!("{{template: {POD}}}"));
    let output = documents::parse(&inject_text(&format!("{namespace}---\n{workload}"))).unwrap();
    let sidecar = &output[1].value["spec"]["template"]["spec"]["initContainers"][0];
    assert_eq!(sidecar["securityContext"]["runAsUser"], 5098);
}
