//! Validation of HTTP routes, and that they are stored exactly as written.

use crds::policy::SidecarPolicy;
use kube::{
    Api,
    api::{ApiResource, DynamicObject},
};
use serde_json::json;
use testkit::apiserver::ApiServer;

use super::{POLICY_HEADER, apply, assert_rejected};

/// Returns a policy with the sites `one` and `two` and a single route with `fields`.
fn route_policy(fields: &str) -> String {
    let site = |name: &str| format!("{{name: {name}, backends: [{{service: {{name: {name}, port: 80}}}}]}}");
    let sites = format!("[{}, {}]", site("one"), site("two"));
    format!(
        "{POLICY_HEADER}spec:\n  http:\n  - {{name: web, port: 8080, sites: {sites}, routes: [{{name: r, {fields}}}]}}\n"
    )
}

/// Like [`route_policy`], with authentication on the listener.
fn route_policy_with_auth(fields: &str, authentication: &str) -> String {
    route_policy(fields).replace("port: 8080,", &format!("port: 8080, authentication: {{{authentication}}},"))
}

fn filter_policy(fields: &str) -> String {
    route_policy(&format!("filters: [{{{fields}}}]"))
}

fn rewrite_policy(path: &str, extra: &str) -> String {
    route_policy(&format!("{extra}filters: [{{type: URLRewrite, urlRewrite: {{path: {{{path}}}}}}}]"))
}

#[tokio::test]
async fn rejects_invalid_routes() -> anyhow::Result<()> {
    let namespace = ApiServer::shared().await.create_namespace("refused-routes").await?;
    let redirect = "filters: [{type: RequestRedirect, requestRedirect: {port: 81}}]";
    let cases = [
        (
            "unknown site",
            route_policy("backendRefs: [{name: three}]"),
            "must name one of the listener's sites",
        ),
        (
            "namespace without port",
            route_policy("backendRefs: [{name: one, namespace: two}]"),
            "or a Service with its port",
        ),
        (
            "CORS origin",
            filter_policy("type: CORS, cors: {allowOrigins: ['https://a/b']}"),
            "allowOrigins[0]",
        ),
        (
            "backend filter",
            route_policy("backendRefs: [{name: one, filters: [{type: Other}]}]"),
            "filters[0].type",
        ),
        ("weight", route_policy("backendRefs: [{name: one, weight: 1000001}]"), "backendRefs[0].weight"),
        (
            "path without slash",
            route_policy("matches: [{path: {value: v2}}]"),
            "must be a path that begins with /",
        ),
        (
            "path with dots",
            route_policy("matches: [{path: {value: /a/../b}}]"),
            "must be a path that begins with /",
        ),
        (
            "path with query",
            route_policy("matches: [{path: {type: Exact, value: '/a?b'}}]"),
            "without //, /../, query",
        ),
        (
            "invalid path regex",
            route_policy("matches: [{path: {type: RegularExpression, value: '/('}}]"),
            "matches[0].path",
        ),
        (
            "invalid header regex",
            route_policy("matches: [{headers: [{name: a, type: RegularExpression, value: '('}]}]"),
            "matches[0].headers[0]",
        ),
        ("method", route_policy("matches: [{method: get}]"), "matches[0].method"),
        (
            "header twice",
            route_policy("matches: [{headers: [{name: a, value: b}, {name: a, value: c}]}]"),
            "headers[1]",
        ),
        ("filter without settings", filter_policy("type: URLRewrite"), "the field that matches its type"),
        (
            "settings of another filter",
            filter_policy("type: URLRewrite, requestRedirect: {port: 81}"),
            "the field that matches its type",
        ),
        ("unknown filter", filter_policy("type: ExtensionRef"), "filters[0].type"),
        (
            "mirror fraction above 1",
            filter_policy(
                "type: RequestMirror, requestMirror: {backendRef: {name: two}, fraction: {numerator: 101}}",
            ),
            "fraction must not be more than 1",
        ),
        (
            "two redirects",
            route_policy(&redirect.replace("]", &redirect.replace("filters: [", ", "))),
            "two filters of the same type",
        ),
        (
            "redirect to backends",
            route_policy(&format!("{redirect}, backendRefs: [{{name: one}}]")),
            "which sends nothing to backends",
        ),
        (
            "redirect and rewrite",
            route_policy(&redirect.replace("]", ", {type: URLRewrite, urlRewrite: {hostname: a}}]")),
            "must be neither rewritten nor mirrored",
        ),
        (
            "prefix rewrite without a prefix match",
            rewrite_policy(
                "type: ReplacePrefixMatch, replacePrefixMatch: /a",
                "matches: [{path: {type: Exact, value: /b}}], ",
            ),
            "needs matches of type PathPrefix",
        ),
        (
            "path of another type",
            rewrite_policy("type: ReplaceFullPath, replacePrefixMatch: /a", ""),
            "the field that matches its type",
        ),
        (
            "path with a query",
            rewrite_policy("type: ReplaceFullPath, replaceFullPath: '/a?b'", ""),
            "replaceFullPath",
        ),
        (
            "framing",
            filter_policy("type: RequestHeaderModifier, requestHeaderModifier: {remove: [Content-Length]}"),
            "cannot be changed",
        ),
        (
            "newline in a header value",
            filter_policy(
                "type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: \"b\\nc\"}]}",
            ),
            "set[0].value",
        ),
        ("split by nothing", route_policy("splitBy: {}"), "exactly one of user, header and cookie"),
        (
            "split by two",
            route_policy("splitBy: {header: a, cookie: b}"),
            "exactly one of user, header and cookie",
        ),
        (
            "split by users and a cookie",
            route_policy_with_auth("splitBy: {user: true, cookie: b}", "basic: {secret: {name: a}}"),
            "exactly one of user, header and cookie",
        ),
        (
            "split by no user",
            route_policy_with_auth("splitBy: {user: false}", "basic: {secret: {name: a}}"),
            "splitBy.user",
        ),
        (
            "split by user without authentication",
            route_policy("splitBy: {user: true}"),
            "splitBy.user needs authentication that identifies users",
        ),
        (
            "split by users without names",
            route_policy_with_auth("splitBy: {user: true}", "external: {url: 'http://a'}"),
            "splitBy.user needs authentication that identifies users",
        ),
        ("no matches", route_policy("matches: []"), "routes[0].matches"),
    ];
    for (case, text, expected) in cases {
        assert_rejected(&namespace, case, &text, expected).await?;
    }
    Ok(())
}

