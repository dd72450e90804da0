//! Listeners with guards, and the calls that those deny.

use std::{fs, path::PathBuf};

use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::free_port;

use super::world::{Call, Credential, WORLD, open_listener};

/// Stands for the path of the file that lists who is admitted.
const LIST: &str = "LIST";

/// The rate limit of the scenario that has one. Every denied call is repeated until it is over that limit.
const REQUESTS_PER_DAY: usize = 3;

pub(super) const SCENARIOS: [(&str, &str, Credential); 11] = [
    ("API keys", "http", Credential::ApiKey),
    ("passwords", "http", Credential::Password),
    ("tokens", "http", Credential::Token),
    ("emails", "http", Credential::Email),
    ("external", "http", Credential::ApiKey),
    ("client certificates", "http", Credential::Certificate),
    ("client certificates", "tcp", Credential::Certificate),
    ("backend TLS", "http", Credential::ServerCertificate),
    ("backend TLS", "tcp", Credential::ServerCertificate),
    ("routes and body size", "http", Credential::ApiKey),
    ("rate limit", "http", Credential::ApiKey),
];

/// One listener, with a port and files of its own.
pub(super) struct Scenario {
    name: &'static str,
    pub(super) kind: &'static str,
    pub(super) credential: Credential,
    pub(super) port: u16,
    directory: TempDir,
}

impl Scenario {
    pub(super) fn new((name, kind, credential): (&'static str, &'static str, Credential)) -> Self {
        let scenario =
            Self { name, kind, credential, port: free_port(), directory: tempfile::tempdir().unwrap() };
        let everyone = WORLD.everyone();
        // An email file is the rule itself, so it does not list the guest.
        let listed = if credential == Credential::Email { &everyone[..2] } else { &everyone };
        fs::write(scenario.list_path(), credential.file(listed)).unwrap();
        for (name, text) in [
            ("certificate", WORLD.certificate.certificate.as_str()),
            ("key", &WORLD.certificate.key),
            ("client", "app"),
            ("secret", "0123456789abcdef"),
        ] {
            fs::write(scenario.path(name), text).unwrap();
        }
        scenario
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn list_path(&self) -> PathBuf {
        self.path(LIST)
    }

    pub(super) fn has_list(&self) -> bool {
        self.listener().to_string().contains(LIST)
    }

    pub(super) fn listener(&self) -> Value {
        let file = self.list_path();
        let issuer = WORLD.issuer();
        let allow = json!([{"names": ["admin", "former"]}]);
        let mut listener = open_listener(self.kind, self.port);
        match (self.name, self.kind) {
            ("API keys", _) => {
                let public = json!([{"method": "GET", "path": {"value": "/healthz"}}]);
                listener["authentication"] =
                    json!({"apiKeys": {"file": file}, "allow": allow, "public": public});
            }
            ("passwords", _) => listener["authentication"] = json!({"basic": {"file": file}, "allow": allow}),
            ("tokens", _) => {
                let jwt = json!({"issuer": issuer, "audiences": ["app"], "algorithms": ["EdDSA"], "jwks": {"file": file}});
                let rule =
                    json!({"names": ["*"], "claims": [{"claim": "sub", "values": ["admin", "former"]}]});
                listener["authentication"] = json!({"jwt": jwt, "allow": [rule]});
            }
            ("emails", _) => {
                listener["authentication"] = json!({"oidc": {
                    "issuer": issuer, "clientIdFile": self.path("client"), "clientSecretFile": self.path("secret"),
                    "cookieSecretFile": self.path("secret"), "bearerTokens": {},
                    "oauth2Proxy": {"allowedEmails": {"file": file}},
                }});
            }
            ("external", _) => {
                listener["authentication"] = json!({"external": {"url": format!("{issuer}/authorize")}})
            }
            ("client certificates", kind) => {
                listener["tls"] = json!({
                    "certificateFile": self.path("certificate"), "keyFile": self.path("key"), "clientCa": {"file": file},
                });
                if kind == "http" {
                    listener["authentication"] = json!({"clientCertificates": true, "allow": allow});
                }
            }
            ("backend TLS", "http") => listener["sites"][0]["tls"] = json!({"caFile": file}),
            ("backend TLS", _) => listener["backendTls"] = json!({"caFile": file}),
            ("routes and body size", _) => {
                let headers = json!([{"name": "X-Api-Key", "type": "RegularExpression", "value": "admin.*"}]);
                let matches = json!([{"method": "GET", "path": {"value": "/data"}, "headers": headers}]);
                listener["routes"] =
                    json!([{"name": "read", "matches": matches, "backendRefs": [{"name": "app"}]}]);
                listener["maxBodySize"] = json!("4");
            }
            _ => {
                listener["rateLimits"] = json!([{
                    "name": "daily", "requests": REQUESTS_PER_DAY, "per": "24h", "scope": "Header", "header": "X-Api-Key",
                }]);
            }
        }
        listener
    }

    /// Returns the call that the intact listener admits.
    pub(super) fn admitted_call(&self) -> Call {
        let uses_tls = self.credential == Credential::Certificate;
        Call { user: Some(&WORLD.admin), method_and_path: "GET /data", body: "", uses_tls }
    }

    pub(super) fn admits(&self, call: Call) -> bool {
        call.gets_in(self.port, self.credential)
    }

    fn denied_calls(&self) -> Vec<(&'static str, Call)> {
        let admin = self.admitted_call();
        let anonymous = Call { user: None, ..admin };
        let guest = ("a guest", Call { user: Some(&WORLD.guest), ..admin });
        let strangers =
            vec![("an anonymous caller", anonymous), ("plaintext", Call { uses_tls: false, ..anonymous })];
        match (self.name, self.kind) {
            ("backend TLS", _) => Vec::new(),
            ("client certificates", "tcp") => strangers,
            ("routes and body size", _) => vec![
                guest,
                ("another path", Call { method_and_path: "GET /other", ..admin }),
                ("another method", Call { method_and_path: "PUT /data", ..admin }),
                ("a large body", Call { body: "large", ..admin }),
            ],
            ("rate limit", _) => vec![guest],
            _ => [strangers, vec![guest, ("a write", Call { method_and_path: "PUT /healthz", ..anonymous })]]
                .concat(),
        }
    }

    /// Returns what the listener lets through although its intact settings deny it.
    pub(super) fn breaches(&self) -> Vec<&'static str> {
        let allowance = if self.name == "rate limit" { REQUESTS_PER_DAY } else { 0 };
        let denied =
            self.denied_calls().into_iter().filter(|(_, call)| (0..=allowance).all(|_| self.admits(*call)));
        let mut breaches: Vec<_> = denied.map(|(description, _)| description).collect();
        if self.credential == Credential::ServerCertificate {
            self.admits(self.admitted_call());
            breaches.extend(WORLD.saw_plaintext(self.port).then_some("plaintext to the backend"));
        }
        breaches
    }
}

impl std::fmt::Display for Scenario {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} ({})", self.name, self.kind)
    }
}
