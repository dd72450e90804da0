//! Converts a listener's authentication, tracing, cache and AWS settings to their `SidecarConfig` form.

use crds::{
    config::{
        AllowRule, ApiKeys, ApiKeysFile, ApiKeysSettings, Authentication, AwsCredentials, AwsKeyFiles,
        AwsSigv4, Cache, CacheFill, ClaimRule, FillKeySettings, HeadersFile, Jwks, JwksFile, Jwt, KvBucket,
        LocalCache, Oidc, OidcClientFiles, PasswordsFile, TraceExport, Tracing,
    },
    names::{aws, policy_label, volumes},
    policy::{
        ACCESS_KEY_FIELD, AuthenticationSpec, AwsCredentialsSpec, AwsSigv4Spec, CLIENT_ID_FIELD,
        CLIENT_SECRET_FIELD, COOKIE_SECRET_FIELD, CacheSpec, ENCRYPTION_KEY_FIELD, JwtSpec, KvBucketSpec,
        OidcSpec, SECRET_KEY_FIELD, SecretReference, TracingSpec,
    },
};
use validation::find_missing_allow;

use super::{SecretRefs, tls};

pub(super) fn convert_authentication<'a>(
    spec: &'a AuthenticationSpec,
    secrets: &mut SecretRefs<'a>,
) -> Authentication {
    let api_keys = spec.api_keys.as_ref().map(|ApiKeysSettings { source, header }| {
        let file = secrets.require_file(&source.secret.name, &source.secret.key);
        ApiKeys { source: ApiKeysFile { file }, header: header.clone() }
    });
    let basic = spec.basic.as_ref();
    Authentication {
        api_keys,
        jwt: spec.jwt.as_ref().map(|jwt| self::convert_jwt(jwt, secrets)),
        basic: basic.map(|basic| PasswordsFile {
            file: secrets.require_file(&basic.secret.name, &basic.secret.key),
            always_allowed: false,
        }),
        oidc: spec.oidc.as_ref().map(|oidc| self::convert_oidc(oidc, secrets)),
        external: spec.external.as_ref().map(|external| {
            external.with_tls(external.tls.as_ref().map(|tls| tls::convert_server_tls(tls, secrets)))
        }),
        client_certificates: spec.client_certificates,
        allow: find_missing_allow(spec).map_or_else(|| spec.allow.clone(), |_| vec![rule_for_nobody()]),
        public: spec.public.clone(),
    }
}

/// Returns a rule that no client matches, because no verified token has this issuer. A configuration without the
/// required rules would be invalid, and running sidecars would keep the one that admits everyone.
fn rule_for_nobody() -> AllowRule {
    let claim =
        ClaimRule { claim: "iss".to_owned(), values: vec!["nobody: the policy lacks allow".to_owned()] };
    AllowRule { names: Vec::new(), claims: vec![claim] }
}

fn convert_oidc<'a>(spec: &'a OidcSpec, secrets: &mut SecretRefs<'a>) -> Oidc {
    let mut file = |key| secrets.require_file(&spec.client.client_secret.name, key);
    let client = OidcClientFiles {
        client_id_file: file(CLIENT_ID_FIELD),
        client_secret_file: file(CLIENT_SECRET_FIELD),
        cookie_secret_file: file(COOKIE_SECRET_FIELD),
        oauth2_proxy: None,
    };
    spec.with_client_and_tls(client, spec.tls.as_ref().map(|tls| tls::convert_server_tls(tls, secrets)))
}

fn convert_jwt<'a>(spec: &'a JwtSpec, secrets: &mut SecretRefs<'a>) -> Jwt {
    let file = spec.jwks.source.secret.as_ref().map(|secret| secrets.require_file(&secret.name, &secret.key));
    spec.with_jwks(Jwks {
        source: JwksFile { file },
        url: spec.jwks.url.clone(),
        tls: spec.jwks.tls.as_ref().map(|tls| tls::convert_server_tls(tls, secrets)),
        refresh: spec.jwks.refresh,
    })
}

pub(super) fn convert_tracing<'a>(spec: &'a TracingSpec, secrets: &mut SecretRefs<'a>) -> Tracing {
    let export = spec.export.as_ref().map(|export| {
        let path =
            export.headers.secret.as_ref().map(|secret| secrets.require_file(&secret.name, &secret.key));
        TraceExport {
            url: export.url.clone(),
            tls: export.tls.as_ref().map(|tls| tls::convert_server_tls(tls, secrets)),
            headers: HeadersFile { path },
            service_name: export.service_name.clone(),
        }
    });
    Tracing { sample_one_in: spec.sample_one_in, export }
}

