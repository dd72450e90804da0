//! Validation of an HTTP listener's rate limits, tracing and authentication.

use std::collections::HashMap;

use crds::{
    config::{
        Authentication, HttpListener, Jwt, ListenerTls, MAX_EXTERNAL_AUTH_TIMEOUT, MAX_JWKS_REFRESH_INTERVAL,
        MAX_JWT_LEEWAY, MAX_RATE_LIMIT_PERIOD, MAX_SESSION_DURATION, MIN_JWKS_REFRESH_INTERVAL,
        MIN_SESSION_DURATION, Oidc, RESERVED_AUTHORIZATION_PARAMETERS, RateLimit, RateLimitScope,
    },
    units::{Duration, HttpUrl},
};

use super::{
    common::{check_backend_tls, check_unique_name},
    field_scope::FieldScope,
    open_issuers::find_missing_allow,
};

pub(super) fn check_middleware(listener: &HttpListener, scope: &mut FieldScope<'_>) {
    let mut names = HashMap::new();
    for (index, limit) in listener.settings.rate_limits.iter().enumerate() {
        let scope = &mut scope.list_item("rateLimits", index);
        check_unique_name(&limit.name, "limit", &mut names, scope);
        check_rate_limit(limit, scope);
    }
    let export = listener.tracing.as_ref().and_then(|tracing| tracing.export.as_ref());
    if let Some((export, tls)) = export.and_then(|export| Some((export, export.tls.as_ref()?))) {
        let scope = &mut scope.field("tracing.export.tls");
        if !export.url.is_secure() {
            scope.report("tls requires an https URL", "remove it, or use an https URL");
        }
        check_backend_tls(Some(tls), scope);
    }
    if let Some(settings) = &listener.authentication {
        check_authentication(settings, listener, &mut scope.field("authentication"));
    }
}

fn check_authentication(settings: &Authentication, listener: &HttpListener, scope: &mut FieldScope<'_>) {
    let Authentication { api_keys, jwt, basic, oidc, external, client_certificates, .. } = settings;
    let has_no_method =
        api_keys.is_none() && jwt.is_none() && basic.is_none() && oidc.is_none() && external.is_none();
    if has_no_method && !client_certificates {
        let remedy = "set at least one of apiKeys, jwt, basic, oidc, external and clientCertificates: true";
        scope.report("no authentication method is configured", remedy);
    }
    let verifies_clients =
        |tls: &ListenerTls| tls.settings.client_ca.is_some() || tls.settings.identity.is_some();
    if settings.client_certificates && !listener.tls.as_ref().is_some_and(verifies_clients) {
        let remedy = "add tls.clientCa or tls.identity to verify them";
        scope.field("clientCertificates").report("the listener does not request client certificates", remedy);
    }
    if let (Some(keys), Some(jwt)) = (&settings.api_keys, &settings.jwt)
        && keys.header.eq_ignore_ascii_case(&jwt.header)
    {
        let message = format!("apiKeys already uses the {} header", keys.header);
        scope.field("jwt.header").report(message, "use two different headers");
    }
    if let Some(jwt) = &settings.jwt {
        self::check_jwt(jwt, &mut scope.field("jwt"));
    }
    let proxy = oidc.as_ref().and_then(Oidc::oauth2_proxy);
    // oauth2-proxy's restrictions apply to the login's issuers, but not to `jwt`.
    let is_restricted = jwt.is_none()
        && proxy.is_some_and(|proxy| proxy.allowed_emails.is_some() || !proxy.allowed_groups.is_empty());
    if let Some(problem) = find_missing_allow(settings).filter(|_| !is_restricted) {
        scope.field(&problem.path).report(problem.message, problem.remedy);
    }
    for (index, rule) in settings.allow.iter().enumerate() {
        let mut scope = scope.list_item("allow", index);
        if rule.names.is_empty() && rule.claims.is_empty() {
            scope.report("the rule allows no clients", "set names, claims, or both");
        } else if !rule.claims.is_empty() && settings.jwt.is_none() && settings.oidc.is_none() {
            scope.field("claims").report("claims require token authentication", "add jwt or oidc");
        }
    }
    for (index, _) in settings.public.iter().enumerate().filter(|(_, public)| public.matches_every_request())
    {
        let message = "matches every request, so nothing would be protected";
        scope.list_item("public", index).report(message, "set a path or a method");
    }
    check_basic_oidc_and_external_auth(settings, scope);
    super::unapplied_restrictions::check(settings, scope);
}

