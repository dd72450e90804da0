//! The mesh's access rules, which policies and configurations share.

use std::net::IpAddr;

use itertools::Itertools;
use schemars::Schema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{HttpMethod, PathMatch, authentication::limit_path_length, is_default};
use crate::{
    schema,
    units::{CallerPattern, IpNetwork},
};

/// Maximum number of rules in `allow`, and in `open`.
pub const MAX_MESH_RULES: u32 = 128;
/// Maximum length of each list in a rule.
pub const MAX_ITEMS_PER_MESH_RULE: u32 = 64;
/// Maximum length of `requests`. The API server multiplies the cost of their validation by this.
const MAX_REQUESTS_PER_MESH_RULE: u32 = 32;
/// The name of a ServiceAccount or `*`, optionally after `NAMESPACE/`.
pub const ACCOUNT_NAME_PATTERN: &str = r"^([a-z0-9]+(-+[a-z0-9]+)*/)?(\*|[a-z0-9]([-a-z0-9.]*[a-z0-9])?)$";
pub const PORT_NAME_PATTERN: &str = "^[-a-z0-9]*[a-z][-a-z0-9]*$";
pub const GRPC_NAME_PATTERN: &str = "^[A-Za-z_][A-Za-z0-9_.]*$";
const ANY_ACCOUNT: &str = "*";

/// Decides who may call the pods of a mesh, and whether plaintext is accepted.
#[apply(api_object_with_defaults)]
pub struct MeshAccess {
    /// Strict enforces `allow`, rejects plaintext callers and never sends plaintext to the mesh's Services.
    /// Permissive only counts the calls that `allow` would deny, and sends plaintext if a tunnel fails. Defaults to
    /// Strict with rules. Without a mode, `allow` and `default: Deny`, every caller is served, but a meshed pod is
    /// never called in plaintext.
    #[serde(rename = "mode")]
    #[schemars(with = "MeshMode")]
    pub written_mode: Option<MeshMode>,

    /// The mode if none is written. See [`Self::imply_mode`].
    #[serde(skip)]
    pub implied_mode: MeshMode,

    /// Whether a ServiceAccount that no rule names in `to` admits every identity, or none. Defaults to `Allow`.
    #[serde(skip_serializing_if = "is_default")]
    pub default: MeshDefault,

    /// The callers that each ServiceAccount admits.
    #[schemars(length(max = MAX_MESH_RULES), transform = schema::atomic_list)]
    pub allow: Vec<MeshAllowRule>,

    /// Ports that accept every caller, even in plaintext, such as those for an ingress controller or
    /// Prometheus.
    #[schemars(length(max = MAX_MESH_RULES), transform = schema::atomic_list)]
    pub open: Vec<MeshOpenRule>,
}

/// Whether a mesh requires mutual TLS.
#[apply(api_enum_with_default)]
pub enum MeshMode {
    #[default]
    Permissive,
    Strict,
}

/// How a mesh treats calls to an account that has no rules.
#[apply(api_enum_with_default)]
pub enum MeshDefault {
    #[default]
    Allow,
    Deny,
}

/// Allows some ServiceAccounts to call others.
#[apply(api_object)]
#[derive(Default)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.from) || has(self.networks)",
    "fieldPath": ".from",
    "message": "from or networks is required: write from: [] to admit nobody",
    "refusedIf": "it has neither `from` nor `networks`",
})]))]
pub struct MeshAllowRule {
    /// Names of the ServiceAccounts whose pods are called, or `*` for all of them. In a ClusterSidecarPolicy,
    /// `NAMESPACE/NAME` limits a name to one namespace.
    #[schemars(
        length(min = 1, max = MAX_ITEMS_PER_MESH_RULE),
        inner(length(min = 1, max = 253), regex(pattern = ACCOUNT_NAME_PATTERN)),
        transform = schema::atomic_list
    )]
    #[serde_with(skip_apply)]
    pub to: Vec<String>,

    /// The callers. An empty list admits nobody.
    // A policy must have the empty list, and a default in the schema would hide a missing field.
    #[serde(default)]
    #[schemars(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_ITEMS_PER_MESH_RULE), transform = schema::atomic_list)]
    #[serde_with(skip_apply)]
    pub from: Vec<CallerPattern>,

    /// Callers by their source address, in addition to those in `from`. They need no identity, and may use
    /// plaintext.
    #[schemars(length(max = MAX_ITEMS_PER_MESH_RULE), transform = schema::atomic_list)]
    pub networks: Vec<IpNetwork>,

    /// Container ports that the callers may reach, by number or name. These are not a Service's ports.
    /// Defaults to all ports.
    #[schemars(length(max = MAX_ITEMS_PER_MESH_RULE), transform = schema::atomic_list)]
    pub ports: Vec<MeshRulePort>,

    /// The HTTP requests and gRPC calls that the callers may send. Defaults to any traffic.
    #[schemars(length(min = 1, max = MAX_REQUESTS_PER_MESH_RULE), transform = schema::atomic_list)]
    pub requests: Vec<MeshRequestMatch>,
}

