//! The limits of a script. It runs on the store's thread, so all clients and peers wait for it.

use std::time::{Duration, Instant};

use mlua::Lua;

use crate::api::redis::error::Error;

const MAX_MEMORY_BYTES: usize = 8 << 20;
const MAX_DURATION: Duration = Duration::from_millis(200);

const OUT_OF_TIME: Error = Error::Refused {
    message: "the script was stopped after 200 ms, and its earlier writes remain; do less in one script",
    reported_as: "a script that takes too long",
};
pub(super) const OUT_OF_MEMORY: Error = Error::Refused {
    message: "the script was stopped at 8 MiB of memory, and its earlier writes remain; do less in one script",
    reported_as: "a script that needs too much memory",
};

/// Measures a script's time. Its longest pause does not count, so that a throttled CPU fails no short script.
struct Timer {
    started_at: Instant,
    checked_at: Instant,
    longest_pause: Duration,
}

/// Starts the limits of the next script.
pub(super) fn start(lua: &Lua) -> mlua::Result<()> {
    let now = Instant::now();
    lua.set_app_data(Timer { started_at: now, checked_at: now, longest_pause: Duration::ZERO });
    lua.set_memory_limit(lua.used_memory() + MAX_MEMORY_BYTES).map(drop)
}

/// Fails if the script has run out of time or has been stopped.
pub(super) fn check(lua: &Lua) -> mlua::Result<()> {
    let now = Instant::now();
    let has_time = lua.app_data_mut::<Timer>().is_some_and(|mut timer| {
        timer.longest_pause = timer.longest_pause.max(now - timer.checked_at);
        timer.checked_at = now;
        now - timer.started_at <= MAX_DURATION + timer.longest_pause
    });
    if has_time { Ok(()) } else { Err(stop(lua, OUT_OF_TIME)) }
}

/// Returns an error that the script cannot catch. Its client gets the first reason.
pub(super) fn stop(lua: &Lua, reason: Error) -> mlua::Error {
    if lua.remove_app_data::<Timer>().is_some() {
        lua.set_app_data(reason);
    }
    mlua::Error::runtime("the script has been stopped")
}

pub(super) fn take_reason_for_stop(lua: &Lua) -> Option<Error> {
    lua.remove_app_data()
}
