//! Names shared by the operator, the sidecar, the chart and the tests.

mod objects;
mod policies;

pub use objects::*;
pub use policies::*;

/// API group of the policies, also used as the annotation prefix.
pub const API_GROUP: &str = "sidecar.io";

/// Name of the injected container. A pod with its own container of this name is denied.
pub const SIDECAR_CONTAINER: &str = "sidecar";

/// Name of the init container that installs the redirect rules in redirect mode.
pub const REDIRECT_CONTAINER: &str = "sidecar-redirect";

/// Group ID of the sidecar when kernel rules redirect traffic to it. The rules skip connections from this
/// group. The sidecar's default group would not work, because applications often use it too.
pub const REDIRECT_EXEMPT_GID: u32 = 15470;

/// Name of the listener that a policy's `s3` stands for.
pub const S3_LISTENER: &str = "s3";
/// Loopback port of that listener.
pub const S3_PORT: u16 = 15469;

/// Port that serves `/live`, `/ready` and `/metrics` on the pod IP.
pub const ADMIN_PORT: u16 = 15470;

/// Port on the pod IP for key-value peer traffic.
pub const KV_PEERS_PORT: u16 = 15471;
/// Port on the pod IP that accepts the mesh's mutual TLS tunnels.
pub const MESH_TUNNEL_PORT: u16 = 15472;
/// Loopback port to which all outbound TCP connections of a meshed pod are redirected.
pub const MESH_REDIRECT_PORT: u16 = 15473;
/// Default port on the pod IP for the members of a cache group.
pub const CACHE_GROUP_PORT: u16 = 15474;
/// Name of the peer port in the headless Service through which key-value stores find each other.
pub const KV_PEERS_PORT_NAME: &str = "kv";

/// The headers with which `sidecar cache warm` fills every zone of a cache group.
pub mod cache_zones {
    /// Sends a read to the members in this zone, and asks for [`OTHER_ZONES_HEADER`].
    pub const TARGET_HEADER: &str = "sidecar-cache-target-zone";
    /// The target that stands for the sidecar's own zone.
    pub const OWN_ZONE: &str = ".";
    /// Lists the zones besides the sidecar's own that have members, separated by spaces.
    pub const OTHER_ZONES_HEADER: &str = "sidecar-cache-other-zones";
}

/// Names that a sidecar uses when it requests its identity certificate from the operator.
pub mod identity {
    /// Audience of the ServiceAccount token. Only the operator accepts it, so the token is useless elsewhere.
    pub const TOKEN_AUDIENCE: &str = "sidecar.io/identity";
    /// Name of the file in the [`TOKEN`](super::volumes::TOKEN) volume that holds the token for certificate
    /// requests.
    pub const TOKEN_FILE: &str = "identity-token";
    /// Path of the operator's certificate request endpoint.
    pub const ISSUE_CERTIFICATE_PATH: &str = "/v1/certificate";
    /// Subdirectory of the state directory that holds the private key and certificate chain. The files are
    /// named as in a TLS Secret.
    pub const CERTIFICATE_SUBDIR: &str = "identity";
    /// In a certificate, the DNS names after this one are those of stores instead of the pod's policies.
    pub const STORE_NAMES_SEPARATOR: &str = "stores.sidecar.io";
}