/// A container port, by number or name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(untagged)]
pub enum MeshRulePort {
    Number(u16),
    Name(String),
}

/// Matches a request if all of its fields do.
#[apply(api_object_with_defaults)]
#[derive(Eq)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "has(self.path) ? has(self.path.value) : has(self.method) || has(self.grpcMethod)",
    "message": "a method, a grpcMethod or a path is required, and a path needs a value",
    "refusedIf": "it is empty, or `path` has no `value`",
})]))]
pub struct MeshRequestMatch {
    /// Path to match, without the query. Defaults to any path.
    #[schemars(transform = limit_path_cost)]
    pub path: Option<PathMatch>,

    /// Method to match, in uppercase. Defaults to any method.
    pub method: Option<HttpMethod>,

    /// gRPC service and method to match.
    pub grpc_method: Option<MeshGrpcMethod>,
}

/// Matches gRPC calls by their exact names.
#[apply(api_object)]
#[derive(Eq)]
pub struct MeshGrpcMethod {
    /// The service with its package, such as `pay.Pay`.
    #[schemars(length(max = 256), regex(pattern = GRPC_NAME_PATTERN))]
    pub service: String,

    /// The method, such as `Charge`. Defaults to all methods.
    #[schemars(length(max = 256), regex(pattern = GRPC_NAME_PATTERN))]
    pub method: Option<String>,
}

/// Opens ports to every caller.
#[apply(api_object)]
pub struct MeshOpenRule {
    /// Names of the ServiceAccounts in this namespace whose pods open the ports. Defaults to all accounts.
    #[schemars(
        length(max = MAX_ITEMS_PER_MESH_RULE),
        inner(length(min = 1, max = 253), regex(pattern = ACCOUNT_NAME_PATTERN)),
        transform = schema::atomic_list
    )]
    pub to: Vec<String>,

    /// Container ports to open.
    #[schemars(
        length(min = 1, max = MAX_ITEMS_PER_MESH_RULE),
        inner(range(min = 1, max = 65535)),
        transform = schema::atomic_list
    )]
    #[serde_with(skip_apply)]
    pub ports: Vec<u16>,
}

/// A connection to a pod, as the rules see it.
#[derive(Debug, Clone, Copy, Default)]
pub struct MeshCall<'a> {
    /// The namespace and name of the caller's ServiceAccount, or `None` for plaintext.
    pub caller: Option<(&'a str, &'a str)>,
    pub source: Option<IpAddr>,
    /// The namespace and name of the called pod's ServiceAccount.
    pub callee: (&'a str, &'a str),
    pub port: u16,
    /// The called pod's named ports.
    pub port_names: &'a [(String, u16)],
}

/// The rules' answer to a connection. The mode decides whether it is enforced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MeshDecision<'a> {
    Allow,
    /// The connection must be HTTP, and each request must match one of these.
    Requests(Vec<&'a MeshRequestMatch>),
    Deny,
}

impl MeshAccess {
    pub fn mode(&self) -> MeshMode {
        self.written_mode.unwrap_or(self.implied_mode)
    }

