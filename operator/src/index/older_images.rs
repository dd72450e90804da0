//! Remembers the sidecar images that predate transparent capture. An image's name does not tell its release, so
//! the evidence is a pod that runs it with an older capture.

use std::collections::HashSet;

use crds::{
    mesh::{MESH_ENV_VAR, MeshCapture},
    names::SIDECAR_CONTAINER,
};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::RwLock;

const MAX_ENTRIES: usize = 4096;
const MAX_IMAGE_LEN: usize = 512;

/// Images by namespace, so that one tenant's pods cannot affect another's. An entry outlives its pods, because a
/// workload may delete them before it creates new ones.
#[derive(Default)]
pub(super) struct OlderImages(RwLock<HashSet<(String, String)>>);

impl OlderImages {
    pub(super) fn observe(&self, pod: &Pod) {
        let Some((namespace, image)) = pod.metadata.namespace.as_ref().zip(older_image(pod)) else { return };
        let mut entries = self.0.write();
        if entries.len() < MAX_ENTRIES && image.len() <= MAX_IMAGE_LEN {
            entries.insert((namespace.clone(), image.to_owned()));
        }
    }

    pub(super) fn contains(&self, namespace: &str, image: &str) -> bool {
        self.0.read().contains(&(namespace.to_owned(), image.to_owned()))
    }
}

fn older_image(pod: &Pod) -> Option<&str> {
    let containers = pod.spec.as_ref()?.init_containers.as_ref()?;
    let sidecar = containers.iter().find(|container| container.name == SIDECAR_CONTAINER)?;
    let variable = sidecar.env.as_ref()?.iter().find(|variable| variable.name == MESH_ENV_VAR)?;
    let capture: MeshCapture = variable.value.as_ref()?.parse().ok()?;
    sidecar.image.as_deref().filter(|_| matches!(capture, MeshCapture::Redirect | MeshCapture::Filtered))
}
