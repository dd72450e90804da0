//! The limits of a script. It runs on the store's thread, so all clients and peers wait for it.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

pub(super) const MAX_MEMORY_BYTES: usize = 8 << 20;
pub(super) const INSTRUCTIONS_PER_CHECK: u32 = 100;

const MAX_DURATION: Duration = Duration::from_millis(200);
const MAX_PATTERN_STEPS: f64 = 1e8;

/// Measures a script's time. Its longest pause does not count, so that a throttled CPU fails no short script.
pub(super) struct Timer {
    started_at: Instant,
    checked_at: Cell<Instant>,
    longest_pause: Cell<Duration>,
    has_expired: Cell<bool>,
}

impl Timer {
    pub(super) fn start() -> Self {
        let now = Instant::now();
        Self {
            started_at: now,
            checked_at: Cell::new(now),
            longest_pause: Cell::default(),
            has_expired: Cell::new(false),
        }
    }

    pub(super) fn check(&self) -> mlua::Result<()> {
        let now = Instant::now();
        let pause = now - self.checked_at.replace(now);
        self.longest_pause.update(|longest| longest.max(pause));
        if now - self.started_at > MAX_DURATION + self.longest_pause.get() {
            self.has_expired.set(true);
            return Err(mlua::Error::runtime("the script has run out of time"));
        }
        Ok(())
    }

    pub(super) fn has_expired(&self) -> bool {
        self.has_expired.get()
    }
}

/// Returns whether matching is sure to end soon. Lua backtracks, so each repetition multiplies the worst case.
pub(super) fn is_pattern_affordable(
    text_length: usize,
    pattern: &[u8],
    replacement_length: usize,
    is_plain: bool,
) -> bool {
    // The minimum also bounds the depth of Lua's recursion, which follows the number of repetitions.
    let length = text_length.max(16) as f64;
    let mut steps = (pattern.len() + replacement_length) as f64;
    if is_plain {
        return steps * length <= MAX_PATTERN_STEPS;
    }
    // Trying each start is like one more repetition.
    let mut repetitions = u32::from(!pattern.starts_with(b"^"));
    let mut bytes = pattern.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'%' => repetitions += u32::from(matches!(bytes.next(), Some(b'b' | b'1'..=b'9'))),
            b'[' => {
                while let Some(member) = bytes.next().filter(|member| **member != b']') {
                    if *member == b'%' {
                        bytes.next();
                    }
                }
            }
            b'*' | b'+' | b'-' => repetitions += 1,
            b'?' => steps *= 2.0,
            _ => {}
        }
    }
    let splits = (1..=repetitions).map(|count| (length + f64::from(count)) / f64::from(count));
    steps * splits.product::<f64>() <= MAX_PATTERN_STEPS
}
