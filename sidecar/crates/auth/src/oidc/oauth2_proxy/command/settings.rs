//! Converts oauth2-proxy settings from the command line, the environment and the settings file to flags.
//! Performs no I/O.
//!
//! An unknown setting is an error if ignoring it could drop an access restriction.

use std::{collections::BTreeSet, ffi::OsString};

use clap::{Arg, ArgAction, Command};
use toml::de::{DeTable, DeValue};

use super::{
    arguments::WARNING_FLAG,
    normalize::normalize,
    unsupported::{Handling, UnsupportedFlag},
};
use crate::oidc::oauth2_proxy::list::split_list;

const ENV_PREFIX: &str = "OAUTH2_PROXY_";

/// An unknown variable with one of these words in its name may be a misspelt access restriction, or a
/// setting of the store that makes sessions revocable.
const ACCESS_WORDS: [&str; 14] = [
    "ALLOW",
    "DOMAIN",
    "EMAIL",
    "GROUP",
    "ORG",
    "PROJECT",
    "REDIS",
    "REPO",
    "ROLE",
    "SESSION",
    "TEAM",
    "TENANT",
    "USER",
    "WORKSPACE",
];

/// Boolean flags that oauth2-proxy declares as strings, so that their value may be the next argument.
const STRING_SWITCHES: [&str; 2] =
    ["google-use-application-default-credentials", "google-use-organization-id"];

/// A setting that oauth2-proxy knows.
#[derive(Clone, Copy)]
enum Setting<'a> {
    Supported(&'a Arg),
    Unsupported(UnsupportedFlag),
}

/// The flags from all sources. A source cannot set a flag that an earlier one has set.
#[derive(Default)]
struct MergedFlags {
    /// Each flag's name, and its values. An empty value leaves the flag at its default.
    values: Vec<(String, Vec<OsString>)>,
    /// The number of entries in `values` that came from earlier sources.
    inherited: usize,
    warnings: BTreeSet<String>,
}

/// Merges the command line, the environment and the settings file into one list of flags, in that order of
/// precedence. `arguments` follow the command name, and `file` is the content of the `--config` file. Each
/// item of a list becomes a separate flag.
pub(super) fn merge_into_flags(
    arguments: Vec<OsString>,
    command: &Command,
    variables: impl Iterator<Item = (OsString, OsString)>,
    file: Option<&str>,
) -> Result<Vec<OsString>, String> {
    let mut flags = MergedFlags::default();
    let unrecognized = flags.add_arguments(arguments, command)?;
    flags.add_variables(variables, command)?;
    flags.add_file(file.unwrap_or_default(), command)?;
    let MergedFlags { mut values, mut warnings, .. } = flags;
    for (name, items) in &mut values {
        for item in items {
            if let Some(normalized) = item.to_str().and_then(|text| normalize(name, text)) {
                *item = normalized.value.into();
                warnings.extend(normalized.warning);
            }
        }
    }
    values.push((WARNING_FLAG.to_owned(), warnings.into_iter().map(OsString::from).collect()));
    let flags = values.iter().flat_map(|(name, values)| {
        values.iter().filter(|value| !value.is_empty()).map(move |value| format_flag(name, value))
    });
    Ok(flags.chain(unrecognized).collect())
}

