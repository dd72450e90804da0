//! The output streams of both binaries. They escape the characters that control a terminal or reorder its text.
//!
//! The escapes are those of JSON, such as `\u001b`, so JSON output parses to the same values.

mod escape;
mod log_fields;
mod writer;

use std::{
    env,
    io::{self, IsTerminal, Write},
};

pub use escape::{escape_line, needs_escaping};
pub use log_fields::EscapedFields;
pub use writer::EscapingWriter;

/// Returns standard output, for text and JSON. It also escapes for a pipe, which often ends at a terminal, as
/// with `grep` or `kubectl exec`.
pub fn stdout() -> EscapingWriter<io::Stdout> {
    EscapingWriter::new(io::stdout())
}

pub fn stderr() -> EscapingWriter<io::Stderr> {
    EscapingWriter::new(io::stderr())
}

/// Returns standard output, for the contents of a file. A pipe or file receives them unchanged.
pub fn data_stdout() -> Box<dyn Write> {
    if io::stdout().is_terminal() { Box::new(stdout()) } else { Box::new(io::stdout()) }
}

/// Returns the width that standard output should fit in. A pipe has none unless `COLUMNS` is set, as by `watch`.
pub fn stdout_width() -> Option<usize> {
    let preferred = env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    let measure = || terminal_size::terminal_size_of(io::stdout()).map(|(width, _)| width.0.into());
    preferred.filter(|columns| *columns > 0).or_else(measure)
}
