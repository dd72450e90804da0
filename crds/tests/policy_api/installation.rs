//! The CRDs are small enough for a plain `kubectl apply`, and `kubectl explain` still describes them.

use anyhow::{Result, ensure};
use crds::generate::{cluster_policy_crd, offline_cluster_policy_crd, offline_policy_crd, policy_crd};
use regex::Regex;
use serde_json::Value;
use testkit::{apiserver::ApiServer, repo_root};

use super::reapply::kubectl_ok;

/// The API server allows 256 KiB of annotations. The chart and deployment tools add labels and annotations.
const MAX_APPLIED_SIZE: usize = 252 * 1024;

#[test]
fn plain_apply_installs_crds_with_room_for_annotations() -> Result<()> {
    let server = ApiServer::start_without_crds()?;
    for name in ["sidecarpolicies", "clustersidecarpolicies"] {
        let file = repo_root().join(format!("crds/{name}.yaml"));
        let output = server.kubectl().args(["apply", "-o", "json", "-f"]).arg(file).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let crd: Value = serde_json::from_slice(&output.stdout)?;
        let applied = &crd["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"];
        let size = applied.as_str().map(str::len);
        ensure!(size.is_some_and(|size| size < MAX_APPLIED_SIZE), "{name} has {size:?} bytes as JSON");
    }
    Ok(())
}

#[test]
fn installed_crds_lose_only_descriptions() -> Result<()> {
    assert_preserved(&offline_policy_crd()?, &policy_crd()?, "");
    assert_preserved(&offline_cluster_policy_crd()?, &cluster_policy_crd()?, "");
    Ok(())
}

fn assert_preserved(full: &Value, installed: &Value, path: &str) {
    match full {
        Value::Object(members) => {
            for (name, member) in members {
                let path = format!("{path}/{name}");
                match (name.as_str(), installed.get(name)) {
                    ("x-kubernetes-list-type", None) => assert_eq!(member, "atomic", "{path}"),
                    ("minLength", None) => {
                        let pattern = Regex::new(full["pattern"].as_str().unwrap_or_default());
                        assert!(member == 1 && pattern.is_ok_and(|pattern| !pattern.is_match("")), "{path}");
                    }
                    ("pattern", None) => assert_preserved(member, &installed["anyOf"][1]["pattern"], &path),
                    _ => assert_preserved(member, &installed[name], &path),
                }
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                assert_preserved(item, &installed[index], &format!("{path}/{index}"));
            }
        }
        Value::String(_) if path.ends_with("/description") => {
            assert!(!installed.as_str().is_some_and(|text| text.contains('\n')), "{path} has a line break");
        }
        Value::String(pattern) if path.ends_with("/pattern") => {
            assert_eq!(parse_as_go(pattern), parse_as_go(installed.as_str().unwrap_or_default()), "{path}");
        }
        Value::String(rule) if path.ends_with("/rule") => {
            assert_eq!(
                rule.replace(' ', ""),
                installed.as_str().unwrap_or_default().replace(' ', ""),
                "{path}"
            );
        }
        Value::Number(number) => assert_eq!(number.as_f64(), installed.as_f64(), "{path}"),
        _ => assert_eq!(full, installed, "{path}"),
    }
}

/// Returns the pattern's normal form, with ASCII classes.
fn parse_as_go(pattern: &str) -> regex_syntax::hir::Hir {
    let parsed = regex_syntax::ParserBuilder::new().unicode(false).utf8(false).build().parse(pattern);
    parsed.unwrap_or_else(|error| panic!("{error}"))
}

#[tokio::test]
async fn explain_describes_listeners_and_their_sections() -> Result<()> {
    for (path, phrase) in [
        ("sidecarpolicy.spec.http.authentication.jwt", "Default: 30s."),
        ("sidecarpolicy.spec.tcp.tls", "Requests client certificates"),
        ("clustersidecarpolicy.spec.http.authentication", "Defaults to all authenticated clients."),
        ("clustersidecarpolicy.spec.http.sites", "Uses TLS for requests and health checks"),
        ("clustersidecarpolicy.spec.http.sites.backends.service", "The endpoints of a Kubernetes Service."),
        ("clustersidecarpolicy.spec.kv", "A key-value store"),
        ("clustersidecarpolicy.spec.mesh.allow", "Defaults to all ports."),
    ] {
        let text = kubectl_ok(&["explain", path], "").await?.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(text.contains(phrase) && !text.contains("<no description>"), "{path}: {text}");
    }
    Ok(())
}
