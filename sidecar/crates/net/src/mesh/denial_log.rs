//! Logs denied calls with a rate limit under which one busy caller does not hide the others.

use std::{fmt, sync::LazyLock};

use parking_lot::Mutex;

use crate::limits::LogThrottle;

const MAX_MESSAGES_PER_MINUTE: usize = 20;

static MINUTE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
static LOGGED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Logs each distinct message at most once a minute.
pub(super) fn warn(message: fmt::Arguments<'_>) {
    let mut logged = LOGGED.lock();
    if MINUTE.should_log() {
        logged.clear();
    }
    if logged.len() < MAX_MESSAGES_PER_MINUTE {
        let message = message.to_string();
        if !logged.contains(&message) {
            tracing::warn!("{message}");
            logged.push(message);
        }
    }
}
