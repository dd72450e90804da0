//! Collects the Secrets that a policy references while its listeners are converted, so that the mounts always
//! match the configuration.
//!
//! Whether a Secret exists is not checked: that needs read access, and the operator reads only its own
//! Secrets. A pod with a missing Secret stays pending, and its events name the Secret.

use std::collections::{BTreeMap, BTreeSet};

use crds::{
    names::absolute_secret_path,
    policy::{SecretKeyReference, SidecarPolicy},
};

use super::ListenerConverter;

/// Sets of keys, by Secret name.
pub(crate) type SecretKeys<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// The Secret keys that a policy references, sorted and deduplicated.
#[derive(Debug, Default, getset::Getters)]
pub(crate) struct SecretRefs<'a> {
    /// The keys that must exist for the pod to start.
    #[getset(get = "pub(crate)")]
    required: SecretKeys<'a>,
    optional: SecretKeys<'a>,
}

impl<'a> SecretRefs<'a> {
    /// Collects all Secret keys that the policy references.
    pub(crate) fn from_policy(policy: &'a SidecarPolicy) -> Self {
        let SidecarPolicy { metadata, spec, .. } = policy;
        let [namespace, name] =
            [&metadata.namespace, &metadata.name].map(|field| field.as_deref().unwrap_or_default());
        let mut converter = ListenerConverter::new(namespace, name);
        spec.http.iter().for_each(|listener| drop(converter.convert_http(listener)));
        spec.tcp.iter().for_each(|listener| drop(converter.convert_tcp(listener)));
        spec.udp.iter().for_each(|listener| drop(converter.convert_udp(listener)));
        spec.aws_credentials
            .iter()
            .for_each(|credentials| drop(converter.convert_aws_credentials(credentials)));
        spec.kv
            .iter()
            .flat_map(|kv| &kv.snapshot_bucket)
            .for_each(|bucket| drop(converter.convert_kv_bucket(bucket)));
        converter.secrets
    }

    /// Returns the Secret keys that may be missing. A key that is also required elsewhere is left out,
    /// because a projected volume cannot list the same file twice.
    pub(crate) fn optional_keys(&self) -> SecretKeys<'a> {
        let mut optional = self.optional.clone();
        optional.retain(|secret, keys| {
            keys.retain(|key| !self.required.get(secret).is_some_and(|required| required.contains(key)));
            !keys.is_empty()
        });
        optional
    }

    /// Records a required key and returns the path where it is mounted.
    pub(super) fn require_file(&mut self, secret: &'a str, key: &'a str) -> String {
        self.required.entry(secret).or_default().insert(key);
        absolute_secret_path(secret, key)
    }

    /// Like [`Self::require_file`], for a key that may be missing.
    pub(super) fn optional_file(&mut self, secret: &'a str, key: &'static str) -> String {
        self.optional.entry(secret).or_default().insert(key);
        absolute_secret_path(secret, key)
    }

    /// Records a required CA bundle and returns the path where it is mounted.
    pub(super) fn require_ca_file(&mut self, secret: &'a SecretKeyReference) -> String {
        self.require_file(&secret.name, &secret.key)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn collects_all_referenced_secrets() {
        let site = json!({"name": "s", "backends": [{"addresses": ["10.0.0.1:80"]}], "tls": {"caSecret": {"name": "site"}}});
        let spec = json!({"http": [{
            "name": "a", "port": 9000, "sites": [site],
            "tls": {"certificateSecret": {"name": "web"}, "clientCa": {"secret": {"name": "people"}}},
            "authentication": {
                "apiKeys": {"secret": {"name": "clients"}},
                "jwt": {"issuer": "a", "jwks": {"secret": {"name": "login", "key": "set"}}},
            },
            "tracing": {"export": {"url": "https://a", "headersSecret": {"name": "otlp"}, "tls": {"caSecret": {"name": "ca"}}}},
            "cache": {
                "endpoint": "https://b", "bucket": "cache01", "credentialsSecret": {"name": "store"}, "caSecret": {"name": "store", "key": "secretKey"},
            },
        }], "tcp": [{
            "name": "b", "port": 5432, "backends": [{"addresses": ["10.0.0.1:80"]}],
            "tls": {"certificateSecret": {"name": "db"}}, "backendTls": {"caSecret": {"name": "db-ca"}},
            "health": {"postgres": {"passwordSecret": {"name": "monitor"}}, "tls": {"caSecret": {"name": "check-ca"}}},
        }, {
            "name": "c", "port": 6379, "backends": [{"addresses": ["10.0.0.1:80"]}],
            "health": {"redis": {"passwordSecret": {"name": "monitor", "key": "redis"}}},
        }], "udp": [{
            "name": "d", "port": 53, "backends": [{"addresses": ["10.0.0.1:80"]}],
            "health": {"http": {"path": "/"}, "tls": {"caSecret": {"name": "names-ca"}}},
        }]});
        let policy = SidecarPolicy::new("data", serde_json::from_value(spec).unwrap());
        let secrets = SecretRefs::from_policy(&policy);
        let flatten_keys = |keys: &SecretKeys<'_>| -> Vec<String> {
            let flatten_keys = |(secret, keys): (&&str, &BTreeSet<&str>)| {
                keys.iter().map(|key| format!("{secret}/{key}")).collect::<Vec<_>>()
            };
            keys.iter().flat_map(flatten_keys).collect()
        };
        let actual = flatten_keys(secrets.required());
        let expected = [
            "ca/ca.crt",
            "check-ca/ca.crt",
            "clients/keys",
            "db/tls.crt",
            "db/tls.key",
            "db-ca/ca.crt",
            "login/set",
            "monitor/password",
            "monitor/redis",
            "names-ca/ca.crt",
            "otlp/headers",
            "people/ca.crt",
            "site/ca.crt",
            "store/secretKey",
            "web/tls.crt",
            "web/tls.key",
        ];
        assert_eq!(actual, expected);
        assert_eq!(
            flatten_keys(&secrets.optional_keys()),
            ["store/accessKey", "store/sealKey"],
            "required keys are not repeated as optional"
        );
    }
}
