//! Watches the policy's ConfigMap through the API server, which delivers changes seconds before the kubelet
//! updates the mount.

use std::sync::Arc;

use crds::names::IDENTITY_BUNDLE;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, runtime::watcher};
use tokio::sync::mpsc;

use super::{ConfigDocument, ConfigOrigin, ConfigUpdate};
use crate::kubernetes::{Cluster, WatchUpdate, watch_objects as follow_objects};

/// Sends the initial ConfigMap and every change to `updates`, until the receiver is dropped. Errors are
/// retried indefinitely. `on_ca_bundle` is called with the ConfigMap's identity CA bundle.
pub async fn watch(
    cluster: Arc<Cluster>,
    namespace: String,
    name: String,
    updates: mpsc::Sender<ConfigUpdate>,
    on_ca_bundle: impl Fn(&str) + Send,
) {
    let object_name = format!("ConfigMap {namespace}/{name}");
    let watch_config = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let api = |client| Api::<ConfigMap>::namespaced(client, &namespace);
    let mut events =
        follow_objects(&cluster, object_name.clone(), api, watch_config, extract_content).via_relay();
    loop {
        let event = tokio::select! {
            event = events.next() => event,
            () = updates.closed() => return,
        };
        let update = match event {
            WatchUpdate::Objects(objects) => {
                let ConfigMapContent { configuration, ca_bundle } =
                    objects.into_values().next().unwrap_or_default();
                if let Some(ca_bundle) = ca_bundle {
                    on_ca_bundle(&ca_bundle);
                }
                match configuration {
                    Some((key, bytes)) => {
                        let document = ConfigDocument { name: format!("{object_name}, key {key}"), bytes };
                        ConfigUpdate::Found { origin: ConfigOrigin::Api, document }
                    }
                    None => {
                        ConfigUpdate::Missing { origin: ConfigOrigin::Api, description: object_name.clone() }
                    }
                }
            }
            WatchUpdate::WatchError(error) => ConfigUpdate::Missing {
                origin: ConfigOrigin::Api,
                description: format!("{object_name}: {}", error.message),
            },
        };
        if updates.send(update).await.is_err() {
            return;
        }
    }
}

/// The parts of the ConfigMap that the sidecar uses.
#[derive(Clone, Default)]
struct ConfigMapContent {
    /// Key and content of the newest supported configuration version.
    configuration: Option<(String, Vec<u8>)>,
    ca_bundle: Option<String>,
}

fn extract_content(object: ConfigMap) -> ConfigMapContent {
    let mut data = object.data.unwrap_or_default();
    let key = crds::names::newest_config_key(data.keys().map(String::as_str)).map(str::to_owned);
    ConfigMapContent {
        configuration: key
            .and_then(|key| data.remove_entry(&key))
            .map(|(key, text)| (key, text.into_bytes())),
        ca_bundle: data.remove(IDENTITY_BUNDLE),
    }
}
