//! Flag values that several commands accept.

pub mod duration;
pub mod secret_file;

use std::num::NonZeroUsize;

pub fn parse_thread_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "expected a whole number, 1 or more")
}
