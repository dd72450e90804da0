//! Formats command-line usage errors as a single line.

use std::io::Write;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use crds::units::redact_url;

/// Prints the requested help or a one-line error, and returns the exit code. `command` is the invocation,
/// such as `sidecar run`.
pub(super) fn print_help_or_error(error: &clap::Error, program: &str, command: &str) -> u8 {
    let is_help = matches!(
        error.kind(),
        ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    // If the output is closed, there is nowhere left to report the error.
    if is_help {
        let _ = error.print();
    } else {
        let line = to_single_line(&redacted_message(error));
        let _ = writeln!(
            terminal_output::stderr(),
            "{program}: {line}{}; see {command} --help",
            config_flag_hint(error, command)
        );
    }
    u8::try_from(error.exit_code()).unwrap_or(1)
}

/// Suggests `--config` if a file was passed as a positional argument.
fn config_flag_hint(error: &clap::Error, command: &str) -> String {
    match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(file))
            if error.kind() == ErrorKind::UnknownArgument
                && !file.starts_with('-')
                && !file.contains("://")
                && (command.ends_with(" run") || command.ends_with(" check")) =>
        {
            format!(" (did you mean {command} --config {file}?)")
        }
        _ => String::new(),
    }
}

/// Returns clap's error message, with any secrets in a URL redacted.
fn redacted_message(error: &clap::Error) -> String {
    let text = error.to_string();
    error.context().fold(text, |text, (_, value)| match value {
        ContextValue::String(value) if value.contains("://") => text.replace(value, &redact_url(value)),
        _ => text,
    })
}

/// Condenses clap's error message to one line with the cause and tips, omitting the usage.
pub(super) fn to_single_line(text: &str) -> String {
    let text = text.strip_prefix("error: ").unwrap_or(text);
    let cause =
        text.lines().take_while(|line| !line.trim().is_empty()).map(str::trim).collect::<Vec<_>>().join(" ");
    let tips = text.lines().filter_map(|line| line.trim().strip_prefix("tip: "));
    tips.fold(cause, |line, tip| format!("{line} ({tip})"))
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command, value_parser};
    use crds::units::HttpUrl;

    use super::*;

    #[test]
    fn redacts_secrets_in_invalid_url() {
        let command = Command::new("a").arg(Arg::new("url").long("url").value_parser(value_parser!(HttpUrl)));
        let error = command.try_get_matches_from(["a", "--url", "https://me:hush@b/?key=hush"]).unwrap_err();
        let line = to_single_line(&redacted_message(&error));
        assert!(line.starts_with("invalid value 'https://REDACTED@b/?REDACTED' for '--url"), "{line}");
        assert!(!line.contains("hush"), "{line}");
    }

    #[test]
    fn single_line_keeps_cause_and_tip() {
        let text = "error: unexpected argument '--adress' found\n\n  tip: a similar argument exists: '--address'\n\nUsage: a\n";
        assert_eq!(
            to_single_line(text),
            "unexpected argument '--adress' found (a similar argument exists: '--address')"
        );
        let text = "error: the following required arguments were not provided:\n  <SITE>...\n\nUsage: x\n";
        assert_eq!(to_single_line(text), "the following required arguments were not provided: <SITE>...");
    }
}