/// Volumes that the webhook adds, and their mount paths in the sidecar.
pub mod volumes {
    /// Volume for the policy's ConfigMap. It is optional, and is mounted as a directory so that it receives
    /// updates.
    pub const CONFIG: &str = "sidecar-config";
    pub const CONFIG_PATH: &str = "/etc/sidecar";
    /// Projected volume with the ServiceAccount token, the cluster CA and the namespace. Mounted only in the
    /// sidecar.
    pub const TOKEN: &str = "sidecar-token";
    pub const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
    /// Small in-memory volume that preserves the last valid backend sets across sidecar restarts.
    pub const STATE: &str = "sidecar-state";
    pub const STATE_PATH: &str = "/var/run/sidecar";
    pub const STATE_SIZE: &str = "16Mi";
    /// Volume for the Secrets that the policy references, if any. Mounted only in the sidecar.
    pub const SECRETS: &str = "sidecar-secrets";
    pub const SECRETS_PATH: &str = "/var/run/sidecar-secrets";
    /// In-memory volume for the configuration files that the sidecar writes and the application reads.
    pub const FILES: &str = "sidecar-files";
    pub const FILES_PATH: &str = "/var/run/sidecar-files";
    pub const FILES_SIZE: &str = "72Mi";
    /// Volume for the ConfigMaps and Secrets that managed files are copied from, if any. Mounted only in the
    /// sidecar.
    pub const FILE_SOURCES: &str = "sidecar-sources";
    pub const FILE_SOURCES_PATH: &str = "/var/run/sidecar-sources";
    /// Small in-memory volume with the token that authorizes the pod's containers to fetch AWS credentials.
    pub const CREDENTIALS: &str = "sidecar-credentials";
    pub const CREDENTIALS_PATH: &str = "/var/run/sidecar-credentials";
    pub const CREDENTIALS_SIZE: &str = "1Mi";
    /// Small in-memory volume with the certificate of the `s3` listener, for containers that call it over HTTPS.
    pub const S3_CERTIFICATE: &str = "sidecar-s3-certificate";
    pub const S3_CERTIFICATE_PATH: &str = "/var/run/sidecar-s3-certificate";
    pub const S3_CERTIFICATE_SIZE: &str = "1Mi";
    /// Environment variable that tells the sidecar where that volume is mounted.
    pub const S3_CERTIFICATE_VARIABLE: &str = "SIDECAR_S3_CERT_DIR";
    /// Volume on the node's disk for caches that name no directory. Mounted only in the sidecar.
    pub const CACHE: &str = "sidecar-cache";
    pub const CACHE_PATH: &str = "/var/cache/sidecar";
    /// Environment variable that divides the cache volume among listeners, as `LISTENER=BYTES,...`. The volume
    /// cannot grow, so these shares cap the capacities that later policy edits set.
    pub const CACHE_SHARES_VARIABLE: &str = "SIDECAR_CACHE_SHARES";
    /// Volume on the node's disk that keeps the key-value store across restarts of the sidecar.
    pub const STORE: &str = "sidecar-store";
    pub const STORE_PATH: &str = "/var/lib/sidecar-store";
    /// Environment variable that tells the sidecar where that volume is mounted.
    pub const STORE_VARIABLE: &str = "SIDECAR_STORE_DIR";
}

/// Names used to serve AWS credentials to the pod's containers, including the standard SDK environment
/// variables.
pub mod aws {
    /// File in the [`TOKEN`](super::volumes::TOKEN) volume with the token that is exchanged for credentials.
    pub const TOKEN_FILE: &str = "aws-token";
    /// Name of the file in the [`CREDENTIALS`](super::volumes::CREDENTIALS) volume that holds the
    /// authorization token.
    pub const AUTHORIZATION_FILE: &str = "authorization";
    /// Path of the credentials endpoint, served on the admin port over loopback.
    pub const CREDENTIALS_ENDPOINT_PATH: &str = "/aws/credentials";
    /// Path under which the admin port relays the credentials of EKS Pod Identity.
    pub const RELAY_ENDPOINT_PATH: &str = "/aws/pod-identity";
    pub const URL_ENV_VAR: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    pub const AUTHORIZATION_ENV_VAR: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";

    /// The prefix of each partition's regions, and the domain of its endpoints. The last has all other regions.
    const DOMAINS: [(&str, &str); 7] = [
        ("cn-", "amazonaws.com.cn"),
        ("eusc-", "amazonaws.eu"),
        ("us-iso-", "c2s.ic.gov"),
        ("us-isob-", "sc2s.sgov.gov"),
        ("eu-isoe-", "cloud.adc-e.uk"),
        ("us-isof-", "csp.hci.ic.gov"),
        ("", "amazonaws.com"),
    ];

    /// Returns the domain of the endpoints in a region's partition.
    pub fn domain_for_region(region: &str) -> &'static str {
        DOMAINS.into_iter().find(|(prefix, _)| region.starts_with(prefix)).map_or("", |(_, domain)| domain)
    }

    /// Returns the labels of a lowercase host name that precede the domain of a partition.
    pub fn strip_domain(host: &str) -> Option<&str> {
        DOMAINS.iter().find_map(|(_, domain)| host.strip_suffix(domain)?.strip_suffix('.'))
    }

    /// Returns `true` for an endpoint of S3 in any partition. The same domains also name customers' own servers.
    pub fn is_s3_host(host: &str) -> bool {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let is_s3 =
            |label: &str| label == "s3" || label.starts_with("s3-") || label.starts_with("s3express-");
        let is_region = |label: &str| label.ends_with(|last: char| last.is_ascii_digit());
        let mut labels = strip_domain(&host).unwrap_or_default().rsplit('.');
        labels
            .find(|label| is_s3(label) || !is_region(label) && !["dualstack", "vpce"].contains(label))
            .is_some_and(is_s3)
    }
}

