//! Serializes a configuration for its ConfigMap, and shortens the mesh's directory if it does not fit.

use crds::{config::SidecarConfig, mesh::MeshCapture};
use operator_injection::{
    index::{Index, ObjectKey},
    inject::mesh::PodMesh,
    resolve::{ResolveError, mesh::MESH_OBJECT},
};

/// Limit on the size of a configuration. A ConfigMap holds 1 MiB, including metadata and the identity CA bundle.
pub(super) const MAX_CONFIG_BYTES: usize = 900 * 1024;

/// Returns the text, and the number of Services that were dropped from the end of the directory to make it fit.
/// That happens only with `Redirect`, whose sidecars look up the rest.
pub(super) fn serialize_to_fit(
    config: &mut SidecarConfig,
    redirects: bool,
) -> Result<(String, usize), serde_yaml::Error> {
    let mut omitted = 0;
    loop {
        let text = serde_yaml::to_string(config)?;
        let size = text.len();
        let should_shorten = size > MAX_CONFIG_BYTES && redirects;
        let Some(mesh) = config.mesh.as_mut().filter(|mesh| should_shorten && !mesh.services.is_empty())
        else {
            return Ok((text, omitted));
        };
        // Aim a tenth lower, so that one more pass is usually enough.
        let kept = mesh.services.len() * (MAX_CONFIG_BYTES / 10 * 9) / size;
        omitted += mesh.services.drain(kept..).count();
    }
}

/// Returns the problem to report if one of the policy's pods cannot look up the `omitted` Services.
pub(super) fn truncation_problem(omitted: usize, policy: &ObjectKey, index: &Index) -> Option<ResolveError> {
    if omitted == 0 {
        return None;
    }
    let by_policy = index.pods_by_policy(&policy.namespace);
    let captures = by_policy
        .injected_pods(&policy.name)
        .filter_map(|pod| PodMesh::from_annotations(&pod.annotations).capture);
    let affected = captures.filter(|capture| *capture != MeshCapture::Transparent).count();
    (affected > 0).then(|| ResolveError {
        reason: "DirectoryTruncated",
        unresolved_object: MESH_OBJECT.to_owned(),
        message: format!(
            "mesh: {omitted} Services do not fit in the ConfigMap, so pods with the hosts file \
             ({affected} now) call them in plaintext: restart those pods, or shorten mesh.namespaces"
        ),
    })
}
