//! Parses a pod's `sidecar.io/*` annotations. Unknown keys are errors, so that a typo is never silently
//! ignored.

use std::{collections::BTreeMap, str::FromStr};

use crds::{
    names::{API_GROUP, annotations},
    policy::{InjectionMode, LogLevel},
    units::{Quantity, ValueError},
};

use super::{InjectError, error::quote_truncated};

/// Annotations that users may set on a pod.
const USER_ANNOTATIONS: [&str; 11] = [
    annotations::INJECT,
    annotations::POLICY,
    annotations::MODE,
    annotations::LOG_LEVEL,
    annotations::CPU_REQUEST,
    annotations::CPU_LIMIT,
    annotations::MEMORY_REQUEST,
    annotations::MEMORY_LIMIT,
    annotations::APP_LISTEN_ADDRESS,
    annotations::REWRITE_PROBES,
    annotations::DISCARD_STORE,
];

/// Value of the `listens-on` annotation for containers that bind only the pod IP.
const LISTENS_ON_POD_IP: &str = "PodIP";

/// Annotations written by the webhook. A manifest copied from a running pod has them too.
pub(super) const WEBHOOK_ANNOTATIONS: [&str; 13] = [
    annotations::INJECTED_POLICY,
    annotations::INJECTED_GENERATION,
    annotations::SIDECAR_TEMPLATE_HASH,
    annotations::INJECTION_DECISION,
    annotations::SERVICE_ACCOUNT,
    annotations::POD_SPEC_SUMMARY,
    annotations::INTERCEPTED_PORTS,
    annotations::NOT_INTERCEPTED_HOSTS,
    annotations::SHARED_PORTS,
    annotations::REDIRECTED_SERVICES,
    annotations::MESH,
    annotations::ADDED_SYSCTL,
    annotations::ADDED_PULL_SECRETS,
];

/// Policy settings that a pod overrides with annotations.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PodOverrides {
    pub(super) mode: Option<InjectionMode>,
    pub(super) log_level: Option<LogLevel>,
    pub(super) cpu_request: Option<Quantity>,
    pub(super) cpu_limit: Option<Quantity>,
    pub(super) memory_request: Option<Quantity>,
    pub(super) memory_limit: Option<Quantity>,
}

impl PodOverrides {
    pub(super) fn parse(annotations: &BTreeMap<String, String>) -> Result<Self, InjectError> {
        // Allow unknown keys on an already injected pod. During an operator upgrade, a newer replica may have
        // added them.
        if !annotations.contains_key(annotations::INJECTED_POLICY) {
            sidecar_keys(annotations).try_for_each(check_known_key)?;
        }
        // Without this annotation, containers are assumed to listen on all addresses.
        validate_choice(annotations, annotations::APP_LISTEN_ADDRESS, &[LISTENS_ON_POD_IP])?;
        validate_choice(annotations, annotations::REWRITE_PROBES, &["true", "false"])?;
        Ok(Self {
            mode: parse_annotation(annotations, annotations::MODE)?,
            log_level: parse_annotation(annotations, annotations::LOG_LEVEL)?,
            cpu_request: parse_annotation(annotations, annotations::CPU_REQUEST)?,
            cpu_limit: parse_annotation(annotations, annotations::CPU_LIMIT)?,
            memory_request: parse_annotation(annotations, annotations::MEMORY_REQUEST)?,
            memory_limit: parse_annotation(annotations, annotations::MEMORY_LIMIT)?,
        })
    }
}

/// Returns the keys with the `sidecar.io/` prefix, in order.
fn sidecar_keys(annotations: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    annotations.keys().map(String::as_str).filter(|key| has_sidecar_prefix(key))
}

/// Returns `true` if the key has the `sidecar.io/` prefix.
pub(super) fn has_sidecar_prefix(key: &str) -> bool {
    key.strip_prefix(API_GROUP).is_some_and(|rest| rest.starts_with('/'))
}

fn check_known_key(key: &str) -> Result<(), InjectError> {
    if USER_ANNOTATIONS.contains(&key) || WEBHOOK_ANNOTATIONS.contains(&key) {
        return Ok(());
    }
    let remedy = if key == annotations::EXPORT_TO {
        "it belongs on a Namespace".to_owned()
    } else {
        let distance = |candidate: &&str| strsim::osa_distance(candidate, key);
        let max_distance = 1 + (key.len() - API_GROUP.len()) / 4;
        match USER_ANNOTATIONS
            .into_iter()
            .min_by_key(distance)
            .filter(|nearest| distance(nearest) <= max_distance)
        {
            Some(nearest) => format!("use {nearest}, or remove it"),
            None => format!("remove it, or use one of {}", USER_ANNOTATIONS.join(", ")),
        }
    };
    Err(InjectError::UnknownAnnotation { annotation: key.to_owned(), remedy })
}

/// Fails if the annotation is set to anything but one of `choices`.
fn validate_choice(
    annotations: &BTreeMap<String, String>,
    annotation: &'static str,
    choices: &[&str],
) -> Result<(), InjectError> {
    match annotations.get(annotation) {
        Some(text) if !choices.contains(&text.as_str()) => {
            let problem = format!(
                "unknown value {}: use {}, or remove it",
                quote_truncated(text),
                choices.join(" or ")
            );
            Err(InjectError::InvalidAnnotation { annotation, problem })
        }
        _ => Ok(()),
    }
}

fn parse_annotation<T: FromStr<Err = ValueError>>(
    annotations: &BTreeMap<String, String>,
    annotation: &'static str,
) -> Result<Option<T>, InjectError> {
    let Some(text) = annotations.get(annotation) else { return Ok(None) };
    if text.len() > 64 {
        let problem =
            format!("value {} is too long; see the policy reference for valid values", quote_truncated(text));
        return Err(InjectError::InvalidAnnotation { annotation, problem });
    }
    text.parse().map(Some).map_err(|error: ValueError| InjectError::InvalidAnnotation {
        annotation,
        problem: error.to_string(),
    })
}
