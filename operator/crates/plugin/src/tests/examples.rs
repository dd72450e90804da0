//! Injects every example policy into realistic manifests.

use std::path::Path;

use super::*;
use crate::manifests::documents::Document;

/// Typical Helm output, with empty fields and existing entries in every list that injection extends.
const HELM_DEPLOYMENT: &str = "---
# Source: web/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  template:
    metadata:
      annotations:
        sidecar.io/inject: \"true\"
        sidecar.io/policy: POLICY
      labels:
        app: web
    spec:
      securityContext:
        {}
      containers:
        - name: web
          securityContext:
            {}
          image: \"web:1\"
          env:
            - name: A
              value: \"1\"
          volumeMounts:
            - name: data
              mountPath: /data
      volumes:
        - name: data
          emptyDir: {}
      hostAliases:
        - ip: 10.0.0.1
          hostnames: [own]
";

const MINIMAL_POD: &str = "kind: Pod
metadata:
  name: web
  annotations: {sidecar.io/inject: 'true', sidecar.io/policy: POLICY}
spec:
  containers:
  - name: web
    image: web:1
";

/// Returns the name, as a pod would reference it, and the namespace of each policy in a file.
fn policy_names(path: &Path) -> Vec<(String, Option<String>)> {
    let documents = documents::read_documents(path).unwrap();
    let name = |document: &Document| {
        let metadata = &document.value["metadata"];
        let name = metadata["name"].as_str()?;
        let name = match document.value["kind"].as_str()? {
            "SidecarPolicy" => name.to_owned(),
            "ClusterSidecarPolicy" => format!("cluster/{name}"),
            _ => return None,
        };
        Some((name, metadata["namespace"].as_str().map(str::to_owned)))
    };
    documents.iter().filter_map(name).collect()
}

#[test]
fn uninject_reverts_every_example_policy() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../deploy/examples");
    let mut files: Vec<PathBuf> =
        fs::read_dir(examples).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "yaml"));
    let everything = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    fs::write(&everything, ALL_FEATURES_POLICY).unwrap();
    files.push(everything.path().to_owned());
    let mut tested = 0;
    for file in &files {
        for (policy, namespace) in policy_names(file) {
            let mut manifest = format!("{HELM_DEPLOYMENT}---\n{MINIMAL_POD}").replace("POLICY", &policy);
            // This policy mounts a volume of the pod.
            if policy == "s3-disks" {
                manifest = manifest.replace("name: data", "name: disk")
                    + "  volumes:\n  - name: disk\n    emptyDir: {}\n";
            }
            let mut case = Fixture::new(&manifest);
            case.args.policies = vec![file.clone()];
            case.args.namespace = namespace.unwrap_or_else(|| "default".to_owned());
            let (injected, _) = case.inject().unwrap();
            assert_eq!(count_sidecars(&injected), 2);
            assert_eq!(uninject_text(&injected), manifest, "{policy} of {}", file.display());
            tested += 1;
        }
    }
    assert!(tested > 10, "{tested}");
}

/// A policy that triggers every addition that injection can make besides the sidecar itself.
const ALL_FEATURES_POLICY: &str = "apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata: {name: everything}
spec:
  capture: Redirect
  http:
  - {name: low, port: 80, cache: {}, sites: [{name: main, backends: [{addresses: ['10.0.0.1:80']}]}]}
  - {name: api, hostnames: [api.example.com], port: 443}
  - {name: db, service: {name: db, port: 8080}}
  kv: {}
  s3: {region: eu-central-1}
  files: {mountPath: /config, items: [{path: a.json, key: /a, mode: '0644'}]}
  awsCredentials: {roleArn: 'arn:aws:iam::123456789012:role/a'}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIPs: [10.96.0.10], ports: [{port: 8080}]}
";