/// Annotation keys. They apply to pods unless noted otherwise.
pub mod annotations {
    /// `"true"` enables sidecar injection for a pod and `"false"` disables it. A pod with any other value is
    /// rejected.
    pub const INJECT: &str = "sidecar.io/inject";
    /// Selects a policy by name, overriding selectors and priority.
    pub const POLICY: &str = "sidecar.io/policy";
    pub const MODE: &str = "sidecar.io/mode";
    pub const LOG_LEVEL: &str = "sidecar.io/log-level";
    pub const CPU_REQUEST: &str = "sidecar.io/cpu-request";
    pub const CPU_LIMIT: &str = "sidecar.io/cpu-limit";
    pub const MEMORY_REQUEST: &str = "sidecar.io/memory-request";
    pub const MEMORY_LIMIT: &str = "sidecar.io/memory-limit";
    /// Set it to `PodIP` to declare that the pod's containers listen only on the pod IP. They then cannot
    /// conflict with the sidecar, even on a port that it intercepts.
    pub const APP_LISTEN_ADDRESS: &str = "sidecar.io/listens-on";
    /// Set it to `"false"` to keep a meshed pod's probes and hooks on the ports that accept plaintext.
    pub const REWRITE_PROBES: &str = "sidecar.io/rewrite-probes";
    /// The name of a store that the workload's older pods have, and that this pod may leave behind.
    pub const DISCARD_STORE: &str = "sidecar.io/discard-store";
    /// On a Namespace: comma-separated namespaces whose policies may use its Services, or `*`.
    pub const EXPORT_TO: &str = "sidecar.io/export-to";
    /// On a ServiceAccount: `"true"` tells `check` that it has an EKS Pod Identity association.
    pub const POD_IDENTITY: &str = "sidecar.io/pod-identity";

    /// On an object generated for several policies that share one sidecar: the policy names, joined by `+`.
    pub const POLICIES: &str = "sidecar.io/policies";
    /// On a ConfigMap that merges several policies: records the source policy of each part of the
    /// configuration. The operator uses it when one of those policies is deleted.
    pub const SOURCE_POLICIES: &str = "sidecar.io/origins";
    /// On a ConfigMap with a mesh: the policy that defined the mesh, and its selection of Services.
    pub const MESH_SELECTION: &str = "sidecar.io/mesh-selection";
    /// Set by the webhook: the names of all policies that configure the pod's sidecar, joined by `+`. The
    /// main policy comes first.
    pub const INJECTED_POLICY: &str = "sidecar.io/injected-policy";
    /// Set by the webhook: the policy's `metadata.generation` at admission.
    pub const INJECTED_GENERATION: &str = "sidecar.io/injected-generation";
    /// Set by the webhook: hash of the injected sidecar template. The pod is outdated if this differs from
    /// the hash of the policy's current template.
    pub const SIDECAR_TEMPLATE_HASH: &str = "sidecar.io/shape-hash";
    /// Set by the webhook: a human-readable injection decision.
    pub const INJECTION_DECISION: &str = "sidecar.io/decision";
    /// Prefix of the injection decision annotation on a pod that got no sidecar although its namespace has
    /// injection enabled. The admission policy that enforces injection checks for it.
    pub const UNINJECTED_DECISION_PREFIX: &str = "bare: ";
    /// Set by the webhook: the host names and ports that the sidecar intercepts, in the format of
    /// `SIDECAR_CAPTURED`.
    pub const INTERCEPTED_PORTS: &str = "sidecar.io/captured";
    /// Set by the webhook: host names that the policy asks to intercept but that bypass the sidecar in this
    /// pod, with the reasons, as JSON.
    pub const NOT_INTERCEPTED_HOSTS: &str = "sidecar.io/not-captured";
    /// Has no effect, but pod manifests that users have saved may carry it.
    pub const SHARED_PORTS: &str = "sidecar.io/shared-ports";
    /// Set by the webhook: the redirected Services and their IPs, as JSON.
    pub const REDIRECTED_SERVICES: &str = "sidecar.io/redirected";
    /// Set by the webhook: how the pod takes part in its policy's mesh, or why it does not, as JSON.
    pub const MESH: &str = "sidecar.io/mesh";
    /// Set by the webhook if it added a sysctl to let the sidecar bind privileged ports. The value is a JSON
    /// pointer to that sysctl.
    pub const ADDED_SYSCTL: &str = "sidecar.io/added-sysctl";
    /// Set by the webhook: the comma-separated names that it added to the pod's `imagePullSecrets`.
    pub const ADDED_PULL_SECRETS: &str = "sidecar.io/added-pull-secrets";
    /// Set by the webhook: the pod's ServiceAccount, so that the controller can bind Roles from pod metadata
    /// alone.
    pub const SERVICE_ACCOUNT: &str = "sidecar.io/service-account";
    /// Set by the webhook: a copy of the pod spec values that influenced the injected sidecar. With it, the
    /// controller only needs to read pod metadata.
    pub const POD_SPEC_SUMMARY: &str = "sidecar.io/derived";
}