#[tokio::test]
async fn route_is_stored_without_defaults() -> anyhow::Result<()> {
    let server = ApiServer::shared().await;
    let namespace = server.create_namespace("routes").await?;
    let route = json!({
        "name": "r",
        "matches": [{
            "path": {"value": "/v2"},
            "headers": [{"name": "a", "value": "b"}],
            "queryParams": [{"name": "c", "type": "RegularExpression", "value": "d+"}],
        }],
        "filters": [{"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}}}],
        "backendRefs": [{"name": "one", "weight": 90}, {"name": "two"}, {"name": "three", "namespace": "b", "port": 80}, {"name": "three", "namespace": "b", "port": 81}],
        "splitBy": {"cookie": "user"},
        "timeouts": {"request": "0s"},
    });
    let output = apply(&namespace, &route_policy("X").replace("{name: r, X}", &route.to_string())).await?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let resource = ApiResource::erase::<SidecarPolicy>(&());
    let policies = Api::<DynamicObject>::namespaced_with(server.client().await?, &namespace, &resource);
    assert_eq!(policies.get("data").await?.data["spec"]["http"][0]["routes"], json!([route]));
    Ok(())
}

#[tokio::test]
async fn split_by_user_accepts_every_auth_method() -> anyhow::Result<()> {
    let namespace = ApiServer::shared().await.create_namespace("splits").await?;
    let refs = "backendRefs: [{name: one}, {name: two}]";
    for authentication in [
        "apiKeys: {secret: {name: a}}",
        "basic: {secret: {name: a}}",
        "jwt: {issuer: a, audiences: [b], jwks: {url: 'http://a'}}",
        "oidc: {issuer: 'https://a', clientSecret: {name: a}}",
        "external: {url: 'http://a', responseHeaders: [X-User]}",
        "clientCertificates: true}, tls: {certificateSecret: {name: a}, clientCa: {secret: {name: a}}",
    ] {
        let text = route_policy_with_auth(&format!("splitBy: {{user: true}}, {refs}"), authentication);
        let output = apply(&namespace, &text).await?;
        let error = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(output.status.success() && error.is_empty(), "{authentication}: {error}");
    }
    Ok(())
}