    /// Returns `true` if calls between meshed pods may fall back to plaintext, which a user must ask for.
    pub fn allows_downgrade(&self) -> bool {
        self.written_mode == Some(MeshMode::Permissive)
    }

    /// Returns `true` if some caller with an identity is not admitted.
    pub fn has_rules(&self) -> bool {
        self.default == MeshDefault::Deny || !self.allow.is_empty()
    }

    /// Makes rules without a mode Strict. That is for what a user has written. The operator writes `Strict` into a
    /// configuration, in which rules without a mode are the dry run of one of several policies.
    pub fn imply_mode(&mut self) {
        if self.written_mode.is_none() && self.has_rules() {
            self.implied_mode = MeshMode::Strict;
        }
    }

    pub fn decide(&self, call: &MeshCall<'_>) -> MeshDecision<'_> {
        let mut rules = self.allow.iter().filter(|rule| names_account(&rule.to, call.callee)).peekable();
        let is_unrestricted = self.default == MeshDefault::Allow && rules.peek().is_none();
        if is_unrestricted && call.caller.is_some()
            || self.open_rules(call.callee).any(|rule| rule.ports.contains(&call.port))
        {
            return MeshDecision::Allow;
        }
        let mut requests = Vec::new();
        for rule in rules.filter(|rule| rule.admits(call)) {
            if rule.requests.is_empty() {
                return MeshDecision::Allow;
            }
            requests.extend(rule.requests.iter().filter(|request| !request.is_empty()));
        }
        if requests.is_empty() { MeshDecision::Deny } else { MeshDecision::Requests(requests) }
    }

    fn open_rules(&self, account: (&str, &str)) -> impl Iterator<Item = &MeshOpenRule> {
        self.open.iter().filter(move |rule| rule.to.is_empty() || names_account(&rule.to, account))
    }

    /// Returns the rules as they apply to the pods of `namespace`, without `NAMESPACE/NAME` in `to` or `./` in
    /// `from`.
    #[must_use]
    pub fn for_namespace(&self, namespace: &str) -> Self {
        let keep_local_accounts = |to: &mut Vec<String>| {
            *to = local_accounts(to, namespace).map(str::to_owned).collect();
            !to.is_empty()
        };
        let mut access = self.clone();
        access.open.retain_mut(|rule| rule.to.is_empty() || keep_local_accounts(&mut rule.to));
        access.allow.retain_mut(|rule| keep_local_accounts(&mut rule.to));
        for caller in access.allow.iter_mut().flat_map(|rule| &mut rule.from) {
            if let Some(pattern) = caller.resolve(namespace) {
                *caller = CallerPattern::Account(pattern);
            }
        }
        access
    }

    /// Returns the sorted ports that pods running as this account open to every caller.
    pub fn open_ports(&self, namespace: &str, account: &str) -> Vec<u16> {
        let rules = self.open_rules((namespace, account));
        rules.flat_map(|rule| &rule.ports).copied().sorted_unstable().dedup().collect()
    }
}

impl MeshAllowRule {
    fn admits(&self, call: &MeshCall<'_>) -> bool {
        let is_port = |port: &MeshRulePort| match port {
            MeshRulePort::Number(number) => *number == call.port,
            MeshRulePort::Name(name) => {
                call.port_names.iter().any(|named| named.0 == *name && named.1 == call.port)
            }
        };
        let has_caller =
            |(namespace, name)| self.from.iter().any(|from| from.matches(namespace, name, call.callee.0));
        let has_source = |source| self.networks.iter().any(|network| network.contains(source));
        (self.ports.is_empty() || self.ports.iter().any(is_port))
            && (call.caller.is_some_and(has_caller) || call.source.is_some_and(has_source))
    }
}

impl MeshRequestMatch {
    /// Returns `true` if no field is set, as after a misspelling. Such a match admits nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Returns `true` if the entries of a rule's `to` cover the account.
pub fn names_account(entries: &[String], (namespace, account): (&str, &str)) -> bool {
    local_accounts(entries, namespace).any(|name| name == account || name == ANY_ACCOUNT)
}

fn local_accounts<'a>(entries: &'a [String], namespace: &str) -> impl Iterator<Item = &'a str> {
    entries.iter().filter_map(move |entry| match entry.split_once('/') {
        Some((owner, name)) => (owner == namespace).then_some(name),
        None => Some(entry.as_str()),
    })
}

