//! Pod identities while the issuing operator is down or rotates its CA.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use crds::policy::conditions;
use e2e::{LoadGenerator, Namespace, Operator, with_operator_values};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use serde_json::json;
use testkit::{eventually, manifests, sidecar_restarts};

use crate::{killer::kill_sidecar_after, outage::Outage};

/// The Secret with the CAs that sign identities.
const IDENTITY_CA_SECRET: &str = "sidecar-operator-identity";

/// Deploys the identity example from `deploy/` and starts a load generator under the `client` ServiceAccount,
/// which the example authorizes.
async fn start_authorized_client<'a>(ns: &'a Namespace) -> Result<LoadGenerator<'a>> {
    let example = include_str!("../../../deploy/examples/identity.yaml");
    let example = example
        .replace("localhost/sidecar-workload:0.1.0", &manifests::workload_image())
        .replace("shop/client", &format!("{}/client", ns.name));
    ns.kubectl(&["apply", "-f", "-"], &example).await?.require_success()?;
    for policy in ["web", "client"] {
        ns.wait_for_condition(policy, conditions::READY, "True").await?;
    }
    ns.wait_for_rollout("web").await?;
    let mut load = LoadGenerator::manifest("load", 9000);
    load["metadata"]["labels"]["app"] = json!("client");
    load["spec"]["serviceAccountName"] = json!("client");
    ns.apply(&[load]).await?;
    LoadGenerator::attach(ns, "load").await
}

pub(crate) async fn restarted_sidecar_keeps_identity(ns: &Namespace, outage: Outage) -> Result<()> {
    let load = start_authorized_client(ns).await?;
    load.ensure_no_failures().await?;
    outage
        .during(async || {
            kill_sidecar_after(ns, "true", &ns.wait_for_pod_ready("load").await?).await?;
            let description = "the sidecar has restarted";
            eventually(Duration::from_secs(60), description, async || {
                Ok((sidecar_restarts(&ns.api::<Pod>().get("load").await?) == 1).then_some(()))
            })
            .await?;
            eventually(Duration::from_secs(30), "requests are authorized again", async || {
                let before = load.report().await?.failed;
                load.wait_for_requests(50).await?;
                Ok((load.report().await?.failed == before).then_some(()))
            })
            .await
        })
        .await
}

/// Adds a second CA, as the leader does after two thirds of the first one's lifetime, and waits until only
/// the new CA remains.
async fn replace_ca(ns: &Namespace) -> Result<()> {
    let load = start_authorized_client(ns).await?;
    let secrets: Api<Secret> = Api::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut next = CertificateParams::default();
    next.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    next.distinguished_name.push(DnType::CommonName, "next");
    next.not_before = SystemTime::now().into();
    let next = next.self_signed(&key)?.pem();
    let patch = json!({"stringData": {"next-ca.crt": next, "next-ca.key": key.serialize_pem()}});
    secrets.patch(IDENTITY_CA_SECRET, &PatchParams::default(), &Patch::Merge(patch)).await?;
    // The new CA starts signing once all pods have had time to trust it. The old one stays trusted until all
    // its certificates have expired.
    eventually(Duration::from_secs(600), "only the new CA remains", async || {
        let data = secrets.get(IDENTITY_CA_SECRET).await?.data.unwrap_or_default();
        let signs = data.get("ca.crt").is_some_and(|current| current.0 == next.as_bytes());
        Ok((signs && !data.contains_key("old-ca.crt")).then_some(()))
    })
    .await?;
    load.ensure_no_failures().await.map(drop)
}

/// Takes four minutes: a CA stays trusted for twice the certificate lifetime, which is at least two minutes.
mod long {
    use super::*;

    #[tokio::test]
    async fn traffic_survives_identity_ca_rotation() -> Result<()> {
        with_operator_values(&["identity.certificateValidity=2m"], "identity-ca", async |ns| {
            // Certificates from the old CA expire after minutes instead of a day.
            replace_ca(ns).await
        })
        .await
    }
}
