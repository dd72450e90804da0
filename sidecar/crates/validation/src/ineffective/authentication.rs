//! Ineffective authentication settings, and settings that depend on authentication.

use crds::config::{Authentication, DEFAULT_JWKS_REFRESH_INTERVAL, HttpListener, Oidc, RateLimitScope};

use super::{backends::check_tls, oauth2_proxy};
use crate::field_scope::FieldScope;

pub(super) fn check_authentication(listener: &HttpListener, scope: &mut FieldScope<'_>) {
    let settings = listener.authentication.as_deref();
    for (index, limit) in listener.settings.rate_limits.iter().enumerate() {
        if limit.scope == RateLimitScope::User && !settings.is_some_and(Authentication::identifies_clients) {
            scope.list_item("rateLimits", index).field("scope").report(
                "this listener does not identify users, so the limit allows every request",
                "add authentication to the listener (external needs responseHeaders)",
            );
        }
    }
    if let Some(settings) = settings {
        check_methods(settings, &mut scope.field("authentication"));
    }
}

fn check_methods(settings: &Authentication, scope: &mut FieldScope<'_>) {
    let Authentication { api_keys, jwt, basic, oidc, external, client_certificates, allow, .. } = settings;
    let bypasses_rules = basic.as_ref().is_some_and(|basic| basic.always_allowed);
    let has_checked_method = api_keys.is_some() || jwt.is_some() || oidc.is_some() || *client_certificates;
    let rules = [("allow", !allow.is_empty() && !has_checked_method)];
    if bypasses_rules {
        scope.report_unused(&rules, "with basic.alwaysAllowed", "unset basic.alwaysAllowed");
        let fields = [("basic.alwaysAllowed", allow.is_empty() && oidc.is_none())];
        scope.report_unused(&fields, "without allow", "add rules to allow");
    }
    if let Some(jwt) = jwt {
        let fields =
            [("refresh", jwt.jwks.url.is_none() && jwt.jwks.refresh != DEFAULT_JWKS_REFRESH_INTERVAL)];
        scope.field("jwt.jwks").report_unused(&fields, "without url", "fetch the keys from a url");
        check_tls(jwt.jwks.tls.as_ref(), &mut scope.field("jwt.jwks.tls"));
    }
    if let Some(external) = external {
        check_tls(external.tls.as_ref(), &mut scope.field("external.tls"));
    }
    if let Some(oidc) = oidc {
        check_oidc(oidc, &mut scope.field("oidc"));
        oauth2_proxy::check_compatibility(oidc, basic.is_some(), &mut scope.field("oidc"));
    }
}

fn check_oidc(oidc: &Oidc, scope: &mut FieldScope<'_>) {
    check_tls(oidc.tls.as_ref(), &mut scope.field("tls"));
    let fields = [("refresh", oidc.refresh >= Some(oidc.session_lifetime))];
    scope.report_unused(&fields, "because sessionLifetime ends first", "raise sessionLifetime");
    if let (Some(domain), Some(url)) = (&oidc.cookie_domain, &oidc.redirect_url) {
        let normalize = |name: &str| format!(".{}", name.trim_matches('.').to_ascii_lowercase());
        if !normalize(url.host()).ends_with(&normalize(domain.as_str())) {
            let message = "browsers reject the session cookie, because redirectUrl is outside this domain";
            scope.field("cookieDomain").report(message, "use a domain that contains the host of redirectUrl");
        }
    }
}
