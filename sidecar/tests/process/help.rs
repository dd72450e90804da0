//! Tests the `--help` output of every command at several terminal widths.

use std::{os::unix::process::CommandExt, process::Command};

use testkit::program::{capture_output, sidecar_path};

const COMMAND_HEADINGS: [&str; 2] = ["Commands:", "Drop-in replacements:"];

/// Returns the help of `command`, whose first word is the name under which the program is invoked.
fn help(command: &str, columns: usize) -> String {
    let mut words = command.split(' ');
    let mut process = Command::new(sidecar_path());
    process.arg0(words.next().unwrap()).args(words).arg("--help");
    let (code, out, err) = capture_output(process.env_clear().env("COLUMNS", columns.to_string()));
    assert_eq!(code, Some(0), "{command}: {err}");
    out
}

/// Returns the names that `help` lists under `heading`.
fn listed_commands<'a>(help: &'a str, heading: &str) -> Vec<&'a str> {
    let section =
        help.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.is_empty());
    section
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next().filter(|name| !name.is_empty()))
        .collect()
}

/// Returns all commands, including those of the programs that the sidecar replaces.
fn all_commands() -> Vec<String> {
    let mut pending = ["sidecar", "sidekick", "sidelb", "oauth2-proxy", "conf"].map(String::from).to_vec();
    let mut commands = Vec::new();
    while let Some(command) = pending.pop() {
        let help = help(&command, 100);
        let names = COMMAND_HEADINGS.iter().flat_map(|heading| listed_commands(&help, heading));
        pending.extend(names.filter(|name| *name != "help").map(|name| format!("{command} {name}")));
        commands.push(command);
    }
    commands
}

/// Returns the indented lines after the heading "Examples:".
fn example_lines(help: &str) -> Vec<&str> {
    help.lines().skip_while(|line| *line != "Examples:").filter(|line| line.starts_with("  ")).collect()
}

#[test]
fn examples_are_never_wrapped() {
    let mut commands_with_examples = 0;
    for command in all_commands() {
        let unwrapped = help(&command, 10_000);
        let expected = example_lines(&unwrapped);
        commands_with_examples += usize::from(!expected.is_empty());
        for columns in [20, 40, 60, 80] {
            assert_eq!(example_lines(&help(&command, columns)), expected, "{command} at {columns} columns");
        }
        assert!(expected.iter().all(|line| line.len() < 80), "{command}: {expected:#?}");
    }
    assert!(commands_with_examples >= 13, "only {commands_with_examples} commands have examples");
}

#[test]
fn examples_are_valid_shell() {
    for command in all_commands() {
        let script = example_lines(&help(&command, 40)).join("\n");
        let (code, _, err) = capture_output(Command::new("bash").args(["-n", "-c", &script]));
        assert_eq!(code, Some(0), "{command}: {err}");
    }
}

#[test]
fn notes_after_examples_are_wrapped() {
    let help = help("sidecar top", 60);
    let notes = help.rsplit("\n\n").next().unwrap();
    assert!(notes.starts_with("SENT/S") && notes.lines().all(|line| line.len() <= 60), "{notes}");
}

#[test]
fn drop_in_replacements_are_listed_separately() {
    let help = help("sidecar", 100);
    assert_eq!(listed_commands(&help, "Drop-in replacements:"), ["balance", "l4", "login", "kv"]);
    assert_eq!(
        listed_commands(&help, "Commands:"),
        ["run", "cache", "conf", "check", "top", "tap", "log", "completions", "version", "help"]
    );
    assert!(help.lines().any(|line| line.starts_with("  cache ") && line.contains("warm")), "{help}");
}

#[test]
fn version_includes_configuration_version() {
    let newest = crds::names::CONFIG_VERSION;
    let expected = format!("sidecar {} (configuration version {newest})\n", env!("CARGO_PKG_VERSION"));
    for argument in ["--version", "version"] {
        assert_eq!(capture_output(Command::new(sidecar_path()).arg(argument)).1, expected);
    }
}
