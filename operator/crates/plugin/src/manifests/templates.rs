//! Finds the pods and pod templates in a manifest. Templates are recognized by their structure, not by the
//! kind of the enclosing object.

use crds::{json_pointer, names::annotations::INJECT};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use operator_injection::inject::opt_in;
use serde::Deserialize;
use serde_json::Value;

use super::labels;
use crate::finding::Finding;

/// Returns JSON pointers to the pods and pod templates in an object.
pub(crate) fn find_pods(object: &Value) -> Vec<String> {
    if object.get("kind").and_then(Value::as_str) == Some("Pod") {
        return vec![String::new()];
    }
    let mut pointers = Vec::new();
    // The root object is never a pod template, even if it has `spec.containers`, like the Prometheus custom
    // resource.
    visit_json_values(object, "", &mut |path, value| {
        let is_template = !path.is_empty() && value.pointer("/spec/containers").is_some_and(Value::is_array);
        if is_template {
            pointers.push(path.to_owned());
        }
        !is_template
    });
    pointers
}

/// Returns the names of a StatefulSet's volume claim templates, which its pods get as additional volumes.
pub(crate) fn volume_claim_names(object: &Value) -> Vec<&str> {
    let claims = object.pointer("/spec/volumeClaimTemplates").and_then(Value::as_array);
    claims.into_iter().flatten().filter_map(|claim| claim.pointer("/metadata/name")?.as_str()).collect()
}

pub(crate) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers"].into_iter().filter_map(|list| pod["spec"][list].as_array()).flatten()
}

/// Returns a note for each use of `sidecar.io/inject` in `object` outside the annotations of its `pods`, and
/// for each misspelling of it on those pods.
pub(crate) fn find_misplaced_inject_keys(object: &Value, pods: &[String]) -> Vec<Finding> {
    if object.get("kind").and_then(Value::as_str) == Some("Namespace") {
        let metadata = object.get("metadata").and_then(|metadata| ObjectMeta::deserialize(metadata).ok());
        let messages = labels::ineffective_labels(&metadata.unwrap_or_default()).into_iter();
        return messages.map(Finding::error).collect();
    }
    let mut locations = Vec::new();
    visit_json_values(object, "", &mut |path, value| {
        let is_map = path.ends_with("/annotations") || path.ends_with("/labels");
        if is_map && value.get(INJECT).is_some() {
            locations.push(path.to_owned());
        }
        true
    });
    locations.retain(|location| pods.iter().all(|pod| *location != format!("{pod}/metadata/annotations")));
    let mut findings: Vec<_> =
        locations.iter().map(|location| describe_misplaced_inject(location, pods)).collect();
    for pod in pods {
        let metadata =
            object.pointer(&format!("{pod}/metadata")).and_then(|value| ObjectMeta::deserialize(value).ok());
        let messages = opt_in::misspelled_keys(&metadata.unwrap_or_default()).into_iter();
        findings.extend(messages.map(Finding::error));
    }
    findings
}

fn describe_misplaced_inject(location: &str, pods: &[String]) -> Finding {
    let field = to_field_path(location);
    let is_for_pods =
        pods.is_empty() && location.ends_with("/annotations") && location != "/metadata/annotations";
    let text = match pods.first() {
        Some(pod) => {
            let correct_field = to_field_path(&format!("{pod}/metadata/annotations"));
            format!(
                "{INJECT} has no effect in {field}: set it as an annotation on the pod template, in {correct_field}"
            )
        }
        None if is_for_pods => {
            format!(
                "{field} applies to pods that a controller creates without a pod template: the webhook \
                 injects them when they are created"
            )
        }
        None => {
            format!("{INJECT} has no effect in {field}: set it as an annotation on a pod or pod template")
        }
    };
    if is_for_pods { Finding::note(text) } else { Finding::error(text) }
}

/// Converts a JSON pointer to a field path, such as `spec.template` or `spec.replicatedJobs[0]`.
pub(crate) fn to_field_path(pointer: &str) -> String {
    let mut text = String::new();
    for token in pointer.split('/').skip(1) {
        if !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_digit()) {
            text.push_str(&format!("[{token}]"));
        } else {
            text.push_str(if text.is_empty() { "" } else { "." });
            text.push_str(&json_pointer::unescape(token));
        }
    }
    text
}

/// Visits every value with its JSON pointer, in pre-order. Skips the children of a value if `visitor` returns
/// `false`.
fn visit_json_values(value: &Value, path: &str, visitor: &mut impl FnMut(&str, &Value) -> bool) {
    if !visitor(path, value) {
        return;
    }
    match value {
        Value::Object(entries) => {
            for (key, entry) in entries {
                visit_json_values(entry, &format!("{path}/{}", json_pointer::escape(key)), visitor);
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                visit_json_values(item, &format!("{path}/{index}"), visitor);
            }
        }
        _ => {}
    }
}
