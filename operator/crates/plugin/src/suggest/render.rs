//! Writes suggestions as commented YAML, in which no name from a manifest can become anything but text.

use std::io::{self, Write};

use crds::{listener::ListenerKind, names::annotations::INJECT};
use serde_json::Value;

use super::plan::{Listener, Suggestion};
use crate::manifests::yaml;

const LIMITS: &str = "Only variables, command lines and ConfigMaps were read. Add the addresses in code and Secrets, and\n\
                      declare each port that the pods listen on. Then run `kubectl sidecar check -f` on all files.";

pub(super) fn write_suggestions(suggestions: &[Suggestion<'_>], mut out: impl Write) -> io::Result<()> {
    let out: &mut dyn Write = &mut out;
    LIMITS.lines().try_for_each(|line| comment(out, "", line))?;
    for suggestion in suggestions {
        if suggestion.listeners.is_empty() {
            writeln!(out)?;
            comment(
                out,
                "",
                &format!("{} gets no policy: found no call to capture.", suggestion.workload.title),
            )?;
        } else {
            writeln!(out, "---")?;
            write_template_changes(suggestion, out)?;
            write_policy(suggestion, out)?;
        }
        suggestion.notes.iter().try_for_each(|note| comment(out, "", note))?;
    }
    Ok(())
}

fn write_template_changes(
    Suggestion { workload, selector, .. }: &Suggestion<'_>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut additions = Vec::new();
    if workload.pod["metadata"]["annotations"][INJECT] != "true" {
        additions.push(format!("annotations: {{{INJECT}: \"true\"}}"));
    }
    for (key, value) in selector.iter().filter(|(key, value)| workload.labels.get(*key) != Some(value)) {
        additions.push(format!("labels: {{{key}: {}}}", scalar(value)));
    }
    let next_step = match additions.is_empty() {
        true => format!("restart {}, which already asks for a sidecar.", workload.title),
        false => format!("add to {} of {}:", workload.metadata_field, workload.title),
    };
    comment(out, "", &format!("Apply this policy, and then {next_step}"))?;
    additions.iter().try_for_each(|addition| comment(out, "", &format!("  {addition}")))
}

fn write_policy(suggestion: &Suggestion<'_>, out: &mut dyn Write) -> io::Result<()> {
    let namespace = namespace_field(suggestion.workload.declared_namespace.as_deref());
    let labels = suggestion.selector.iter().map(|(key, value)| format!("{}: {}", scalar(key), scalar(value)));
    writeln!(out, "apiVersion: sidecar.io/v1alpha1\nkind: SidecarPolicy")?;
    writeln!(out, "metadata: {{name: {}{namespace}}}\nspec:", scalar(&suggestion.name))?;
    writeln!(out, "  podSelector: {{matchLabels: {{{}}}}}", labels.collect::<Vec<_>>().join(", "))?;
    if let Some(reason) = &suggestion.redirect_reason {
        comment(out, "  ", &format!("{reason}."))?;
        comment(out, "  ", "Redirect needs NET_ADMIN in an init container, or the node agent.")?;
        writeln!(out, "  capture: Redirect")?;
    } else {
        writeln!(
            out,
            "  capture: HostsFile  # needs no privileges; the pod uses none of the captured ports"
        )?;
    }
    for (kind, purpose) in [
        (ListenerKind::Http, "remove a listener if its client uses TLS"),
        (ListenerKind::Tcp, "as with the Service, no idle timeout"),
    ] {
        let mut listeners = suggestion.listeners.iter().filter(|listener| listener.kind == kind).peekable();
        if listeners.peek().is_some() {
            writeln!(out, "  {}:  # {purpose}", kind.name())?;
        }
        listeners.try_for_each(|listener| write_listener(listener, out))?;
    }
    Ok(())
}

fn write_listener(listener: &Listener, out: &mut dyn Write) -> io::Result<()> {
    let sources: Vec<&str> = listener.sources.iter().map(String::as_str).collect();
    let start = format!("  - name: {}  ", scalar(&listener.name));
    comment(out, &start, &format!("from {}; {}", sources.join(", "), listener.reason))?;
    let namespace = namespace_field(listener.namespace.as_deref());
    writeln!(
        out,
        "    service: {{name: {}{namespace}, port: {}}}",
        scalar(&listener.service),
        listener.port
    )?;
    match listener.health_check.filter(|_| listener.kind == ListenerKind::Tcp) {
        // A pooled connection or a subscriber can be silent for hours.
        Some((health, gain)) => {
            writeln!(out, "    health: {{{health}: {{}}}}  # {gain}\n    timeouts: {{idle: 0s}}")
        }
        None if listener.is_s3 => writeln!(
            out,
            "    cache: {{}}  # serves repeated reads from 1Gi of the pod's disk; the server still authorizes each"
        ),
        None => comment(
            out,
            "    ",
            "balances each request instead of each connection, and retries it if that is safe",
        ),
    }
}

fn namespace_field(namespace: Option<&str>) -> String {
    namespace.map(|namespace| format!(", namespace: {}", scalar(namespace))).unwrap_or_default()
}

fn comment(out: &mut dyn Write, start: &str, text: &str) -> io::Result<()> {
    writeln!(out, "{start}# {}", escape(text))
}

/// Quotes `text` unless kubectl reads it as that string anyway, which it does not for `no` or `1.10`.
fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.chars().all(|character| character.is_ascii_alphanumeric() || "-_./".contains(character))
        && yaml::parse(text).is_ok_and(|value| value == text);
    if is_plain { text.to_owned() } else { escape(&Value::from(text).to_string()) }
}

/// Escapes all but printable ASCII, because YAML forbids some other characters, and ends a line at several.
fn escape(text: &str) -> String {
    let escape_character = |character: char| match character {
        ' '..='~' => character.to_string(),
        _ => format!("\\U{:08x}", u32::from(character)),
    };
    text.chars().map(escape_character).collect()
}
