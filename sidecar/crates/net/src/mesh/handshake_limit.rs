//! Bounds the memory that unauthenticated clients can take with handshakes.

use std::{io, time::Duration};

use tokio::{sync::Semaphore, time::timeout};

use crate::memory;

/// A handshake takes up to 64 KiB, so all of them get an eighth of the memory limit.
const MEMORY_LIMIT_PER_HANDSHAKE: u64 = 512 * 1024;
const MAX_HANDSHAKES: u64 = 4096;
/// At the limit, a handshake that is older than this gives up its place, so that stalled ones cannot hold them all.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

pub(super) struct HandshakeLimit(Semaphore);

impl HandshakeLimit {
    pub(super) fn from_memory_limit() -> Self {
        let permits = memory::limit().unwrap_or(u64::MAX).div_ceil(MEMORY_LIMIT_PER_HANDSHAKE);
        Self(Semaphore::new(permits.min(MAX_HANDSHAKES) as usize))
    }

    /// Starts a handshake once there is room. The caller must apply a timeout.
    pub(super) async fn run<T, F>(&self, start: impl FnOnce() -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let _permit = self.0.acquire().await.map_err(io::Error::other)?;
        let mut handshake = Box::pin(start());
        loop {
            if let Ok(result) = timeout(GRACE_PERIOD, &mut handshake).await {
                return result;
            }
            if self.0.available_permits() == 0 {
                memory::record_rejection();
                return Err(io::Error::other("the handshake is slow, and too many others are pending"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_handshake_yields_only_at_limit() {
        let limit = HandshakeLimit(Semaphore::new(2));
        let slow = || async {
            sleep(GRACE_PERIOD * 3).await;
            Ok(())
        };
        limit.run(slow).await.unwrap();

        let started = Instant::now();
        let stalled = || timeout(GRACE_PERIOD * 5, limit.run(pending::<io::Result<()>>));
        let (.., waited) =
            tokio::join!(biased; stalled(), stalled(), limit.run(|| async { Ok(started.elapsed()) }));
        assert_eq!(waited.unwrap(), GRACE_PERIOD);
    }
}