/// Labels on managed objects, injected pods and Namespaces.
pub mod labels {
    pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
    pub const MANAGED_BY_VALUE: &str = "sidecar-operator";
    pub const POLICY: &str = "sidecar.io/policy";
    pub const POLICY_NAMESPACE: &str = "sidecar.io/policy-namespace";

    /// On a Namespace: `enabled` opts in all pods that have no inject annotation.
    pub const INJECT: &str = "sidecar.io/inject";
    pub const INJECT_ENABLED: &str = "enabled";
    /// On a Namespace: the value `warn` admits pods with a warning instead of rejecting them.
    pub const ENFORCEMENT: &str = "sidecar.io/enforcement";
    pub const ENFORCEMENT_WARN: &str = "warn";
    /// On a Namespace: the Pod Security Standard enforced on its pods.
    pub const POD_SECURITY: &str = "pod-security.kubernetes.io/enforce";

    /// On every injected pod: the name of its main policy, or the name that this policy gives to its store and
    /// cache groups. Their headless Service selects its pods by this label.
    pub const MAIN_POLICY_NAME: &str = "sidecar.io/kv-group";

    /// The name of the pod's key-value store, if a policy other than the main one provides it.
    pub const ADDED_KV_GROUP: &str = "sidecar.io/added-kv-group";
}

/// Returns the path of a Secret key relative to the [`SECRETS`](volumes::SECRETS) volume.
pub fn relative_secret_path(secret: &str, key: &str) -> String {
    format!("{secret}/{key}")
}

/// Returns the absolute path of a Secret key in the sidecar.
pub fn absolute_secret_path(secret: &str, key: &str) -> String {
    format!("{}/{}", volumes::SECRETS_PATH, relative_secret_path(secret, key))
}

/// Returns the path of a key relative to the [`FILE_SOURCES`](volumes::FILE_SOURCES) volume. `kind` is `configmap` or
/// `secret`.
pub fn relative_file_source_path(kind: &str, object: &str, key: &str) -> String {
    format!("{kind}/{object}/{key}")
}

/// ConfigMap key and mounted file name of the identity CA bundle.
pub const IDENTITY_BUNDLE: &str = "identity-ca.pem";

/// ConfigMap key and mounted file name of the configuration.
pub const CONFIG_KEY: &str = "sidecar.v8.yaml";

/// The version in [`CONFIG_KEY`]. A configuration of a lower version is a valid one of this version.
pub const CONFIG_VERSION: u32 = 8;

/// Returns the version in a key such as [`CONFIG_KEY`], or `None` if this release does not read that key.
pub fn config_version(key: &str) -> Option<u32> {
    let version = key.strip_prefix("sidecar.v")?.strip_suffix(".yaml")?.parse().ok()?;
    (version <= CONFIG_VERSION).then_some(version)
}

/// Returns the key of the complete configuration. A stored ConfigMap or directory may have several versions.
pub fn newest_config_key<'a>(keys: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    keys.into_iter().filter_map(|key| Some((config_version(key)?, key))).max().map(|(_, key)| key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_newest_supported_version() {
        assert_eq!(config_version(CONFIG_KEY), Some(CONFIG_VERSION));
        for (keys, newest) in [
            (vec!["sidecar.v1.yaml", "sidecar.v8.yaml", "sidecar.v9.yaml"], Some("sidecar.v8.yaml")),
            (vec!["sidecar.v0.yaml", "sidecar.v1.yaml"], Some("sidecar.v1.yaml")),
            (vec!["sidecar.v9.yaml", "sidecar.yaml", "..data"], None),
            (vec![], None),
        ] {
            assert_eq!(newest_config_key(keys), newest);
        }
    }

    #[test]
    fn s3_hosts_are_recognized_in_every_partition() {
        for (host, expected) in [
            ("s3.amazonaws.com", true),
            ("lake.S3.eu-west-1.amazonaws.com.", true),
            ("s3-us-west-2.amazonaws.com", true),
            ("s3.dualstack.cn-north-1.amazonaws.com.cn", true),
            ("s3.eusc-de-east-1.amazonaws.eu", true),
            ("s3.us-isob-east-1.sc2s.sgov.gov", true),
            ("lake.s3-fips.us-gov-west-1.amazonaws.com", true),
            ("bucket.vpce-1a2b.s3.us-east-1.vpce.amazonaws.com", true),
            ("s3-gateway-12.us-east-1.elb.amazonaws.com", false),
            ("s3-gateway-12.elb.us-east-1.amazonaws.com", false),
            ("ec2-10-0-0-1.compute-1.amazonaws.com", false),
            ("s3.notamazonaws.com", false),
            ("s3.example.com", false),
        ] {
            assert_eq!(aws::is_s3_host(host), expected, "{host}");
        }
    }
}
