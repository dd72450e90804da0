//! The mesh's access rules, which policies and configurations share.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::is_default;
use crate::units::AccountPattern;

/// Maximum number of rules in `allow`, and in `open`.
pub const MAX_MESH_RULES: u32 = 128;
/// Maximum length of each list in a rule.
pub const MAX_ITEMS_PER_MESH_RULE: u32 = 64;
/// The name of a ServiceAccount, or `*`.
const ACCOUNT_NAME_PATTERN: &str = r"^(\*|[a-z0-9]([-a-z0-9.]*[a-z0-9])?)$";
const ANY_ACCOUNT: &str = "*";

/// Decides who may call the pods of a mesh, and whether plaintext is accepted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MeshAccess {
    /// Permissive uses mutual TLS wherever both pods have a sidecar, and only counts the calls that `allow`
    /// would deny. Strict never sends plaintext to the mesh's Services and enforces `allow`. With
    /// `capture: Redirect`, Strict also closes the plaintext ports of new pods. Defaults to `Permissive`.
    #[serde(skip_serializing_if = "is_default")]
    pub mode: MeshMode,

    /// The callers that each ServiceAccount admits. An account that no rule names in `to` admits every
    /// identity.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_MESH_RULES), extend("x-kubernetes-list-type" = "atomic"))]
    pub allow: Vec<MeshAllowRule>,

    /// Ports that accept every caller, even in plaintext, such as those for an ingress controller or
    /// Prometheus.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_MESH_RULES), extend("x-kubernetes-list-type" = "atomic"))]
    pub open: Vec<MeshOpenRule>,
}

/// Whether a mesh requires mutual TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum MeshMode {
    #[default]
    Permissive,
    Strict,
}

/// Allows some ServiceAccounts to call others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MeshAllowRule {
    /// Names of the ServiceAccounts in this namespace whose pods are called, or `*` for all of them.
    #[schemars(
        length(min = 1, max = MAX_ITEMS_PER_MESH_RULE),
        inner(length(min = 1, max = 253), regex(pattern = ACCOUNT_NAME_PATTERN)),
        extend("x-kubernetes-list-type" = "atomic")
    )]
    pub to: Vec<String>,

    /// The callers. An empty list admits nobody.
    #[schemars(length(max = MAX_ITEMS_PER_MESH_RULE), extend("x-kubernetes-list-type" = "atomic"))]
    pub from: Vec<AccountPattern>,

    /// Container ports that the callers may reach. Defaults to all ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = MAX_ITEMS_PER_MESH_RULE),
        inner(range(min = 1, max = 65535)),
        extend("x-kubernetes-list-type" = "atomic")
    )]
    pub ports: Vec<u16>,
}

/// Opens ports to every caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MeshOpenRule {
    /// Names of the ServiceAccounts in this namespace whose pods open the ports. Defaults to all accounts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = MAX_ITEMS_PER_MESH_RULE),
        inner(length(min = 1, max = 253), regex(pattern = ACCOUNT_NAME_PATTERN)),
        extend("x-kubernetes-list-type" = "atomic")
    )]
    pub to: Vec<String>,

    /// Container ports to open.
    #[schemars(
        length(min = 1, max = MAX_ITEMS_PER_MESH_RULE),
        inner(range(min = 1, max = 65535)),
        extend("x-kubernetes-list-type" = "atomic")
    )]
    pub ports: Vec<u16>,
}

impl MeshAccess {
    /// Returns `true` if the rules let a caller reach `port` on a pod that runs as `account`. The mode
    /// decides whether that answer is enforced.
    pub fn allows(&self, caller_namespace: &str, caller_name: &str, account: &str, port: u16) -> bool {
        let mut rules = self.allow.iter().filter(|rule| names_account(&rule.to, account)).peekable();
        let admits = |rule: &MeshAllowRule| {
            (rule.ports.is_empty() || rule.ports.contains(&port))
                && rule.from.iter().any(|caller| caller.matches(caller_namespace, caller_name))
        };
        rules.peek().is_none() || rules.any(admits) || self.open_ports(account).contains(&port)
    }

    /// Returns the sorted ports that pods running as `account` open to every caller.
    pub fn open_ports(&self, account: &str) -> Vec<u16> {
        let rules = self.open.iter().filter(|rule| rule.to.is_empty() || names_account(&rule.to, account));
        let mut ports: Vec<u16> = rules.flat_map(|rule| &rule.ports).copied().collect();
        ports.sort_unstable();
        ports.dedup();
        ports
    }
}

fn names_account(names: &[String], account: &str) -> bool {
    names.iter().any(|name| name == account || name == ANY_ACCOUNT)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
            let allowed = access.allows(namespace, caller, account, port);
            assert_eq!(allowed, expected, "{namespace}/{caller} to {account}:{port}");
        }
        assert_eq!(access.open_ports("cart"), [8081, 9090]);
    }
}
