//! Warnings about the mesh's access rules.

use crds::config::{HttpMethod, MeshAccess, MeshRequestMatch, MeshRulePort, PathMatchType};

use crate::field_scope::FieldScope;

pub(super) fn check_access(access: &MeshAccess, scope: &mut FieldScope<'_>) {
    for (index, rule) in access.allow.iter().enumerate() {
        let mut scope = scope.list_item("allow", index);
        let is_open = |port: &&MeshRulePort| {
            let MeshRulePort::Number(port) = port else { return false };
            let mut accounts = rule.to.iter().map(|entry| entry.split_once('/').unwrap_or(("", entry)));
            accounts.all(|(namespace, name)| access.open_ports(namespace, name).contains(port))
        };
        if let Some(port) = rule.ports.iter().find(is_open) {
            let message = format!("port {port} is also in open, so it accepts every caller");
            scope.field("ports").report(message, "remove it from one of the lists");
        }
        let admits_nobody = rule.from.is_empty() && rule.networks.is_empty();
        let fields = [("requests", admits_nobody && !rule.requests.is_empty())];
        scope.report_unused(&fields, "without callers", "add from or networks");
        for (index, request) in rule.requests.iter().enumerate() {
            check_request(request, &mut scope.list_item("requests", index));
        }
    }
}

fn check_request(request: &MeshRequestMatch, scope: &mut FieldScope<'_>) {
    if request.method == Some(HttpMethod::Connect) {
        let remedy = "admit the caller in a rule without requests";
        scope.field("method").report("a rule with requests never admits CONNECT", remedy);
    } else if request.grpc_method.is_some() && request.method.is_some_and(|method| method != HttpMethod::Post)
    {
        scope
            .field("method")
            .report("matches no gRPC call, because those use POST", "remove method or grpcMethod");
    }
    let Some(path) = request.path.as_ref().filter(|path| path.kind != PathMatchType::RegularExpression)
    else {
        return;
    };
    if !path.value.starts_with('/')
        || ["?", "#", "//", "/./", "/../"].iter().any(|part| path.value.contains(part))
    {
        scope
            .field("path.value")
            .report("matches no request", "use a leading slash, and no //, /../ or query");
    } else if path.value.contains('*') {
        scope
            .field("path.value")
            .report("* is not a wildcard here", "use a prefix, or type: RegularExpression");
    }
}
