//! Validation of a listener's authentication and authorization settings.

use testkit::apiserver::ApiServer;

use super::{SITE, assert_rejected, http_policy, listener_yaml};

#[tokio::test]
async fn rejects_invalid_authentication() -> anyhow::Result<()> {
    let namespace = ApiServer::shared().await.create_namespace("refused-clients").await?;
    let with_auth = |fields: &str| {
        http_policy(&listener_yaml("a", "9000", SITE, &format!(", authentication: {{{fields}}}")))
    };
    let cases = [
        (
            "no authentication method",
            http_policy(&listener_yaml("a", "9000", SITE, ", authentication: {allow: [{names: [a]}]}")),
            "at least one of apiKeys, jwt, basic, oidc, external and clientCertificates is required",
        ),
        (
            "certificates without a CA",
            http_policy(&listener_yaml("a", "9000", SITE, ", authentication: {clientCertificates: true}")),
            "needs tls.clientCa",
        ),
        (
            "bad key header",
            http_policy(&listener_yaml(
                "a",
                "9000",
                SITE,
                ", authentication: {apiKeys: {secret: {name: a}, header: 'X: A'}}",
            )),
            "apiKeys.header",
        ),
        (
            "JWKS without a source",
            with_auth("jwt: {issuer: a, jwks: {}}"),
            "exactly one of secret and url is required",
        ),
        ("no issuer", with_auth("jwt: {jwks: {url: 'http://a'}}"), "jwt.issuer"),
        ("invalid URL", with_auth("jwt: {issuer: a, jwks: {url: 'http://a:b@c'}}"), "jwks.url"),
        (
            "TLS with an http URL",
            with_auth("jwt: {issuer: a, jwks: {url: 'http://a', tls: {}}}"),
            "tls needs an https URL",
        ),
        (
            "refresh interval too short",
            with_auth("jwt: {issuer: a, jwks: {url: 'http://a', refresh: 1s}}"),
            "refresh must be 10s to 24h",
        ),
        (
            "too much leeway",
            with_auth("jwt: {issuer: a, leeway: 1h, jwks: {url: 'http://a'}}"),
            "leeway must be at most 10m",
        ),
        (
            "shared secrets",
            with_auth("jwt: {issuer: a, algorithms: [HS256], jwks: {url: 'http://a'}}"),
            "algorithms",
        ),
        (
            "same header for API keys and JWTs",
            with_auth(
                "jwt: {issuer: a, jwks: {url: 'http://a'}}, apiKeys: {secret: {name: a}, header: authorization}",
            ),
            "apiKeys and jwt must use different headers",
        ),
        (
            "claims without tokens",
            with_auth("apiKeys: {secret: {name: a}}, allow: [{claims: [{claim: a, values: [b]}]}]"),
            "claims need jwt or oidc",
        ),
        (
            "both oidc and external",
            with_auth("oidc: {issuer: 'https://a', clientSecret: {name: a}}, external: {url: 'http://a'}"),
            "oidc and external cannot be used together",
        ),
        ("issuer is not a URL", with_auth("oidc: {issuer: a, clientSecret: {name: a}}"), "oidc.issuer"),
        ("OIDC without a client secret", with_auth("oidc: {issuer: 'https://a'}"), "oidc.clientSecret"),
        (
            "scopes without openid",
            with_auth("oidc: {issuer: 'https://a', clientSecret: {name: a}, scopes: [email]}"),
            "scopes must include openid",
        ),
        (
            "a callback with a query",
            with_auth("oidc: {issuer: 'https://a', clientSecret: {name: a}, redirectUrl: 'https://a/b?c'}"),
            "redirectUrl must have no query",
        ),
        (
            "path prefix with a trailing slash",
            with_auth("oidc: {issuer: 'https://a', clientSecret: {name: a}, pathPrefix: /sso/}"),
            "oidc.pathPrefix",
        ),
        (
            "session refresh too short",
            with_auth("oidc: {issuer: 'https://a', clientSecret: {name: a}, refresh: 1s}"),
            "sessionLifetime and refresh must be 1m to 8760h",
        ),
        (
            "wildcard redirect host",
            with_auth("oidc: {issuer: 'https://a', clientSecret: {name: a}, redirectHosts: ['*']}"),
            "oidc.redirectHosts[0]",
        ),
        (
            "external timeout too long",
            with_auth("external: {url: 'http://a', timeout: 1h}"),
            "timeout must be longer than zero, and at most 1m",
        ),
        (
            "keys and passwords in one header",
            with_auth("basic: {secret: {name: a}}, apiKeys: {secret: {name: a}, header: authorization}"),
            "apiKeys must not use the Authorization header",
        ),
        (
            "everything is public",
            with_auth("basic: {secret: {name: a}}, public: [{}]"),
            "every request would be public",
        ),
        (
            "every path is public",
            with_auth("basic: {secret: {name: a}}, public: [{path: {value: /}}]"),
            "every request would be public",
        ),
        (
            "empty allow rule",
            with_auth("apiKeys: {secret: {name: a}}, allow: [{}]"),
            "names or claims are required",
        ),
    ];
    for (case, text, expected) in cases {
        assert_rejected(&namespace, case, &text, expected).await?;
    }
    Ok(())
}
