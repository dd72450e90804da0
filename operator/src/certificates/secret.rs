//! Reads and writes a Secret in the operator's namespace, bypassing any cache.
//!
//! Writes are conditional on the resource version that was read, so a replica that has unknowingly lost the
//! lease cannot overwrite a newer version.

use std::collections::BTreeMap;

use k8s_openapi::{
    ByteString,
    api::core::v1::Secret,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::{Api, Client, api::PostParams};
use operator_diagnosis::errors::format_error_chain;
use tracing::warn;

use super::pair::{CertError, Result};

/// Field manager for the operator's Secrets.
const FIELD_MANAGER: &str = "sidecar-operator";

/// A handle to one named Secret.
pub(crate) struct SecretStore {
    api: Api<Secret>,
    pub(crate) name: String,
    /// Owner reference for a newly created Secret. Without one, the Secret is never garbage-collected.
    owner: Option<OwnerReference>,
}

impl SecretStore {
    pub(crate) fn new(client: Client, namespace: &str, name: &str, owner: Option<OwnerReference>) -> Self {
        Self { api: Api::namespaced(client, namespace), name: name.to_owned(), owner }
    }

    pub(crate) async fn read(&self) -> kube::Result<Option<Secret>> {
        self.api.get_opt(&self.name).await
    }

    /// Parses the Secret's data. An invalid Secret is logged and treated as missing, so that it gets
    /// replaced.
    pub(crate) fn parse<T>(
        &self,
        secret: Option<&Secret>,
        parse: impl FnOnce(&BTreeMap<String, ByteString>) -> Result<T>,
    ) -> Option<T> {
        let parsed = parse(secret?.data.as_ref()?);
        let report = |error: &CertError| {
            warn!(secret = self.name, error = format_error_chain(error), "invalid Secret; replacing it");
        };
        parsed.inspect_err(report).ok()
    }

    /// Replaces the `existing` version of the Secret, or creates the Secret if there is none.
    pub(crate) async fn write(
        &self,
        existing: Option<Secret>,
        data: BTreeMap<String, ByteString>,
    ) -> kube::Result<()> {
        let parameters =
            PostParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PostParams::default() };
        if let Some(mut secret) = existing {
            secret.data = Some(data);
            return self.api.replace(&self.name, &parameters, &secret).await.map(drop);
        }
        let secret = Secret {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                owner_references: self.owner.clone().map(|owner| vec![owner]),
                ..ObjectMeta::default()
            },
            data: Some(data),
            type_: Some("Opaque".to_owned()),
            ..Secret::default()
        };
        self.api.create(&parameters, &secret).await.map(drop)
    }
}
