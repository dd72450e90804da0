//! Prints a command's result as text, JSON or YAML.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use clap::{Args, ValueEnum};
use serde::Serialize;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    #[default]
    Text,
    Json,
    Yaml,
}

/// The `--output` flag.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct OutputArgs {
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value_t, value_name = "FORMAT")]
    pub format: OutputFormat,
}

/// The result of a command. Its serialized form is the output of `-o json`, so fields must stay stable.
pub(super) trait Printable: Serialize {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()>;
}

impl OutputArgs {
    pub(super) fn print(self, result: &impl Printable, mut out: impl Write) -> io::Result<()> {
        match self.format {
            OutputFormat::Text => result.write_text(&mut out),
            OutputFormat::Json => writeln!(out, "{}", serde_json::to_string_pretty(result)?),
            OutputFormat::Yaml => write!(out, "{}", serde_yaml::to_string(result).map_err(io::Error::other)?),
        }
    }
}

/// Lists the first few distinct names in order, and counts the others. Returns `None` if there are none.
pub(super) fn format_names(names: impl IntoIterator<Item = impl Into<String>>) -> Option<String> {
    const MAX_NAMES: usize = 5;
    let names: BTreeSet<String> = names.into_iter().map(Into::into).collect();
    let listed = names.iter().take(MAX_NAMES).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => None,
        1..=MAX_NAMES => Some(listed),
        count => Some(format!("{listed} and {} more", count - MAX_NAMES)),
    }
}
