//! Downgrades the mesh's access rules and the cache settings that need configuration version 6.

use super::{MeshAccess, MeshAllowRule, MeshDefault, MeshRulePort, SidecarConfig};
use crate::units::CallerPattern;

pub(super) const VERSION: u32 = 6;

/// Returns `true` if the configuration has any setting that [`downgrade`] changes.
pub(super) fn is_required(config: &SidecarConfig) -> bool {
    let mut caches = config.http.iter().flat_map(|listener| &listener.cache);
    caches.any(|cache| cache.fill.is_some() || cache.group.is_some())
        || config.mesh.as_ref().is_some_and(|mesh| mesh.access.needs_version_6())
}

pub(super) fn downgrade(config: &mut SidecarConfig) {
    if let Some(mesh) = &mut config.mesh {
        let namespace = config.policy.as_ref().map_or("", |policy| policy.namespace.as_str());
        mesh.access = mesh.access.for_version_5(namespace);
    }
    // This costs only cache hits.
    for cache in config.http.iter_mut().flat_map(|listener| &mut listener.cache) {
        cache.fill = None;
        cache.group = None;
    }
}

impl MeshAccess {
    /// Returns `true` if sidecars before configuration version 6 would reject or misread the rules.
    pub fn needs_version_6(&self) -> bool {
        self.for_version_5("") != *self
    }

    /// Returns the rules for older sidecars in `namespace`. They never admit more than the original ones.
    #[must_use]
    pub fn for_version_5(&self, namespace: &str) -> Self {
        let mut access = self.for_namespace(namespace);
        access.allow.iter_mut().for_each(|rule| downgrade_rule(rule, namespace));
        if std::mem::take(&mut access.default) == MeshDefault::Deny {
            access.allow.push(MeshAllowRule { to: vec!["*".to_owned()], ..MeshAllowRule::default() });
        }
        access
    }
}

/// Keeps `to`, so that the rule's accounts stay restricted even if it loses all callers.
fn downgrade_rule(rule: &mut MeshAllowRule, namespace: &str) {
    let had_ports = !rule.ports.is_empty();
    rule.ports.retain(|port| matches!(port, MeshRulePort::Number(_)));
    if !rule.requests.is_empty() || had_ports && rule.ports.is_empty() {
        rule.from.clear();
    }
    rule.requests.clear();
    rule.networks.clear();
    let callers = rule.from.iter().filter_map(|caller| match caller {
        CallerPattern::Any => CallerPattern::Local("*".to_owned()).resolve(namespace),
        _ => caller.resolve(namespace),
    });
    rule.from = callers.map(CallerPattern::Account).collect();
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::config::SidecarConfig;

    #[test]
    fn older_sidecars_keep_their_own_cache() {
        let config = |cache: Value| -> SidecarConfig {
            serde_json::from_value(json!({"http": [{"name": "a", "port": 1, "sites": [], "cache": cache}]}))
                .unwrap()
        };
        for cache in [json!({"group": {"members": []}}), json!({"fill": {"awsSigv4": {"region": "a"}}})] {
            let new = config(cache);
            assert_eq!((new.required_version(), new.for_version(5)), (6, config(json!({}))));
        }
    }

    #[test]
    fn older_sidecars_never_admit_more() {
        let nobody = "allow: [{to: [a], from: []}]";
        for (mesh, expected) in [
            ("default: Deny", "allow: [{to: ['*'], from: []}]"),
            ("allow: [{to: [a], from: [x/y], requests: [{method: GET}]}]", nobody),
            ("allow: [{to: [a], from: [x/y], ports: [http]}]", nobody),
            ("allow: [{to: [a], networks: [10.0.0.0/8]}]", nobody),
            ("allow: [{to: [shop/a, pay/b], from: []}, {to: [pay/a], from: [x/y]}]", nobody),
            (
                "allow: [{to: [a], from: [x/y], ports: [http, 1]}]",
                "allow: [{to: [a], from: [x/y], ports: [1]}]",
            ),
            ("allow: [{to: [a], from: [./b, '*/*']}]", "allow: [{to: [a], from: [shop/b, shop/*]}]"),
            ("open: [{to: [pay/a], ports: [1]}, {ports: [2]}]", "open: [{ports: [2]}]"),
        ] {
            let parse = |text: &str| serde_yaml::from_str::<Value>(text).unwrap();
            let policy = json!({"namespace": "shop", "name": "mesh", "generation": 1});
            let config: SidecarConfig =
                serde_json::from_value(json!({"policy": policy, "mesh": parse(mesh)})).unwrap();
            assert_eq!((config.required_version(), &config.for_version(6)), (6, &config), "{mesh}");
            let older = config.for_version(5);
            assert_eq!((older.required_version(), json!(older.mesh)), (5, parse(expected)), "{mesh}");
        }
    }
}