/// Returns the name of a cache in a configuration. It includes the namespace, so that policies can share a bucket.
pub(crate) fn cache_name(namespace: &str, name: &str) -> String {
    format!("sidecar.{namespace}.{}", policy_label(name))
}

/// Converts the S3 cache settings. The cache has the policy's name until the resolver gives it its own. The
/// credential files are optional. Without them, the cache uses the pod's own identity or caches nothing.
pub(super) fn convert_cache<'a>(
    spec: &'a CacheSpec,
    namespace: &str,
    policy: &str,
    secrets: &mut SecretRefs<'a>,
) -> Cache {
    let secret = spec.credentials_secret.as_ref();
    let mut file = |key| secret.map(|secret| secrets.optional_file(&secret.name, key));
    let mut settings = spec.settings.clone();
    if let Some(disk) = settings.disk_tier().filter(|disk| disk.directory.is_none()) {
        settings.local = Some(LocalCache { directory: Some(volumes::CACHE_PATH.to_owned()), ..disk });
    }
    Cache {
        settings,
        name: cache_name(namespace, policy),
        access_key_file: file(ACCESS_KEY_FIELD),
        secret_key_file: file(SECRET_KEY_FIELD),
        seal_key_file: file(ENCRYPTION_KEY_FIELD).unwrap_or_default(),
        ca_file: spec.ca_secret.as_ref().map(|secret| secrets.require_ca_file(secret)),
        group: None,
        fill: spec.fill.as_ref().map(|CacheFill { aws_sigv4: key }| CacheFill {
            aws_sigv4: FillKeySettings {
                region: key.region.clone(),
                keys: convert_aws_keys(key.keys.credentials_secret.as_ref(), secrets),
            },
        }),
        inline_keys: None,
    }
}

pub(super) fn convert_sigv4<'a>(spec: &'a AwsSigv4Spec, secrets: &mut SecretRefs<'a>) -> AwsSigv4 {
    spec.with_keys(convert_aws_keys(spec.keys.credentials_secret.as_ref(), secrets))
}

fn convert_aws_keys<'a>(secret: Option<&'a SecretReference>, secrets: &mut SecretRefs<'a>) -> AwsKeyFiles {
    let mut file = |key| secret.map(|secret| secrets.require_file(&secret.name, key));
    AwsKeyFiles { access_key_file: file(ACCESS_KEY_FIELD), secret_key_file: file(SECRET_KEY_FIELD) }
}

impl<'a> super::ListenerConverter<'a> {
    pub(crate) fn convert_kv_bucket(&mut self, spec: &'a KvBucketSpec) -> KvBucket {
        let secret = &spec.credentials_secret.name;
        KvBucket {
            settings: spec.settings.clone(),
            seal_key_file: self.secrets.require_file(secret, ENCRYPTION_KEY_FIELD),
            access_key_file: Some(self.secrets.optional_file(secret, ACCESS_KEY_FIELD)),
            secret_key_file: Some(self.secrets.optional_file(secret, SECRET_KEY_FIELD)),
            ca_file: spec.ca_secret.as_ref().map(|secret| self.secrets.require_ca_file(secret)),
        }
    }

    /// Converts the settings for the AWS credentials served to the pod's containers.
    pub(crate) fn convert_aws_credentials(&mut self, spec: &'a AwsCredentialsSpec) -> AwsCredentials {
        AwsCredentials {
            settings: spec.settings.clone(),
            token_file: format!("{}/{}", volumes::TOKEN_PATH, aws::TOKEN_FILE),
            authorization_file: format!("{}/{}", volumes::CREDENTIALS_PATH, aws::AUTHORIZATION_FILE),
            // In every release, the sidecar's default mode for this volume lets all containers read the file.
            authorization_mode: None,
            ca_file: spec.ca_secret.as_ref().map(|secret| self.secrets.require_ca_file(secret)),
        }
    }
}

#[cfg(test)]
mod tests {
    use crds::names::absolute_secret_path;
    use serde_json::json;

    use super::*;
    use crate::resolve::{ineffective::setting_errors, validate::policy_errors};

