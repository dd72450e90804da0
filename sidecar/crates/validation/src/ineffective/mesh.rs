//! Warnings about the mesh's access rules.

use crds::{
    config::{HttpMethod, MeshAccess, MeshRequestMatch, MeshRulePort, PathMatchType},
    settings::MeshAllowRule,
};
use itertools::Itertools;

use crate::field_scope::FieldScope;

pub(super) fn check_access(access: &MeshAccess, scope: &mut FieldScope<'_>) {
    check_overlaps(&access.allow, scope);
    for (index, rule) in access.allow.iter().enumerate() {
        let mut scope = scope.list_item("allow", index);
        check_networks(rule, &mut scope);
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

/// Reports each rule that another one makes redundant. Of two equivalent rules, that is the second.
fn check_overlaps(rules: &[MeshAllowRule], scope: &mut FieldScope<'_>) {
    let callers: Vec<Vec<String>> =
        rules.iter().map(|rule| rule.from.iter().map(ToString::to_string).collect()).collect();
    let covers = |outer: usize, inner: usize| {
        let wide = &rules[outer];
        let narrow = &rules[inner];
        (!wide.from.is_empty() || !wide.networks.is_empty())
            && covers_accounts(&wide.to, &narrow.to)
            && covers_accounts(&callers[outer], &callers[inner])
            && narrow.networks.iter().all(|network| wide.networks.iter().any(|other| other.covers(network)))
            && covers_restriction(&wide.ports, &narrow.ports)
            && covers_restriction(&wide.requests, &narrow.requests)
    };
    for (index, rule) in rules.iter().enumerate() {
        let is_wider = |&other: &usize| covers(other, index) && (other < index || !covers(index, other));
        let Some(other) = (0..rules.len()).find(is_wider) else { continue };
        let effect = match rule.from.is_empty() && rule.networks.is_empty() {
            true => "still admits its callers to these pods",
            false => "already admits all of these calls",
        };
        scope.list_item("allow", index).report(
            format!("has no effect, because rules add up and allow[{other}] {effect}"),
            format!("narrow allow[{other}], or remove this rule"),
        );
    }
}

/// Compares patterns of the form `[NAMESPACE/]NAME`. One without a namespace applies to all of them.
fn covers_accounts(wide: &[String], narrow: &[String]) -> bool {
    fn split(pattern: &str) -> [&str; 2] {
        pattern.split_once('/').map_or(["*", pattern], |(namespace, name)| [namespace, name])
    }
    let covers = |wide: &str, narrow: &str| {
        split(wide).into_iter().zip(split(narrow)).all(|(wide, narrow)| wide == "*" || wide == narrow)
    };
    narrow.iter().all(|narrow| wide.iter().any(|wide| covers(wide, narrow)))
}

/// Compares lists that allow everything when they are empty.
fn covers_restriction<T: PartialEq>(wide: &[T], narrow: &[T]) -> bool {
    wide.is_empty() || (!narrow.is_empty() && narrow.iter().all(|item| wide.contains(item)))
}

fn check_networks(rule: &MeshAllowRule, scope: &mut FieldScope<'_>) {
    if !rule.from.is_empty() && !rule.networks.is_empty() {
        let from = rule.from.iter().join(", ");
        let message = format!(
            "from and networks add up: the rule admits {from} from any address, and also every caller in {}, \
             including any pod there, with or without a sidecar, in plaintext",
            rule.networks.iter().join(", ")
        );
        scope.report(
            message,
            format!("remove networks to admit only {from}, or write two rules to admit both"),
        );
    } else if let Some(network) = rule.networks.iter().find(|network| network.prefix_len() == 0)
        // This is the only way to make some requests public.
        && rule.requests.is_empty()
    {
        scope.field("networks").report(
            format!("{network} admits every caller, including any pod, in plaintext"),
            "narrow it, write from: [\"*/*\"] for all meshed callers, or list the public ports in open",
        );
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
