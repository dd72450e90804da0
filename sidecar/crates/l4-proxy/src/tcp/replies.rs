//! Decides a connection's outcome from the order of its bytes and its ends.
//!
//! A connection succeeds with the server's first byte. A pooled one that later breaks or hangs counts once more.

use std::{pin::Pin, task::Context, time::Duration};

use crds::diagnosis::Outcome;
use sidecar_net::ReplyHistory;
use tokio::time::{Instant, Sleep, sleep};

/// A client that closes sooner has not waited for a reply. It is a health check, or has only half-closed.
const MIN_WAIT: Duration = Duration::from_millis(90);
/// A client that gives up may first send this much, such as TLS's close_notify.
const MAX_GOODBYE_BYTES: u64 = 64;
/// Covers memcached's longest key, which has 250 bytes, and a command's other arguments.
const MAX_COMMAND_LINE_BYTES: usize = 350;
/// A working server reacts to its client's EOF within this time.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The bytes and the EOF that one peer has sent so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) bytes: u64,
    pub(super) has_closed: bool,
    pub(super) declines_reply: bool,
}

/// Returns `true` for a memcached command with `noreply`, which some clients add to every write. Only its text tells
/// it from a request that the server ignores.
pub(super) fn declines_reply(message: &[u8]) -> bool {
    let line_length = message.iter().take(MAX_COMMAND_LINE_BYTES).position(|byte| *byte == b'\r');
    line_length.is_some_and(|length| message[..length].ends_with(b" noreply"))
}

/// The peer that has aborted a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Aborter {
    Client,
    Server,
}

#[derive(derive_ctor::ctor)]
pub(super) struct ReplyWatch {
    #[ctor(default)]
    client: Sent,
    #[ctor(default)]
    server: Sent,
    /// When the client began to wait or, if it is not waiting, when the server last sent something.
    since: Instant,
    #[ctor(expr(true))]
    is_waiting: bool,
    #[ctor(default)]
    has_server_closed_first: bool,
    #[ctor(default)]
    has_failed: bool,
    /// Runs after a client has closed whose last bytes may not have needed a reply.
    #[ctor(default)]
    close_timer: Option<Pin<Box<Sleep>>>,
}

