//! Converts the `sessionPersistence` field of a rule to the sidecar's [`SessionPersistence`].

use crds::config::SessionPersistence;
use hyper::header::HeaderName;
use serde::Deserialize;
use serde_json::Value;

const SUPPORTED_FIELDS: [&str; 4] = ["type", "sessionName", "absoluteTimeout", "cookieConfig"];

/// Returns the session persistence of a rule, and adds a warning for each value that is ignored. Such a value
/// does not invalidate the rule, because its requests can still be served.
pub(super) fn parse(value: &Value, warnings: &mut Vec<String>) -> Option<SessionPersistence> {
    let fields = value.as_object().into_iter().flat_map(|object| object.keys());
    let unsupported = fields.filter(|field| !SUPPORTED_FIELDS.contains(&field.as_str()));
    warnings.extend(
        unsupported.map(|field| format!("sessionPersistence.{field} is not supported and is ignored")),
    );
    convert(value)
        .map_err(|reason| warnings.push(format!("sessionPersistence is ignored, because {reason}")))
        .ok()
}

fn convert(value: &Value) -> Result<SessionPersistence, String> {
    let session =
        SessionPersistence::deserialize(value).map_err(|error| format!("it is invalid: {error}"))?;
    if let Some(name) =
        session.session_name.as_ref().filter(|name| HeaderName::try_from(name.as_str()).is_err())
    {
        return Err(format!("{name:?} is not a valid cookie or header name"));
    }
    match session.describe_invalid() {
        Some((message, _)) => Err(message.to_owned()),
        None => Ok(session),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn warns_about_unsupported_values() {
        for (value, is_used, warning) in [
            (json!({"idleTimeout": "1m"}), true, "idleTimeout is not supported"),
            (json!({"sessionName": "a; Domain=b"}), false, "is not a valid cookie or header name"),
            (json!({"type": "Header", "sessionName": "Content-Length"}), false, "controls framing"),
            (json!({"type": "Url"}), false, "it is invalid"),
        ] {
            let mut warnings = Vec::new();
            assert_eq!(parse(&value, &mut warnings).is_some(), is_used, "{value}");
            assert!(matches!(&warnings[..], [only] if only.contains(warning)), "{value}: {warnings:?}");
        }
    }
}
