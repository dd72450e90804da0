//! Converts the `retry` field of an HTTPRoute rule to the sidecar's [`RetryPolicy`]. Attempt counts above the
//! sidecar's limit are capped, and unsupported status codes are dropped.

use std::collections::BTreeSet;

use crds::config::{MAX_RETRY_ATTEMPTS, RETRY_CODE_RANGE, RetryPolicy, RouteMatch};
use serde::Deserialize;
use serde_json::Value;

/// Returns the retry policy of a rule, and a warning for each value that was changed or ignored. Such a value
/// does not invalidate the rule, because its requests can still be served.
pub(super) fn parse(retry: &Value, matches: &[RouteMatch]) -> (Option<RetryPolicy>, Vec<String>) {
    let mut policy = RetryPolicy { methods: matched_methods(matches), ..RetryPolicy::default() };
    let mut warnings = Vec::new();
    for (field, value) in retry.as_object().into_iter().flatten() {
        let is_valid = match field.as_str() {
            "attempts" => {
                policy.attempts = value.as_u64().map(|attempts| cap_attempts(attempts, &mut warnings));
                policy.attempts.is_some()
            }
            "codes" => {
                policy.codes = value.as_array().map(|codes| supported_codes(codes, &mut warnings));
                policy.codes.is_some()
            }
            "backoff" => {
                policy.backoff = Deserialize::deserialize(value).ok();
                policy.backoff.is_some()
            }
            _ => false,
        };
        if !is_valid {
            warnings.push(format!("retry.{field}: {value} is not supported and is ignored"));
        }
    }
    ((policy != RetryPolicy::default()).then_some(policy), warnings)
}

/// Returns the HTTP methods that the rule matches, or `None` if any match omits the method. HTTPRoute has no
/// list of retryable methods, so matching a method such as POST is treated as consent to retry it.
fn matched_methods(matches: &[RouteMatch]) -> Option<Vec<String>> {
    let methods = matches
        .iter()
        .map(|route_match| Some(route_match.method?.name()))
        .collect::<Option<BTreeSet<_>>>()?;
    (!methods.is_empty()).then(|| methods.into_iter().map(str::to_owned).collect())
}

fn cap_attempts(attempts: u64, warnings: &mut Vec<String>) -> u32 {
    u32::try_from(attempts).ok().filter(|attempts| *attempts <= MAX_RETRY_ATTEMPTS).unwrap_or_else(|| {
        warnings.push(format!("retry.attempts: {attempts} is lowered to the max of {MAX_RETRY_ATTEMPTS}"));
        MAX_RETRY_ATTEMPTS
    })
}

fn supported_codes(codes: &[Value], warnings: &mut Vec<String>) -> Vec<u16> {
    let mut supported = BTreeSet::new();
    for value in codes {
        match u16::deserialize(value) {
            Ok(code) if RETRY_CODE_RANGE.contains(&code) => {
                supported.insert(code);
            }
            _ => warnings.push(format!("retry.codes: {value} is not from 400 to 599 and is ignored")),
        }
    }
    supported.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn convert(retry: &Value, matches: &str) -> (Value, Vec<String>) {
        let matches: Vec<RouteMatch> = serde_yaml::from_str(matches).unwrap();
        let (policy, warnings) = parse(retry, &matches);
        (serde_json::to_value(policy).unwrap(), warnings)
    }

    #[test]
    fn keeps_supported_values() {
        for retry in [
            json!({"attempts": 10, "codes": [400, 599], "backoff": "100ms"}),
            json!({"attempts": 0, "codes": []}),
        ] {
            assert_eq!(convert(&retry, "[]"), (retry, vec![]));
        }
    }

    #[test]
    fn retry_methods_require_method_in_every_match() {
        for (matches, expected) in [
            ("[{method: PUT}, {method: POST}, {method: PUT, path: {value: /a}}]", json!(["POST", "PUT"])),
            ("[{method: PUT}, {path: {value: /a}}]", Value::Null),
            ("[]", Value::Null),
        ] {
            assert_eq!(convert(&json!({"attempts": 1}), matches).0["methods"], expected, "{matches}");
        }
    }

    #[test]
    fn warns_about_unsupported_values() {
        for (retry, expected, warning) in [
            (
                json!({"attempts": 11}),
                json!({"attempts": 10}),
                "retry.attempts: 11 is lowered to the max of 10",
            ),
            (json!({"attempts": -1}), Value::Null, "retry.attempts: -1 is not supported"),
            (json!({"codes": [500, 302, 500]}), json!({"codes": [500]}), "retry.codes: 302 is not from 400"),
            (json!({"backoff": "soon"}), Value::Null, "retry.backoff: \"soon\" is not supported"),
            (json!({"attempts": 1, "budget": 5}), json!({"attempts": 1}), "retry.budget: 5 is not supported"),
        ] {
            let (policy, warnings) = convert(&retry, "[]");
            assert_eq!(policy, expected, "{retry}");
            assert!(matches!(&warnings[..], [only] if only.starts_with(warning)), "{retry}: {warnings:?}");
        }
    }
}