/// Keeps the validation of a path within the API server's cost budget. A path with `//` or a query then gets
/// only a warning, and admits nothing.
fn limit_path_cost(path: &mut Schema) {
    limit_path_length(path);
    if let Some(validation) = path.pointer_mut("/x-kubernetes-validations/0") {
        validation["rule"] = "(has(self.type) && self.type == 'RegularExpression') || !has(self.value) || self.value.startsWith('/')".into();
        validation["message"] = "value must be a path that begins with /".into();
    }
}

unit_schema!(MeshRulePort, schema::string_or_integer_schema(PORT_NAME_PATTERN, 15, 1..=65535, None));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_apply_only_to_named_accounts() {
        let access: MeshAccess = serde_json::from_value(json!({
            "allow": [
                {"to": ["cart"], "from": ["shop/web"]},
                {"to": ["cart", "db"], "from": ["ops/*"], "ports": [9000]},
                {"to": ["vault"], "from": []},
            ],
            "open": [{"to": ["cart"], "ports": [8081]}, {"ports": [9090]}],
        }))
        .unwrap();
        for (namespace, caller, account, port, expected) in [
            ("shop", "web", "cart", 80, true),
            ("other", "web", "cart", 80, false),
            ("shop", "web", "db", 9000, false),
            ("ops", "backup", "db", 9000, true),
            ("ops", "backup", "db", 5432, false),
            ("shop", "web", "vault", 80, false),
            ("shop", "anyone", "unnamed", 80, true),
            ("shop", "anyone", "cart", 8081, true),
            ("shop", "anyone", "db", 8081, false),
            ("shop", "anyone", "vault", 9090, true),
        ] {
            let call = MeshCall {
                caller: Some((namespace, caller)),
                callee: ("shop", account),
                port,
                ..MeshCall::default()
            };
            let allowed = access.decide(&call) == MeshDecision::Allow;
            assert_eq!(allowed, expected, "{namespace}/{caller} to {account}:{port}");
        }
        assert_eq!(access.open_ports("shop", "cart"), [8081, 9090]);
    }

    #[test]
    fn decides_by_namespace_network_port_name_and_request() {
        use MeshDecision::{Allow, Deny, Requests};
        let access: MeshAccess = serde_json::from_value(json!({
            "default": "Deny",
            "allow": [
                {"to": ["shop/cart", "pay/db"], "from": ["./*"]},
                {"to": ["cart"], "from": ["*/*"], "ports": ["http"], "requests": [{"method": "GET"}, {}]},
                {"to": ["web"], "networks": ["10.8.0.0/16"], "ports": [80]},
                {"to": ["web"], "networks": ["10.9.0.0/16"]},
                {"to": ["vault"], "from": ["*/*"], "requests": [{"mehtod": "GET"}]},
            ],
            "open": [{"to": ["pay/*"], "ports": [80]}],
        }))
        .unwrap();
        let local = access.for_namespace("shop");
        let port_names = &[("http".to_owned(), 80)];
        for (caller, account, port, expected) in [
            ("shop/web", "cart", 80, Allow),
            ("shop/web", "db", 80, Deny),
            ("edge/web", "cart", 80, Requests(vec![&access.allow[1].requests[0]])),
            ("edge/web", "cart", 81, Deny),
            ("plaintext", "cart", 80, Deny),
            ("plaintext", "web", 80, Allow),
            ("plaintext", "web", 81, Deny),
            ("shop/web", "vault", 80, Deny),
        ] {
            let source = Some(IpAddr::from([10, 8, 0, 1]));
            let call = MeshCall {
                caller: caller.split_once('/'),
                source,
                callee: ("shop", account),
                port,
                port_names,
            };
            assert_eq!(access.decide(&call), expected, "{call:?}");
            assert_eq!(local.decide(&call), expected, "{call:?}");
        }
    }
}
