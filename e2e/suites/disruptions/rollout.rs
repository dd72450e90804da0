//! A rolling restart of the operator under load.

use anyhow::{Result, ensure};
use e2e::{Operator, stream, with_exclusive_cluster};
use kube::ResourceExt;

#[tokio::test]
async fn injection_continues_during_operator_rollout() -> Result<()> {
    with_exclusive_cluster("rollout", async |ns| {
        ns.apply_policy(&stream::policy_for_pending_pods()).await?;
        let operator = Operator::new(&ns.cluster);
        let before: Vec<String> = operator.pods().await?.iter().map(ResourceExt::name_any).collect();
        stream::ensure_pods_injected_during(ns, 200, operator.restart()).await?;
        let after = operator.pods().await?;
        ensure!(
            after.iter().all(|pod| !before.contains(&pod.name_any())),
            "not all operator pods were replaced"
        );
        Ok(())
    })
    .await
}
