//! Webhook certificate rotation, with lifetimes of seconds instead of days.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, Namespace, Operator, stream, with_exclusive_cluster};
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use kube::Api;
use testkit::eventually;

/// Runs `body` with short-lived certificates. Uninstalls the operator before and after, because existing
/// certificates keep their lifetime.
async fn with_short_lived_certs(
    ns: &Namespace,
    ca: Duration,
    leaf: Duration,
    body: impl AsyncFnOnce(&Operator<'_>) -> Result<()>,
) -> Result<()> {
    let operator = Operator::new(&ns.cluster);
    let ca = format!("certificates.caValidity={}s", ca.as_secs());
    let leaf = format!("certificates.leafValidity={}s", leaf.as_secs());
    operator.uninstall().await?;
    operator.install(&[&ca, &leaf]).await?;
    body(&operator).await?;
    operator.uninstall().await
}

async fn ca_bundle(cluster: &Cluster) -> Result<Vec<u8>> {
    let configurations: Api<MutatingWebhookConfiguration> = Api::all(cluster.client.clone());
    let webhooks = configurations.get(Operator::NAME).await?.webhooks.unwrap_or_default();
    let webhook = webhooks.into_iter().next().context("the configuration has no webhook")?;
    Ok(webhook.client_config.ca_bundle.context("the webhook has no caBundle")?.0)
}

#[tokio::test]
async fn injection_continues_during_certificate_rotation() -> Result<()> {
    with_exclusive_cluster("rotation", async |ns| {
        let ca = Duration::from_secs(60);
        let leaf = Duration::from_secs(20);
        ns.apply_policy(&stream::policy_for_pending_pods()).await?;
        with_short_lived_certs(ns, ca, leaf, async |_| {
            // The bundle holds the old CA, then both, then only the new one. Leaf certificates are replaced
            // in between.
            let rotated = async {
                let mut seen = BTreeSet::new();
                eventually(3 * ca, "the CA bundle changes twice", async || {
                    seen.insert(ca_bundle(&ns.cluster).await?);
                    Ok((seen.len() > 2).then_some(()))
                })
                .await
            };
            stream::ensure_pods_injected_during(ns, 200, rotated).await
        })
        .await
    })
    .await
}

/// Installs the operator three times.
mod long {
    use super::*;

    #[tokio::test]
    async fn renews_certificates_expired_during_downtime() -> Result<()> {
        with_exclusive_cluster("expiry", async |ns| {
            let ca = Duration::from_secs(24);
            let leaf = Duration::from_secs(8);
            ns.apply_policy(&stream::policy_for_pending_pods()).await?;
            with_short_lived_certs(ns, ca, leaf, async |operator| {
                let before = ca_bundle(&ns.cluster).await?;
                // After scaling back up, the rollout only completes once the API server trusts the serving
                // certificate.
                operator
                    .while_scaled_down(async || {
                        tokio::time::sleep(ca).await;
                        Ok(())
                    })
                    .await?;
                ensure!(ca_bundle(&ns.cluster).await? != before, "the CA was not renewed");
                stream::ensure_pods_injected_during(ns, 20, async { Ok(()) }).await
            })
            .await
        })
        .await
    }
}
