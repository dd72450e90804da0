//! Finds the objects that the commands would otherwise take for missing, because a field has the wrong type.

use k8s_openapi::api::{
    admissionregistration::v1::{MutatingWebhookConfiguration, ValidatingWebhookConfiguration},
    core::v1::{ConfigMap, LimitRange, Namespace, ResourceQuota, Service},
    networking::v1::{Ingress, NetworkPolicy},
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::schema::{FieldError, remove_nulls, to_json_pointer};

/// Returns why an object of a kind that the commands read cannot be parsed. The error never has a field's value.
pub(super) fn find_type_error(object: &Value) -> Option<FieldError> {
    let checks = [
        check::<ConfigMap>,
        check::<Ingress>,
        check::<LimitRange>,
        check::<MutatingWebhookConfiguration>,
        check::<Namespace>,
        check::<NetworkPolicy>,
        check::<ResourceQuota>,
        check::<Service>,
        check::<ValidatingWebhookConfiguration>,
    ];
    checks.iter().find_map(|check| check(object))
}

fn check<K: k8s_openapi::Resource + DeserializeOwned>(object: &Value) -> Option<FieldError> {
    let is_kind =
        object["kind"] == K::KIND && object.get("apiVersion").is_none_or(|found| found == K::API_VERSION);
    let mut object = is_kind.then(|| object.clone())?;
    remove_nulls(&mut object);
    let error = serde_path_to_error::deserialize::<_, K>(object).err()?;
    let expected = match error.inner().to_string().rsplit_once(", expected ") {
        Some((_, "i32" | "i64")) => "write a number, without quotes".to_owned(),
        Some((_, expected)) => format!("write {expected}"),
        None => "correct its value".to_owned(),
    };
    let message = format!("cannot be read, here or by Kubernetes: {expected}");
    Some(FieldError { path: to_json_pointer(&error.path().to_string()), message })
}
