//! Waits for the node agent's rules. An unprivileged process cannot list nftables rules, so it detects them by
//! their effect: they translate a marker address to 127.0.0.1.

use std::{
    net::{Ipv4Addr, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use super::{RedirectError, rules::MARKER_ADDRESS};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns once this network namespace has the rules.
pub(super) fn wait_for_rules(timeout: Duration) -> Result<(), RedirectError> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(RedirectError::Other)?;
    let port = listener.local_addr().map_err(RedirectError::Other)?.port();
    let started_at = Instant::now();
    while TcpStream::connect_timeout(&(MARKER_ADDRESS, port).into(), CONNECT_TIMEOUT).is_err() {
        (started_at.elapsed() < timeout).ok_or(RedirectError::AgentTimedOut(timeout))?;
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