/// Validates the `basic`, `oidc` and `external` authentication methods, and their conflicts with other
/// methods.
fn check_basic_oidc_and_external_auth(settings: &Authentication, scope: &mut FieldScope<'_>) {
    let keys = settings.api_keys.as_ref().filter(|keys| keys.header.eq_ignore_ascii_case("authorization"));
    if keys.is_some() && settings.basic.is_some() {
        let message = "basic already uses the Authorization header";
        scope.field("apiKeys.header").report(message, "use a different header");
    }
    if settings.oidc.is_some() && settings.external.is_some() {
        let message = "conflicts with oidc, which also handles clients without credentials";
        scope.field("external").report(message, "remove one of them");
    }
    if let Some(oidc) = &settings.oidc {
        self::check_oidc(oidc, &mut scope.field("oidc"));
    }
    if let Some(external) = &settings.external {
        let scope = &mut scope.field("external");
        if external.tls.is_some() && !external.url.is_secure() {
            scope.field("tls").report("tls requires an https URL", "remove it, or use an https URL");
        }
        if external.timeout.as_std().is_zero() || external.timeout > MAX_EXTERNAL_AUTH_TIMEOUT {
            scope.field("timeout").report("the timeout is out of range", "use a duration from 1ms to 1m");
        }
        check_backend_tls(external.tls.as_ref(), &mut scope.field("tls"));
    }
}

fn check_oidc(oidc: &Oidc, scope: &mut FieldScope<'_>) {
    // oauth2-proxy has providers that are not OpenID Connect, and applies its TLS settings to all of their
    // URLs. It also accepts shorter sessions.
    let is_standard = oidc.oauth2_proxy().is_none();
    if is_standard && oidc.tls.is_some() && !oidc.issuer.is_secure() {
        let message = "tls requires an https issuer";
        scope.field("tls").report(message, "remove it, or use an https issuer");
    }
    if is_standard && !oidc.scopes.is_empty() && !oidc.scopes.iter().any(|scope| scope == "openid") {
        scope
            .field("scopes")
            .report("without the openid scope, the issuer does not identify the user", "add openid");
    }
    if oidc.redirect_url.as_ref().is_some_and(|url| url.path().contains('?')) {
        scope.field("redirectUrl").report("must not have a query", "remove the query");
    }
    let min_duration = if is_standard { MIN_SESSION_DURATION } else { Duration::from_secs(1) };
    let is_out_of_range = |time: Duration| time < min_duration || time > MAX_SESSION_DURATION;
    if is_out_of_range(oidc.session_lifetime) || oidc.refresh.is_some_and(is_out_of_range) {
        let remedy = format!("use a duration from {min_duration} to 8760h");
        scope.report("sessionLifetime or refresh is out of range", remedy);
    }
    for (index, parameter) in oidc.authorization_parameters.iter().enumerate() {
        if RESERVED_AUTHORIZATION_PARAMETERS.contains(&parameter.name.as_str()) {
            let message = format!("the sidecar sets {} itself", parameter.name);
            scope.list_item("authorizationParameters", index).report(message, "remove the parameter");
        }
    }
    check_backend_tls(oidc.tls.as_ref(), &mut scope.field("tls"));
}

fn check_jwt(jwt: &Jwt, scope: &mut FieldScope<'_>) {
    let jwks = &jwt.jwks;
    check_backend_tls(jwks.tls.as_ref(), &mut scope.field("jwks.tls"));
    match (&jwks.source.file, &jwks.url) {
        (None, None) => scope.field("jwks").report("no key source is configured", "set file or url"),
        (Some(_), Some(_)) => scope.field("jwks").report("both file and url are set", "remove one of them"),
        _ => {}
    }
    if jwks.tls.is_some() && !jwks.url.as_ref().is_some_and(HttpUrl::is_secure) {
        scope.field("jwks.tls").report("tls requires an https URL", "remove it, or use an https URL");
    }
    if jwks.refresh < MIN_JWKS_REFRESH_INTERVAL || jwks.refresh > MAX_JWKS_REFRESH_INTERVAL {
        let message = format!("{} is out of range", jwks.refresh);
        scope.field("jwks.refresh").report(message, "use a duration from 10s to 24h");
    }
    if jwt.leeway > MAX_JWT_LEEWAY {
        let message = format!("{} is too long", jwt.leeway);
        scope.field("leeway").report(message, "use a duration of at most 10m");
    }
}

fn check_rate_limit(limit: &RateLimit, scope: &mut FieldScope<'_>) {
    if !limit.name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
        let message = format!("{:?} is not a valid rate limit name", limit.name);
        scope.field("name").report(message, "use lowercase letters, digits and dashes");
    }
    match (limit.scope, &limit.header) {
        (RateLimitScope::Header, None) => {
            let remedy = "add header (the header whose values are counted separately)";
            scope.field("header").report("required field is missing", remedy);
        }
        (RateLimitScope::Listener | RateLimitScope::Client | RateLimitScope::User, Some(_)) => {
            let message = "only used when scope is Header";
            scope.field("header").report(message, "remove it, or set scope: Header");
        }
        (RateLimitScope::Header, Some(_)) | (_, None) => {}
    }
    if limit.per.as_std().is_zero() || limit.per > MAX_RATE_LIMIT_PERIOD {
        let message = format!("{} is out of range", limit.per);
        scope.field("per").report(message, "use a duration from 1ms to 24h");
    }
}
