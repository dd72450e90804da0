//! Inspects and updates the caBundle of the webhook configurations.
//!
//! Uses server-side apply on that field only, so Helm and other field managers keep ownership of theirs.

use std::fmt::Debug;

use k8s_openapi::{
    ByteString,
    api::admissionregistration::v1::{MutatingWebhookConfiguration, ValidatingWebhookConfiguration},
};
use kube::{
    Api, Client, Resource, ResourceExt,
    api::{Patch, PatchParams},
};
use serde::de::DeserializeOwned;
use serde_json::json;

/// Field manager for the caBundle. It differs from the controller's field manager, so that their server-side
/// applies do not remove each other's fields.
const FIELD_MANAGER: &str = "sidecar-operator-certificates";

/// Returns `true` if every webhook in the configuration has exactly this bundle.
pub(super) fn is_published(configuration: &MutatingWebhookConfiguration, bundle: &str) -> bool {
    let bundles: Vec<Option<&ByteString>> = ca_bundles(configuration).collect();
    !bundles.is_empty()
        && bundles.iter().all(|actual| actual.is_some_and(|actual| actual.0 == bundle.as_bytes()))
}

/// Returns `true` if every webhook in the configuration trusts this CA.
pub(super) fn contains_ca(configuration: &MutatingWebhookConfiguration, certificate: &str) -> bool {
    let mut bundles = ca_bundles(configuration).peekable();
    let trusts = |bundle: &ByteString| {
        std::str::from_utf8(&bundle.0).is_ok_and(|bundle| bundle.contains(certificate.trim()))
    };
    bundles.peek().is_some() && bundles.all(|bundle| bundle.is_some_and(trusts))
}

fn ca_bundles(configuration: &MutatingWebhookConfiguration) -> impl Iterator<Item = Option<&ByteString>> {
    configuration.webhooks.iter().flatten().map(|webhook| webhook.client_config.ca_bundle.as_ref())
}

/// Sets the caBundle of every webhook in the configuration.
pub(super) async fn publish(
    client: &Client,
    configuration: &MutatingWebhookConfiguration,
    bundle: &str,
) -> kube::Result<()> {
    let names = configuration.webhooks.iter().flatten().map(|webhook| webhook.name.as_str()).collect();
    apply(client, configuration, names, bundle).await
}

/// Like [`publish`], for the webhook that warns about policies. Does nothing if that has the bundle.
pub(super) async fn publish_for_policies(
    client: &Client,
    configuration: &ValidatingWebhookConfiguration,
    bundle: &str,
) -> kube::Result<()> {
    let webhooks = configuration.webhooks.as_deref().unwrap_or_default();
    let is_current = |actual: &ByteString| actual.0 == bundle.as_bytes();
    if webhooks.iter().all(|webhook| webhook.client_config.ca_bundle.as_ref().is_some_and(is_current)) {
        return Ok(());
    }
    let names = webhooks.iter().map(|webhook| webhook.name.as_str()).collect();
    apply(client, configuration, names, bundle).await
}

async fn apply<K>(client: &Client, configuration: &K, names: Vec<&str>, bundle: &str) -> kube::Result<()>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let name = configuration.name_any();
    let bundle = ByteString(bundle.as_bytes().to_vec());
    let webhooks: Vec<serde_json::Value> =
        names.iter().map(|name| json!({"name": name, "clientConfig": {"caBundle": bundle}})).collect();
    let patch = json!({
        "apiVersion": K::api_version(&()),
        "kind": K::kind(&()),
        // The UID prevents the apply from recreating a configuration that has just been deleted.
        "metadata": {"name": name, "uid": configuration.uid()},
        "webhooks": webhooks,
    });
    let parameters = PatchParams::apply(FIELD_MANAGER).force();
    Api::<K>::all(client.clone()).patch(&name, &parameters, &Patch::Apply(patch)).await.map(drop)
}
