//! Counts the operator's instructions per new pod and per admission. Unlike CPU time, they do not depend on the
//! machine.
//!
//! Pods arrive one at a time, so that the counts do not depend on how many changes share a reconcile.

use testkit::apiserver::ApiServer;

use super::{
    POD_COUNT, POLICY_COUNT, ROUNDS, SETTLE_TIME, population::ClusterFixture, replica::OperatorProcess,
};
use crate::{BenchError, callgrind::Callgrind, figures::Measurement};

/// Each new pod belongs to another policy, so none waits for the minimum interval between status writes.
const PODS_PER_ROUND: usize = 40;

pub(super) async fn measure(server: &ApiServer) -> Result<Vec<Measurement>, BenchError> {
    let client = server.client().await?;
    let cluster = ClusterFixture::new(client.clone());
    cluster.create_policies(POLICY_COUNT).await?;
    cluster.create_pods(0..POD_COUNT).await?;
    let callgrind = Callgrind::new()?;
    let replica = OperatorProcess::start_under(server, &callgrind).await?;
    cluster.wait_for_matched_pods(POD_COUNT).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    callgrind.start_counting()?;

    let mut pods = POD_COUNT;
    let mut measurements = count_per_call(&callgrind, "instructions per new pod", async || {
        cluster.create_pods(pods..pods + 1).await?;
        pods += 1;
        cluster.wait_for_matched_pods(pods).await
    })
    .await?;

    replica.register_webhook(&client).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let admit = async || cluster.admit_pod().await;
    measurements.extend(count_per_call(&callgrind, "instructions per admission", admit).await?);
    Ok(measurements)
}

/// Round 0 is the warm-up.
async fn count_per_call(
    callgrind: &Callgrind,
    name: &str,
    mut call: impl AsyncFnMut() -> Result<(), BenchError>,
) -> Result<Vec<Measurement>, BenchError> {
    let mut measurements = Vec::new();
    for round in 0..=ROUNDS {
        for _ in 0..PODS_PER_ROUND {
            call().await?;
        }
        let count = callgrind.take_count()?;
        if round > 0 {
            measurements.push(Measurement::new(name, "", count as f64 / PODS_PER_ROUND as f64));
        }
    }
    Ok(measurements)
}
