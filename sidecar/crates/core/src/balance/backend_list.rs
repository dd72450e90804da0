//! A protocol-independent list of a listener's backends, for clients that do their own load balancing.

use std::sync::Arc;

use crds::units::Address;
use serde::Serialize;
use tokio::sync::watch;

use super::{Backend, BackendPicker, HealthStatus};

/// Lists the current backends.
pub trait BackendList: Send + Sync {
    fn list(&self) -> Vec<BackendInfo>;
}

/// A snapshot of one backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackendInfo {
    pub site: Arc<str>,
    pub address: Address,
    pub weight: u32,
    pub state: BackendStatus,
}

/// The availability of a backend, as reported to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum BackendStatus {
    /// Not checked yet.
    Unknown,
    Up,
    Down,
    /// Passes its health checks, but was ejected because requests fail.
    Ejected,
}

impl<D: Send + Sync> BackendList for BackendPicker<D> {
    fn list(&self) -> Vec<BackendInfo> {
        self.backends.iter().map(|backend| BackendInfo::from_backend(backend)).collect()
    }
}

impl<T: BackendList> BackendList for watch::Receiver<Arc<T>> {
    fn list(&self) -> Vec<BackendInfo> {
        self.borrow().list()
    }
}

impl BackendInfo {
    fn from_backend<D>(backend: &Backend<D>) -> Self {
        let state = match backend.health() {
            HealthStatus::Down(_) => BackendStatus::Down,
            _ if backend.is_ejected() => BackendStatus::Ejected,
            HealthStatus::Up => BackendStatus::Up,
            HealthStatus::Unknown | HealthStatus::Pending | HealthStatus::Denied { .. } => {
                BackendStatus::Unknown
            }
        };
        Self {
            site: Arc::clone(&backend.site),
            address: backend.address.clone(),
            weight: backend.weight(),
            state,
        }
    }
}
