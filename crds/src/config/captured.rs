//! Settings of a listener that intercepts traffic for a host name. Such a listener binds the address that the
//! name resolves to inside the pod.

use crate::settings::CaptureFields;

/// The host name whose traffic a listener intercepts. Such a listener has no address of its own.
#[apply(api_object_with_defaults)]
pub struct CapturedName {
    /// Set by the operator. A host name that resolves to this listener inside the pod, such as
    /// `backend.shop.svc.cluster.local`. The listener takes its address from the `SIDECAR_CAPTURED` entry for
    /// this name and `port`. If there is no entry, the listener stays closed.
    #[schemars(length(min = 1, max = 253))]
    pub captured: Option<String>,

    /// Set by the operator. Additional ports to serve, because clients of a headless Service connect to its
    /// target ports.
    pub target_ports: Vec<u16>,
}

impl CaptureFields for CapturedName {
    fn is_captured(&self) -> bool {
        self.captured.is_some()
    }
}
