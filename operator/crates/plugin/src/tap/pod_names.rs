//! Finds the pods behind the addresses in tapped requests.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use crds::{mesh::MeshListenerName, names::is_valid_object_name};
use kube::{Api, api::ListParams};
use operator_diagnosis::traffic::MeshSurvey;
use tokio::time::timeout;

use crate::cluster::connection::Connection;

/// A namespace is listed again after this time, because new pods can reuse addresses.
const MAX_AGE: Duration = Duration::from_secs(30);
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(derive_ctor::ctor)]
pub(super) struct PodNames<'a> {
    connection: &'a Connection,
    #[ctor(default)]
    namespaces: HashMap<String, (Instant, HashMap<IpAddr, String>)>,
}

impl<'a> PodNames<'a> {
    /// Looks in the namespace of the listener's mesh Service, or else in that of the tapped pods.
    pub(super) async fn find(&mut self, listener: &str, address: Option<&str>) -> Option<String> {
        let ip = address?.parse::<SocketAddr>().ok()?.ip().to_canonical();
        let namespace = match MeshListenerName::parse(listener) {
            _ if ip.is_loopback() => return None,
            Some(MeshListenerName::Outbound(target)) => {
                target.split('/').next().filter(|name| is_valid_object_name(name))?
            }
            _ => &self.connection.namespace,
        };
        self.namespaces.retain(|_, (listed_at, _)| listed_at.elapsed() < MAX_AGE);
        if !self.namespaces.contains_key(namespace) {
            let mut survey = MeshSurvey::default();
            let api = Api::namespaced(self.connection.client.clone(), namespace);
            // A user who may not list the pods sees their addresses.
            let _ = timeout(LIST_TIMEOUT, survey.list_pods(&api, &ListParams::default())).await;
            let names = survey.pods.iter().flat_map(|pod| pod.ips.iter().map(|ip| (*ip, pod.name.clone())));
            self.namespaces.insert(namespace.to_owned(), (Instant::now(), names.collect()));
        }
        self.namespaces.get(namespace)?.1.get(&ip).cloned()
    }
}
