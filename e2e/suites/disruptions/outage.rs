//! One outage of the operator for several scenarios, because each outage takes half a minute.

use anyhow::{Context, Result};
use e2e::Operator;
use tokio::sync::{mpsc, watch};

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Phase {
    Before,
    Down,
    Recovered,
}

/// A scenario's handle. Dropping it withdraws the scenario, so one that fails early does not block the
/// others.
#[derive(Clone)]
pub(crate) struct Outage {
    /// The operator stops once all clones are dropped.
    preparing: mpsc::Sender<()>,
    /// The operator returns once all clones are dropped.
    running: mpsc::Sender<()>,
    phase: watch::Receiver<Phase>,
}

impl Outage {
    /// Returns a handle to clone for each scenario, and the future that stops and restarts the operator.
    pub(crate) fn plan(operator: Operator<'_>) -> (Self, impl Future<Output = Result<()>>) {
        let (preparing, mut all_prepared) = mpsc::channel(1);
        let (running, mut all_finished) = mpsc::channel(1);
        let (phase_sender, phase) = watch::channel(Phase::Before);
        let control = async move {
            all_prepared.recv().await;
            operator
                .while_scaled_down(async || {
                    phase_sender.send_replace(Phase::Down);
                    all_finished.recv().await;
                    Ok(())
                })
                .await?;
            phase_sender.send_replace(Phase::Recovered);
            Ok(())
        };
        (Self { preparing, running, phase }, control)
    }

    /// Runs `body` while the operator is down, and returns after the operator recovers.
    pub(crate) async fn during(self, body: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
        let Self { preparing, running, mut phase } = self;
        drop(preparing);
        phase.wait_for(|phase| *phase >= Phase::Down).await.context("the operator did not stop")?;
        body().await?;
        drop(running);
        phase.wait_for(|phase| *phase == Phase::Recovered).await.context("the operator did not recover")?;
        Ok(())
    }
}
