//! The kinds of problem. Scripts depend on the codes, so never rename one.

use serde::{Deserialize, Serialize};

use super::Severity;

/// Where the cause of a problem lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A part of the sidecar is degraded. These problems are also its `remarks`.
    Sidecar,
    /// A listener or the mesh cannot use its backends as configured.
    Backend,
    /// The application fails or rejects calls, or uses a part in a way that gains nothing.
    Application,
    /// A policy, pod or workload. Only the operator sees these.
    Cluster,
}

macro_rules! codes {
    ($($origin:ident { $($code:ident: $severity:ident, $section:literal, $predicate:literal;)+ })+) => {
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Code {
            $($($code,)+)+
            /// A problem without a code of its own, or with one that only a newer sidecar knows.
            #[default]
            #[serde(other)]
            Impaired,
        }

        impl Code {
            pub const ALL: &[Self] = &[$($(Self::$code,)+)+ Self::Impaired];

            fn describe(self) -> (Origin, Severity, &'static str, &'static str) {
                match self {
                    $($(Self::$code => (Origin::$origin, Severity::$severity, $section, $predicate),)+)+
                    Self::Impaired => (Origin::Sidecar, Severity::Error, "a-sidecar-is-degraded", "is degraded"),
                }
            }
        }
    };
}

// Each code has its usual severity, its section of the Troubleshooting page, and the end of its title.
codes! {
    Sidecar {
        NoIdentity: Error, "a-sidecar-is-degraded", "has no identity";
        Overloaded: Error, "a-sidecar-is-degraded", "is overloaded";
        DiscoveryFailing: Error, "a-sidecar-is-degraded", "cannot discover backends";
        MeshDegraded: Error, "a-sidecar-is-degraded", "is degraded";
        FileOutdated: Error, "a-sidecar-is-degraded", "is not up to date";
        CredentialsUnavailable: Error, "a-sidecar-is-degraded", "has no valid credentials";
        CertificateUnavailable: Error, "a-sidecar-is-degraded", "cannot get a certificate";
        CertificateExpiring: Warning, "a-sidecar-is-degraded", "must be renewed";
        LoginUnavailable: Error, "a-sidecar-is-degraded", "cannot log users in";
        CanaryWithdrawn: Error, "a-sidecar-is-degraded", "has withdrawn a canary";
        CacheDegraded: Error, "responses-are-not-cached", "is degraded";
        StoreFull: Error, "the-key-value-store", "is full";
        StoreIsolated: Error, "the-key-value-store", "is cut off from its peers";
        StoreBucketFailing: Error, "the-key-value-store", "cannot use its bucket";
    }
    Backend {
        ListenerRejected: Error, "backends", "cannot be opened";
        NoBackends: Error, "backends", "has no healthy backend";
        BackendsDown: Warning, "backends", "has unhealthy backends";
        HealthCheckRejected: Warning, "backends", "has a failing health check";
        CallsNotDelivered: Error, "requests-fail", "cannot reach its backends";
        CallsRejected: Warning, "requests-fail", "rejects calls";
        NoRoute: Error, "requests-fail", "has no route for its calls";
        SignatureRejected: Error, "requests-fail", "has its signatures rejected";
        ClusterIpsBypassed: Warning, "platforms", "is bypassed";
        KernelFeatureMissing: Warning, "platforms", "is missing";
    }
    Application {
        ServerErrors: Warning, "requests-fail", "is failing";
        ClientErrors: Warning, "requests-fail", "rejects requests";
        CallsAbandoned: Warning, "requests-fail", "does not respond in time";
        ConnectionsRefused: Warning, "connection-refused", "refuses or drops connections";
        S3ClientConflict: Warning, "requests-fail", "conflicts with the policy's s3";
        CacheMisses: Warning, "responses-are-not-cached", "rarely hits";
        StoreCommandRefused: Warning, "the-key-value-store", "refuses Redis commands";
        StoreErrors: Warning, "the-key-value-store", "answers with errors";
    }
    Cluster {
        OutOfMemory: Error, "the-sidecar-restarts", "ran out of memory";
        SidecarCrashing: Error, "the-sidecar-restarts", "keeps exiting";
        PodNotReady: Warning, "a-pod-does-not-start", "is not ready";
        NoReport: Warning, "a-sidecar-is-degraded", "did not report";
        MisplacedOptIn: Error, "a-pod-has-no-sidecar", "has an opt-in without effect";
        PodsMissed: Warning, "a-pod-has-no-sidecar", "has pods without a sidecar";
        PodsOutdated: Warning, "a-policy-is-not-ready", "has pods with an outdated sidecar";
        PodsRejected: Error, "a-pod-is-rejected", "cannot create pods";
        PolicyNotReady: Error, "a-policy-is-not-ready", "is not ready";
        PolicyWarning: Warning, "a-policy-is-not-ready", "needs attention";
        S3CacheUnused: Warning, "responses-are-not-cached", "does not use its S3 cache";
        NoEndpoints: Warning, "connection-refused", "has no endpoints";
        CallsDenied: Error, "the-mesh", "is denied";
        PlaintextRejected: Error, "the-mesh", "is denied";
        PlaintextCalls: Warning, "the-mesh", "calls in plaintext";
        RedirectUnavailable: Warning, "the-mesh", "is not redirected";
    }
}

impl Code {
    pub fn origin(self) -> Origin {
        self.describe().0
    }

    pub fn severity(self) -> Severity {
        self.describe().1
    }

    /// Returns the section of the manual that explains the code.
    pub fn manual_section(self) -> String {
        format!("docs/operations/troubleshooting.md#{}", self.describe().2)
    }

    /// Completes a title that starts with the problem's subject.
    pub fn predicate(self) -> &'static str {
        self.describe().3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_code_is_explained_in_its_section() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operations/troubleshooting.md");
        let page = std::fs::read_to_string(path).unwrap();
        for code in Code::ALL {
            let link = code.manual_section();
            let is_linked = |section: &&str| {
                let heading = section.lines().next().unwrap().to_lowercase().replace(' ', "-");
                link.ends_with(&format!("#{heading}"))
            };
            let section = page.split("\n## ").find(is_linked).unwrap_or_else(|| panic!("{link} is missing"));
            assert!(section.contains(&format!("`{code:?}`")), "{link} does not explain {code:?}");
        }
    }

    #[test]
    fn unknown_code_is_accepted() {
        assert_eq!(serde_json::from_str::<Code>("\"Newer\"").unwrap(), Code::Impaired);
    }
}
