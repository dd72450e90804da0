//! Graceful shutdown: stops accepting, lets in-flight work finish, then closes whatever remains. In container
//! mode, first asks remote clients to disconnect and keeps serving until the application has exited.

use std::time::Duration;

use tokio::time::{self, Instant};

use super::{ShutdownMode, listeners::ListenerManager};

/// The application is assumed to have exited once it has had no connections for this long. A shorter idle
/// period could be just a pause between requests, or a preStop hook that sleeps.
const APP_IDLE_PERIOD: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Drains the listeners and stops the workers. Takes at most `timeout`, plus the time to close what is still
/// open.
pub(super) async fn drain(mut listeners: ListenerManager, mode: ShutdownMode, timeout: Duration) {
    let deadline = Instant::now() + timeout;
    sidecar_l4_proxy::close_abandoned_connections();
    if mode == ShutdownMode::Container {
        listeners.ask_clients_to_disconnect();
        // Start sending the key-value store's data to its peers now. Waiting for the application to exit may
        // use up the whole drain timeout.
        listeners.kv_service().replicate_and_snapshot();
        let connections = || listeners.configured.connection_count();
        let quiet = time::timeout_at(deadline, wait_until_idle(connections)).await;
        tracing::info!(
            connections = connections(),
            "{}",
            if quiet.is_ok() {
                "the application has disconnected"
            } else {
                "the application still has connections"
            }
        );
    }
    listeners.drain(deadline.saturating_duration_since(Instant::now())).await;
}

/// Waits until there have been no connections for [`APP_IDLE_PERIOD`].
async fn wait_until_idle(connections: impl Fn() -> usize) {
    let mut quiet_since = None;
    loop {
        if connections() > 0 {
            quiet_since = None;
        } else if quiet_since.get_or_insert_with(Instant::now).elapsed() >= APP_IDLE_PERIOD {
            return;
        }
        time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_connection_restarts_quiet_period() {
        let connections = Cell::new(1);
        let start = Instant::now();
        let application = async {
            time::sleep(Duration::from_secs(5)).await;
            connections.set(0);
            time::sleep(APP_IDLE_PERIOD / 2).await;
            connections.set(1);
            time::sleep(APP_IDLE_PERIOD).await;
            connections.set(0);
        };
        tokio::join!(application, wait_until_idle(|| connections.get()));
        let last_disconnect = Duration::from_secs(5) + APP_IDLE_PERIOD / 2 + APP_IDLE_PERIOD;
        assert!(
            start.elapsed() >= last_disconnect + APP_IDLE_PERIOD
                && start.elapsed() < last_disconnect + APP_IDLE_PERIOD * 2,
            "{:?}",
            start.elapsed()
        );
    }
}