impl ReplyWatch {
    /// Takes what the client and the server have sent, and returns an outcome to count.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        [client, server]: [Sent; 2],
        history: &ReplyHistory,
        now: Instant,
    ) -> Option<Outcome> {
        if self.has_failed {
            return None;
        }
        let mut outcome = None;
        let sent = client.bytes - self.client.bytes;
        if sent > MAX_GOODBYE_BYTES || sent > 0 && (!self.is_waiting || self.client.bytes == 0) {
            (self.since, self.is_waiting) = (now, true);
        }
        if server.bytes > self.server.bytes {
            (self.since, self.is_waiting, self.close_timer) = (now, false, None);
            if self.server.bytes == 0 {
                history.record_reply(client.bytes > 0);
                outcome = Some(Outcome::Success);
            }
        }
        let has_just_closed = client.has_closed && !self.client.has_closed;
        self.has_server_closed_first |= server.has_closed && !client.has_closed;
        (self.client, self.server) = (client, server);
        if has_just_closed && !self.has_server_closed_first && self.has_waited(history, now) {
            if server.bytes == 0 && !client.declines_reply {
                return self.fail(Outcome::Abandoned);
            }
            // The client's last bytes may have been an acknowledgment, which gets no reply.
            self.close_timer = Some(Box::pin(sleep(CLOSE_TIMEOUT)));
        }
        if !server.has_closed
            && self.close_timer.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready())
        {
            return self.fail(Outcome::abandoned_after(now - self.since));
        }
        outcome
    }

    /// Returns an outcome to count at the end of the connection.
    pub(super) fn finish(&self, aborter: Option<Aborter>, history: &ReplyHistory) -> Option<Outcome> {
        let now = Instant::now();
        let is_in_use = self.is_waiting && self.client.bytes > 0 || now - self.since < CLOSE_TIMEOUT;
        match aborter {
            _ if self.has_failed => None,
            Some(Aborter::Server) if is_in_use => Some(Outcome::Interrupted),
            _ if self.server.bytes > 0 => None,
            _ if self.client.declines_reply => Some(Outcome::Success),
            _ if self.has_server_closed_first && history.is_reply_due(self.client.bytes > 0) => {
                Some(Outcome::Interrupted)
            }
            Some(Aborter::Client) if self.has_waited(history, now) => Some(Outcome::Abandoned),
            _ => Some(Outcome::Success),
        }
    }

    fn has_waited(&self, history: &ReplyHistory, now: Instant) -> bool {
        self.is_waiting && now - self.since >= MIN_WAIT && history.is_reply_due(self.client.bytes > 0)
    }

    fn fail(&mut self, outcome: Outcome) -> Option<Outcome> {
        (self.has_failed, self.close_timer) = (true, None);
        Some(outcome)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::{Outcome::*, *};

    /// Plays a connection: `c` and `s` send, `g` is the client's goodbye, `C` and `S` close, `.` is a pause, and `!`
    /// is a reset by the server. `n` is a write that declines a reply.
    async fn play(steps: &str, history: &ReplyHistory) -> Vec<Outcome> {
        let mut watch = ReplyWatch::new(Instant::now());
        let mut sent = [Sent::default(); 2];
        let mut outcomes = Vec::new();
        for step in steps.chars() {
            match step {
                'c' => sent[0].bytes += 100,
                'n' => {
                    sent[0] = Sent {
                        bytes: 100,
                        has_closed: false,
                        declines_reply: declines_reply(b"set k 0 0 1 noreply\r\nv\r\n"),
                    }
                }
                'g' => sent[0].bytes += 24,
                's' => sent[1].bytes += 100,
                'C' => sent[0].has_closed = true,
                'S' => sent[1].has_closed = true,
                '.' => sleep(Duration::from_secs(2)).await,
                _ => {}
            }
            outcomes.extend(watch.poll(
                &mut Context::from_waker(Waker::noop()),
                sent,
                history,
                Instant::now(),
            ));
        }
        outcomes.extend(watch.finish(steps.ends_with('!').then_some(Aborter::Server), history));
        outcomes
    }

    #[tokio::test(start_paused = true)]
    async fn only_client_that_waits_in_vain_has_failed() {
        for (name, earlier, steps, expected) in [
            ("slow server", "cs", "c..sCS", &[Success][..]),
            ("log sink", "c", "c.c.C.", &[Success]),
            ("half-close", "cs", "c.cC.sS", &[Success]),
            ("health check", "sc", "CS", &[Success]),
            ("unused pooled connection", "cs", "..CS", &[Success]),
            ("server's idle timeout", "cs", "..SC", &[Success]),
            ("idle reset", "cs", "cs.!", &[Success]),
            ("acknowledgment", "cs", "csc..gCS", &[Success]),
            ("goodbye", "cs", "cs.gC.", &[Success]),
            ("one-way write", "cs", "n.CS", &[Success]),
            ("idle timeout after a one-way write", "cs", "n..SC", &[Success]),
            ("one-way write to a hung server", "cs", "n.C.", &[Abandoned]),
            ("ignored request", "cs", "c.CS", &[Abandoned]),
            ("hung server", "cs", "c.gC.sS", &[Abandoned]),
            ("missing greeting", "sc", ".C", &[Abandoned]),
            ("hung pooled connection", "cs", "cs.c.gC.", &[Success, Abandoned]),
            ("close without reply", "cs", "cSC", &[Interrupted]),
            ("reset", "", "c!", &[Interrupted]),
        ] {
            let history = ReplyHistory::default();
            play(earlier, &history).await;
            assert_eq!(play(steps, &history).await, expected, "{name}");
        }
    }
}