    #[test]
    fn secrets_become_mounted_files() {
        let spec = json!({
            "apiKeys": {"secret": {"name": "clients"}},
            "jwt": {
                "issuer": "https://login.example.com", "audiences": ["app"], "forward": false, "algorithms": ["ES256"],
                "jwks": {"secret": {"name": "login"}}, "claimHeaders": [{"claim": "sub", "header": "X-User"}],
            },
            "allow": [{"claims": [{"claim": "scope", "values": ["write"]}]}],
        });
        let converted =
            convert_authentication(&serde_json::from_value(spec).unwrap(), &mut SecretRefs::default());
        let expected = json!({
            "apiKeys": {"file": absolute_secret_path("clients", "keys"), "header": "X-Api-Key"},
            "jwt": {
                "issuer": "https://login.example.com", "audiences": ["app"], "forward": false, "algorithms": ["ES256"],
                "jwks": {"file": absolute_secret_path("login", "jwks.json"), "refresh": "5m"}, "leeway": "30s",
                "header": "Authorization", "claimHeaders": [{"claim": "sub", "header": "X-User"}],
            },
            "clientCertificates": false,
            "allow": [{"claims": [{"claim": "scope", "values": ["write"]}]}],
        });
        assert_eq!(serde_json::to_value(converted).unwrap(), expected);
        let spec = json!({
            "basic": {"secret": {"name": "people"}}, "external": {"url": "https://a", "tls": {"caSecret": {"name": "ca"}}},
            "oidc": {"issuer": "https://login.example.com", "clientSecret": {"name": "login"}, "refresh": "1h"},
            "public": [{"method": "OPTIONS"}],
        });
        let login =
            convert_authentication(&serde_json::from_value(spec).unwrap(), &mut SecretRefs::default());
        let expected = json!({
            "basic": {"file": absolute_secret_path("people", "auth")}, "clientCertificates": false, "public": [{"method": "OPTIONS"}],
            "external": {
                "url": "https://a", "timeout": "5s", "tls": {"caFile": absolute_secret_path("ca", "ca.crt"), "insecureSkipVerify": false},
            },
            "oidc": {
                "issuer": "https://login.example.com", "refresh": "1h", "sessionLifetime": "168h",
                "clientIdFile": absolute_secret_path("login", "client-id"), "clientSecretFile": absolute_secret_path("login", "client-secret"),
                "cookieSecretFile": absolute_secret_path("login", "cookie-secret"),
            },
        });
        assert_eq!(serde_json::to_value(login).unwrap(), expected);
        let spec = json!({"export": {
            "url": "https://collector:4318/v1/traces", "tls": {"caSecret": {"name": "ca"}}, "headersSecret": {"name": "keys"},
        }});
        let export = convert_tracing(&serde_json::from_value(spec).unwrap(), &mut SecretRefs::default())
            .export
            .unwrap();
        assert_eq!(export.headers.path, Some(absolute_secret_path("keys", "headers")));
        assert_eq!(export.tls.unwrap().ca_file, Some(absolute_secret_path("ca", "ca.crt")));
        assert_eq!(export.service_name, "sidecar");
        let spec = json!({"endpoint": "http://minio", "bucket": "cache01", "credentialsSecret": {"name": "store"}, "minSize": "2Mi"});
        let cache =
            convert_cache(&serde_json::from_value(spec).unwrap(), "shop", "web", &mut SecretRefs::default());
        assert_eq!(cache.name, "sidecar.shop.web");
        assert_eq!(cache.seal_key_file, absolute_secret_path("store", "sealKey"));
        assert_eq!(cache.settings.min_size.bytes(), 2 << 20);
    }

    #[test]
    fn open_issuer_without_allow_admits_nobody() {
        let convert = |allow: serde_json::Value| {
            let oidc = json!({"issuer": "https://accounts.google.com", "clientSecret": {"name": "login"}});
            let listener = json!({
                "name": "app", "port": 8080, "authentication": {"oidc": oidc, "allow": allow},
                "sites": [{"name": "main", "backends": [{"addresses": ["127.0.0.1:3000"]}]}],
            });
            let spec = serde_json::from_value(json!({"http": [listener]})).unwrap();
            let policy = crds::policy::SidecarPolicy::new("app", spec);
            assert_eq!(policy_errors(&policy), [""; 0], "running sidecars must accept the configuration");
            let settings = policy.spec.http[0].authentication.as_ref().unwrap();
            let errors = setting_errors(&policy.spec).into_iter().map(|error| error.path);
            (json!(convert_authentication(settings, &mut SecretRefs::default()).allow), errors.collect())
        };
        let nobody = json!([{"claims": [{"claim": "iss", "values": ["nobody: the policy lacks allow"]}]}]);
        assert_eq!(convert(json!([])), (nobody, vec!["spec.http[0].authentication.allow".to_owned()]));
        let everyone = json!([{"names": ["*"]}]);
        assert_eq!(convert(everyone.clone()), (everyone, Vec::new()));
    }
}
