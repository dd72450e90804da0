//! Watches the pods of all headless Services in a namespace, so that the mesh recognizes calls such as
//! `db-0.db`, which go to a pod's own address.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use crds::config::{MeshProtocol, Transport};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{Api, ResourceExt, runtime::watcher};
use tokio::sync::watch;

use super::service::{SERVICE_NAME_LABEL, pod_uid};
use crate::kubernetes::{Cluster, WatchUpdate, watch_objects};

const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";

/// For each pod IP, one entry per headless Service that selects the pod, sorted by Service.
pub type HeadlessPods = HashMap<IpAddr, Vec<HeadlessPod>>;

/// A pod of a headless Service, whether or not it is ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeadlessPod {
    /// The Service, as `NAMESPACE/NAME`.
    pub service: Arc<str>,
    pub uid: Option<Arc<str>>,
    /// The TCP container ports that the Service lists.
    pub ports: Arc<[(u16, MeshProtocol)]>,
}

/// Publishes the pods until all receivers are dropped. After an error, the last known pods stay in place.
pub(super) async fn watch_pods(
    cluster: Arc<Cluster>,
    namespace: String,
    sender: watch::Sender<Option<HeadlessPods>>,
) {
    let api = |client| Api::<EndpointSlice>::namespaced(client, &namespace);
    let description = format!("EndpointSlices of the headless Services in {namespace}");
    let config = watcher::Config::default().labels(HEADLESS_LABEL);
    let mut events =
        watch_objects(&cluster, description, api, config, |slice| extract_pods(&namespace, &slice));
    loop {
        let update = tokio::select! {
            update = events.next() => update,
            () = sender.closed() => return,
        };
        if let WatchUpdate::Objects(slices) = update {
            let mut pods = HeadlessPods::new();
            for (ip, pod) in slices.into_values().flatten() {
                pods.entry(ip).or_default().push(pod);
            }
            pods.values_mut().for_each(|entries| entries.sort_by(|a, b| a.service.cmp(&b.service)));
            sender.send_replace(Some(pods));
        }
    }
}

fn extract_pods(namespace: &str, slice: &EndpointSlice) -> Vec<(IpAddr, HeadlessPod)> {
    let Some(name) = slice.labels().get(SERVICE_NAME_LABEL) else { return Vec::new() };
    let service: Arc<str> = format!("{namespace}/{name}").into();
    let ports = slice.ports.iter().flatten();
    let ports: Arc<[_]> = ports
        .filter(|port| Transport::from_protocol(port.protocol.as_deref()) == Some(Transport::Tcp))
        .filter_map(|port| {
            Some((
                u16::try_from(port.port?).ok()?,
                MeshProtocol::from_app_protocol(port.app_protocol.as_deref()),
            ))
        })
        .collect();
    let pods = slice.endpoints.iter().filter_map(|endpoint| {
        let uid = pod_uid(endpoint.target_ref.as_ref());
        let pod = HeadlessPod { service: Arc::clone(&service), uid, ports: Arc::clone(&ports) };
        Some((endpoint.addresses.first()?.parse().ok()?, pod))
    });
    pods.collect()
}
