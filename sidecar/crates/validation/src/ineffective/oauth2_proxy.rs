//! Ineffective settings of the oauth2-proxy compatibility layer.

use crds::config::{LoginProvider, Oidc, ProviderKind};

use crate::field_scope::FieldScope;

pub(super) fn check_compatibility(oidc: &Oidc, has_basic: bool, scope: &mut FieldScope<'_>) {
    let Some(proxy) = oidc.oauth2_proxy() else { return };
    let fields = [("cookieDomain", oidc.cookie_domain.is_some() && !proxy.cookies.domains.is_empty())];
    scope.report_unused(&fields, "with oauth2Proxy.cookies.domains", "add the domain to that list");
    let scope = &mut scope.field("oauth2Proxy");
    let fields = [("redirectPath", proxy.redirect_path.is_some() && oidc.redirect_url.is_some())];
    scope.report_unused(&fields, "with redirectUrl", "unset redirectUrl");
    let redis = proxy.redis_sessions.as_ref();
    let headers = &proxy.headers;
    let sends_password = headers.basic_request || headers.basic_response;
    for (field, is_unused, required) in [
        ("passwordGroups", !proxy.password_groups.is_empty() && !has_basic, "authentication.basic"),
        (
            "clientAddressHeader",
            proxy.client_address_header.is_some() && proxy.skip_networks.is_empty(),
            "skipNetworks",
        ),
        ("trustForwardedUri", proxy.trust_forwarded_uri && proxy.skip_routes.is_empty(), "skipRoutes"),
        (
            "redisSessions.sentinelPasswordFile",
            redis.is_some_and(|redis| {
                redis.sentinel_password_file.is_some() && redis.sentinel_master.is_none()
            }),
            "sentinelMaster",
        ),
        ("rejectInvalidTokens", proxy.reject_invalid_tokens && oidc.bearer_tokens.is_none(), "bearerTokens"),
        (
            "headers.passwordFile",
            headers.password_file.is_some() && !sends_password,
            "basicRequest or basicResponse",
        ),
    ] {
        let fields = [(field, is_unused)];
        scope.report_unused(&fields, &format!("without {required}"), &format!("set {required}"));
    }
    check_provider(&proxy.provider, &mut scope.field("provider"));
}

fn check_provider(provider: &LoginProvider, scope: &mut FieldScope<'_>) {
    use ProviderKind::{Azure, Github, Google};
    let kind = &provider.kind;
    let directory_fields = [
        ("adminEmail", provider.admin_email.is_some()),
        ("organizationIdScope", provider.organization_id_scope.is_some()),
    ];
    let mut require = |kinds: &[ProviderKind], fields: &[(&str, bool)]| {
        if !kinds.contains(kind) {
            scope.report_unused(
                fields,
                &format!("with kind: {kind:?}"),
                &format!("set kind to one of {kinds:?}"),
            );
        }
    };
    require(&[Azure], &[("groupField", provider.group_field.is_some())]);
    require(&[Github, Google], &[("apiCredentialsFile", provider.api_credentials_file.is_some())]);
    require(&[Google], &[("defaultCredentials", provider.default_credentials.is_some())]);
    require(&[Google], &directory_fields);
    if *kind == Google && provider.api_credentials_file.is_none() && provider.default_credentials.is_none() {
        let remedy = "set apiCredentialsFile or defaultCredentials";
        scope.report_unused(&directory_fields, "without access to the directory", remedy);
    }
}
