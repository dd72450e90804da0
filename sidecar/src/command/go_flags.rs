//! Translates the syntax of Go's `flag` package for clap: `-address :80` becomes `--address :80`, and
//! `--json=false` is dropped.

use std::ffi::{OsStr, OsString};

use clap::{Arg, ArgAction, Command};

/// Converts Go-style flags to clap's syntax. `arguments` excludes the command name. Unknown arguments are
/// left for clap to reject. A flag that is absent is taken from its environment variable, unless that is
/// empty.
pub(super) fn to_clap_syntax(
    arguments: impl IntoIterator<Item = OsString>,
    command: &Command,
    get_env: impl Fn(&OsStr) -> Option<OsString>,
) -> Vec<OsString> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let is_present = |arg: &Arg| {
        let mut flags =
            arguments.iter().filter_map(|argument| ParsedFlag::parse(argument.to_str()?, command));
        flags.any(|flag| flag.arg.get_id() == arg.get_id())
    };
    let mut env_flags = Vec::new();
    for arg in command.get_arguments().filter(|arg| !is_present(arg)) {
        let value = arg.get_env().and_then(&get_env).filter(|value| !value.is_empty());
        if let (Some(name), Some(value)) = (arg.get_long(), value) {
            let mut flag = OsString::from(format!("--{name}="));
            flag.push(value);
            env_flags.push(flag);
        }
    }
    let mut arguments = env_flags.into_iter().chain(arguments);
    let mut rewritten = Vec::new();
    while let Some(argument) = arguments.next() {
        if argument == "--" {
            rewritten.push(argument);
            break;
        }
        let Some(flag) = argument.to_str().and_then(|text| ParsedFlag::parse(text, command)) else {
            rewritten.push(argument);
            continue;
        };
        let name = flag.canonical_name();
        match (flag.is_boolean(), flag.value) {
            (true, None | Some("1" | "t" | "T" | "true" | "True" | "TRUE")) => rewritten.push(name.into()),
            (true, Some("0" | "f" | "F" | "false" | "False" | "FALSE")) => {}
            (_, Some(value)) => rewritten.push(format!("{name}={value}").into()),
            (false, None) => {
                rewritten.push(name.into());
                // The next argument is the value, even if it looks like a flag.
                rewritten.extend(arguments.next());
            }
        }
    }
    rewritten.extend(arguments);
    rewritten
}

/// A recognized flag, written in its long or short form.
struct ParsedFlag<'a> {
    arg: &'a Arg,
    spelling: &'a str,
    value: Option<&'a str>,
}

impl<'a> ParsedFlag<'a> {
    fn parse(text: &'a str, command: &'a Command) -> Option<Self> {
        let (spelling, value) = match text.split_once('=') {
            Some((spelling, value)) => (spelling, Some(value)),
            None => (text, None),
        };
        let name = spelling
            .strip_prefix("--")
            .or_else(|| spelling.strip_prefix('-'))
            .filter(|name| !name.is_empty())?;
        let mut letters = name.chars();
        let letter = letters.next().filter(|_| letters.as_str().is_empty() && !spelling.starts_with("--"));
        let arg = command.get_arguments().find(|arg| match letter {
            Some(letter) => arg.get_short() == Some(letter),
            None => arg.get_long() == Some(name),
        })?;
        Some(Self { arg, spelling, value })
    }

    fn is_boolean(&self) -> bool {
        !matches!(self.arg.get_action(), ArgAction::Set | ArgAction::Append)
    }

    fn canonical_name(&self) -> String {
        self.arg.get_long().map_or_else(|| self.spelling.to_owned(), |long| format!("--{long}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(line: &str) -> String {
        let command = Command::new("test")
            .arg(Arg::new("address").long("address").short('a'))
            .arg(Arg::new("json").long("json").action(ArgAction::SetTrue))
            .arg(Arg::new("quiet").long("quiet").short('q').action(ArgAction::SetTrue));
        let arguments = to_clap_syntax(line.split(' ').map(OsString::from), &command, |_| None);
        arguments.iter().map(|argument| argument.to_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn env_vars_supply_missing_flags() {
        let command = Command::new("test")
            .arg(Arg::new("address").long("address").short('a').env("ADDRESS"))
            .arg(Arg::new("json").long("json").env("JSON").action(ArgAction::SetTrue));
        for (line, json, rewritten) in [
            ("x", "1", "--address=:80 --json x"),
            ("x", "TRUE", "--address=:80 --json x"),
            ("x", "", "--address=:80 x"),
            ("x", "false", "--address=:80 x"),
            ("-a :81 --json=false x", "true", "--address :81 x"),
        ] {
            let get_env = |name: &OsStr| Some(if name == "JSON" { json } else { ":80" }.into());
            let arguments = to_clap_syntax(line.split(' ').map(OsString::from), &command, get_env);
            let actual: Vec<_> = arguments.iter().map(|argument| argument.to_str().unwrap()).collect();
            assert_eq!(actual.join(" "), rewritten, "{line} with {json:?}");
        }
    }

    #[test]
    fn translates_go_flag_syntax() {
        for (go, clap) in [
            ("-address :80 x", "--address :80 x"),
            ("--address=:80 x", "--address=:80 x"),
            ("-address=:80", "--address=:80"),
            ("-a :80", "--address :80"),
            ("-a=:80", "--address=:80"),
            ("-json", "--json"),
            ("--json=true -q=1", "--json --quiet"),
            ("--json=false -q=0 x", "x"),
            ("-address -json", "--address -json"),
            ("x -- -json", "x -- -json"),
            ("-unknown --json=maybe -", "-unknown --json=maybe -"),
        ] {
            assert_eq!(rewritten(go), clap, "{go}");
        }
    }
}
