//! Flag values that several commands accept.

pub mod duration;
pub mod secret_file;

use std::num::NonZeroUsize;

pub fn parse_thread_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "expected a whole number, 1 or more")
}

/// Prefixes the environment variable of each flag that has one. Clap's `env` names it after the flag's field.
pub fn prefix_env(prefix: &'static str) -> impl Fn(clap::Arg) -> clap::Arg {
    move |arg| match arg.get_env().map(|name| format!("{prefix}{}", name.display())) {
        Some(name) => arg.env(name),
        None => arg,
    }
}