impl MergedFlags {
    /// Adds the command line. Returns the arguments that are left for clap to handle or reject.
    fn add_arguments(
        &mut self,
        arguments: Vec<OsString>,
        command: &Command,
    ) -> Result<Vec<OsString>, String> {
        let mut arguments = arguments.into_iter().peekable();
        let mut unrecognized = Vec::new();
        while let Some(argument) = arguments.next() {
            // Like Go programs, accept a single dash.
            let text = argument
                .to_str()
                .filter(|text| text.starts_with('-'))
                .unwrap_or_default()
                .trim_start_matches('-');
            let (name, value) =
                text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value.into())));
            let Some(setting) = Setting::for_flag(name, command) else {
                unrecognized.push(argument);
                continue;
            };
            let is_flag = |next: &OsString| {
                next.to_str().is_some_and(|next| next.starts_with("--") && !next.starts_with("---"))
            };
            let value = value.or_else(|| {
                if setting.is_switch() {
                    let is_value = |next: &OsString| !next.as_encoded_bytes().starts_with(b"-");
                    let value = arguments.next_if(|next| STRING_SWITCHES.contains(&name) && is_value(next));
                    value.or_else(|| Some("true".into()))
                } else {
                    arguments.next_if(|next| !is_flag(next))
                }
            });
            self.add_text(setting, value.ok_or_else(|| format!("--{name}: a value is required"))?)?;
        }
        Ok(unrecognized)
    }

    fn add_variables(
        &mut self,
        variables: impl Iterator<Item = (OsString, OsString)>,
        command: &Command,
    ) -> Result<(), String> {
        self.inherited = self.values.len();
        for (variable, value) in variables.filter(|(_, value)| !value.is_empty()) {
            let Some(key) = variable.to_str().and_then(|name| name.strip_prefix(ENV_PREFIX)) else {
                continue;
            };
            match Setting::for_key(key, command) {
                Some(setting) => self.add_text(setting, value)?,
                None if is_service_variable(key) => {}
                None if ACCESS_WORDS.iter().any(|word| key.contains(word)) => {
                    return Err(format!(
                        "{ENV_PREFIX}{key}: oauth2-proxy has no such setting; correct the name, or remove it"
                    ));
                }
                None => drop(
                    self.warnings
                        .insert(format!("ignoring {ENV_PREFIX}{key}: oauth2-proxy has no such setting")),
                ),
            }
        }
        Ok(())
    }

    fn add_file(&mut self, text: &str, command: &Command) -> Result<(), String> {
        self.inherited = self.values.len();
        let file =
            DeTable::parse(text).map_err(|error| format!("--config: invalid TOML: {}", error.message()))?;
        for (key, value) in file.get_ref() {
            let key = key.get_ref();
            let setting = Setting::for_key(&key.to_uppercase(), command);
            let setting = setting.ok_or_else(|| {
                format!("--config: oauth2-proxy has no setting {key}; correct the name, or remove it")
            })?;
            let to_text = |value| {
                let invalid = || format!("--config: {key} must be a string, integer, boolean or list");
                format_scalar(value).map(OsString::from).ok_or_else(invalid)
            };
            match value.get_ref() {
                DeValue::Array(items)
                    if items.len() > 1 && matches!(setting, Setting::Supported(arg) if !is_list(arg)) =>
                {
                    return Err(format!("--config: {key} supports only one value; remove the others"));
                }
                DeValue::Array(items) => {
                    self.add(
                        setting,
                        items.iter().map(|item| to_text(item.get_ref())).collect::<Result<_, _>>()?,
                    )?;
                }
                value => self.add_text(setting, to_text(value)?)?,
            }
        }
        Ok(())
    }

    /// Adds a value, which is split at commas if the flag takes a list.
    fn add_text(&mut self, setting: Setting<'_>, value: OsString) -> Result<(), String> {
        let items = match (setting, value.to_str()) {
            (Setting::Supported(arg), Some(list)) if is_list(arg) => match split_list(list) {
                Ok(items) => items.into_iter().map(OsString::from).collect(),
                Err(error) => return Err(format!("--{}: {error}", setting.name())),
            },
            _ => vec![value],
        };
        self.add(setting, items)
    }

    fn add(&mut self, setting: Setting<'_>, items: Vec<OsString>) -> Result<(), String> {
        let name = setting.name();
        let position = self.values.iter().position(|(other, _)| other == name);
        match (setting, position) {
            (_, Some(index)) if index < self.inherited => {}
            (Setting::Supported(arg), Some(index)) if is_list(arg) => self.values[index].1.extend(items),
            // The last value wins, which lets the Helm chart's `extraArgs` override its own flags.
            (Setting::Supported(_), Some(index)) => self.values[index].1 = items,
            (Setting::Supported(_), None) => self.values.push((name.to_owned(), items)),
            (Setting::Unsupported(flag), _) => {
                self.values.push((name.to_owned(), Vec::new()));
                match flag.handling {
                    _ if items.iter().all(|item| flag.is_no_op(item)) => {}
                    Handling::Ignored => {
                        self.warnings.insert(format!("ignoring --{name}: {}", flag.explanation));
                    }
                    Handling::Rejected => {
                        return Err(format!("--{name} is not supported; {}", flag.explanation));
                    }
                }
            }
        }
        Ok(())
    }
}

impl<'a> Setting<'a> {
    fn for_flag(name: &str, command: &'a Command) -> Option<Self> {
        let supported = command.get_arguments().find(|arg| arg.get_long() == Some(name));
        supported
            .map(Self::Supported)
            .or_else(|| UnsupportedFlag::all().find(|flag| flag.name == name).map(Self::Unsupported))
    }

    /// Looks up the uppercase name that a setting has in the environment and in the file.
    fn for_key(key: &str, command: &'a Command) -> Option<Self> {
        // oauth2-proxy still accepts the singular form of this one list.
        let variable = format!("{ENV_PREFIX}{}", if key == "GOOGLE_GROUP" { "GOOGLE_GROUPS" } else { key });
        let supported =
            command.get_arguments().find(|arg| arg.get_env().is_some_and(|env| env == variable.as_str()));
        supported
            .map(Self::Supported)
            .or_else(|| UnsupportedFlag::all().find(|flag| flag.key() == key).map(Self::Unsupported))
    }

    fn name(self) -> &'a str {
        match self {
            Self::Supported(arg) => arg.get_long().unwrap_or_default(),
            Self::Unsupported(flag) => flag.name,
        }
    }

    /// Returns `true` for a boolean flag, which needs no value.
    fn is_switch(self) -> bool {
        match self {
            Self::Supported(arg) => arg.is_require_equals_set(),
            Self::Unsupported(flag) => flag.is_switch(),
        }
    }
}

/// Returns `true` for the variables that Kubernetes sets for a Service named `oauth2-proxy` or
/// `oauth2-proxy-*`, such as `SERVICE_HOST` and `REDIS_PORT_6379_TCP`.
fn is_service_variable(key: &str) -> bool {
    key.ends_with("SERVICE_HOST") || key.split('_').any(|word| word == "PORT")
}

/// Formats a TOML value as the value of a flag.
fn format_scalar(value: &DeValue<'_>) -> Option<String> {
    Some(match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => number.to_string(),
        DeValue::Boolean(switch) => switch.to_string(),
        DeValue::Array(_) | DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Table(_) => return None,
    })
}

fn is_list(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Append)
}

fn format_flag(name: &str, value: &OsString) -> OsString {
    let mut flag = OsString::from(format!("--{name}="));
    flag.push(value);
    flag
}
