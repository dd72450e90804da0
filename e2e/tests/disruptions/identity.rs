//! Pods that know each other by their identities, while those who issue them come and go.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use crds::policy::conditions;
use e2e::{Load, Namespace, Operator, eventually, manifests, sidecar_restarts, with_operator};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use serde_json::json;

use crate::{killer::kill_sidecar_after, outage::Outage};

/// The Secret with the CAs that sign identities.
const AUTHORITIES: &str = "sidecar-operator-identity";

/// The example of `deploy/`, and a load in the place of a person who asks. It runs as `client`, whom the example lets in.
async fn known_client<'a>(ns: &'a Namespace) -> Result<Load<'a>> {
    let example = include_str!("../../../deploy/examples/identity.yaml");
    let example = example
        .replace("sidecar-workload:0.1.0", &manifests::workload_image())
        .replace("shop/client", &format!("{}/client", ns.name));
    ns.kubectl(&["apply", "-f", "-"], &example).await?.accepted()?;
    for policy in ["web", "client"] {
        ns.condition(policy, conditions::READY, "True").await?;
    }
    ns.rolled_out("web").await?;
    let mut load = Load::manifest("load", 9000);
    load["metadata"]["labels"]["app"] = json!("client");
    load["spec"]["serviceAccountName"] = json!("client");
    ns.apply(&[load]).await?;
    Load::of(ns, "load").await
}

pub(crate) async fn restarted_sidecar_keeps_identity(ns: &Namespace, outage: Outage) -> Result<()> {
    let load = known_client(ns).await?;
    load.unharmed().await?;
    outage
        .during(async || {
            kill_sidecar_after(ns, "true", &ns.ready("load").await?).await?;
            let what = "the sidecar was started again";
            eventually(Duration::from_secs(60), what, async || {
                Ok((sidecar_restarts(&ns.api::<Pod>().get("load").await?) == 1).then_some(()))
            })
            .await?;
            eventually(Duration::from_secs(30), "requests are let in again", async || {
                let before = load.report().await?.failed;
                load.more(50).await?;
                Ok((load.report().await?.failed == before).then_some(()))
            })
            .await
        })
        .await
}

/// Puts a second CA next to the first, as the leader does when that has had two thirds of its life, and waits until it is the only one.
async fn replace_ca(ns: &Namespace) -> Result<()> {
    let load = known_client(ns).await?;
    let secrets: Api<Secret> = Api::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
    let key = KeyPair::generate()?;
    let mut next = CertificateParams::default();
    next.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    next.distinguished_name.push(DnType::CommonName, "next");
    next.not_before = SystemTime::now().into();
    let next = next.self_signed(&key)?.pem();
    let patch = json!({"stringData": {"next-ca.crt": next, "next-ca.key": key.serialize_pem()}});
    secrets.patch(AUTHORITIES, &PatchParams::default(), &Patch::Merge(patch)).await?;
    // It signs once all could learn of it. The other one is trusted until all that it signed has expired.
    eventually(Duration::from_secs(600), "the new CA is the only one", async || {
        let data = secrets.get(AUTHORITIES).await?.data.unwrap_or_default();
        let signs = data.get("ca.crt").is_some_and(|current| current.0 == next.as_bytes());
        Ok((signs && !data.contains_key("old-ca.crt")).then_some(()))
    })
    .await?;
    load.unharmed().await.map(drop)
}

/// Four minutes: a CA is trusted for twice the life of what it signed, which is two minutes at least.
mod long {
    use super::*;

    #[tokio::test]
    async fn no_request_fails_while_the_ca_of_identities_is_replaced() -> Result<()> {
        with_operator(&["identity.certificateValidity=2m"], "identity-ca", async |ns| {
            // What the old CA signed expires after minutes, in place of a day.
            replace_ca(ns).await
        })
        .await
    }
}
