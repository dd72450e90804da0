//! Formats the access log lines that `kubectl sidecar tap` receives.

use crds::mesh::MeshListenerName;
use serde_json::{Map, Value, json};

use super::TapFormat;
use crate::command::traffic::format_latency;

/// Returns `None` if `line` is a notice or an error instead of a request.
pub(super) fn format_request(pod: &str, line: &str, format: TapFormat) -> Option<String> {
    let fields: Map<String, Value> = serde_json::from_str(line).ok()?;
    let text = |name: &str| fields.get(name)?.as_str();
    let listener = text("listener")?;
    if let TapFormat::Json = format {
        return Some(format!("{{\"pod\":{},{}", json!(pod), line.strip_prefix('{')?));
    }
    let account = text("clientId").and_then(|id| Some(id.split_once("/ns/")?.1.replacen("/sa/", "/", 1)));
    let peer = match (MeshListenerName::parse(listener), account) {
        (Some(MeshListenerName::Inbound(port)), account) => {
            format!("from {} :{port}", account.as_deref().or(text("client")).unwrap_or("-"))
        }
        (_, Some(account)) => format!("from {account} to {listener}"),
        (Some(MeshListenerName::Outbound(target)), None) => format!("to {target}"),
        (None, None) => format!("to {listener}"),
    };
    let number = |name: &str| fields.get(name)?.as_f64();
    let mut line = format!(
        "{} {pod} {peer} {} {} {} {}",
        text("time").and_then(|time| time.split(['T', 'Z']).nth(1)).unwrap_or("-"),
        text("method").unwrap_or("-"),
        text("path").unwrap_or("-"),
        number("status").map_or_else(|| "-".to_owned(), |status| status.to_string()),
        format_latency(number("durationSeconds").unwrap_or_default()),
    );
    for (label, name) in [("grpc", "grpcStatus"), ("cause", "cause"), ("backend", "backend")] {
        line.extend(text(name).map(|value| format!(" {label}={value}")));
    }
    line.extend(number("tries").filter(|tries| *tries > 1.0).map(|tries| format!(" tries={tries}")));
    Some(line.replace(char::is_control, "?"))
}
