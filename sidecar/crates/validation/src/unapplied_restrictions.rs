//! Restrictions on who may log in that nothing would apply. They are errors, because the listener would admit those
//! whom they exclude.

use crds::config::{Authentication, LoginProvider, Oidc, ProviderKind};

use crate::field_scope::FieldScope;

pub(super) fn check(settings: &Authentication, scope: &mut FieldScope<'_>) {
    let Authentication { api_keys, jwt, basic, oidc, external, client_certificates, allow, .. } = settings;
    let identifies_clients =
        api_keys.is_some() || jwt.is_some() || basic.is_some() || oidc.is_some() || *client_certificates;
    let rules = [("allow", !allow.is_empty() && external.is_some() && !identifies_clients)];
    let condition = "with only external, whose service alone decides who is allowed";
    scope.report_unused(&rules, condition, "add another authentication method");
    if let Some(proxy) = oidc.as_ref().and_then(Oidc::oauth2_proxy) {
        check_membership(&proxy.provider, &mut scope.field("oidc.oauth2Proxy.provider.membership"));
    }
}

fn check_membership(provider: &LoginProvider, scope: &mut FieldScope<'_>) {
    use ProviderKind::{Bitbucket, EntraId, Github, Gitlab, Google};
    let LoginProvider { kind, membership, .. } = provider;
    for (field, is_set, kinds) in [
        ("organization", membership.organization.is_some(), &[Github, Bitbucket][..]),
        ("repository", membership.repository.is_some(), &[Github, Bitbucket]),
        ("teams", !membership.teams.is_empty(), &[Github]),
        ("users", !membership.users.is_empty(), &[Github]),
        ("tenants", !membership.tenants.is_empty(), &[EntraId]),
        ("projects", !membership.projects.is_empty(), &[Gitlab]),
        ("groups", !membership.groups.is_empty(), &[Google]),
    ] {
        let remedy = format!("set kind to one of {kinds:?}");
        let fields = [(field, is_set && !kinds.contains(kind))];
        scope.report_unused(&fields, &format!("with kind: {kind:?}"), &remedy);
    }
    let has_directory = provider.api_credentials_file.is_some() || provider.default_credentials.is_some();
    let groups = [("groups", *kind == Google && !membership.groups.is_empty() && !has_directory)];
    let condition = "without access to the directory";
    scope.report_unused(&groups, condition, "set apiCredentialsFile or defaultCredentials");
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::Validator;

    #[test]
    fn restriction_without_effect_is_an_error() {
        let login = |provider| {
            json!({"oidc": {
                "issuer": "https://id.test", "clientIdFile": "/a", "clientSecretFile": "/b", "cookieSecretFile": "/c",
                "oauth2Proxy": {"provider": provider},
            }})
        };
        let external = json!({"url": "http://a"});
        let allow = json!([{"names": ["a"]}]);
        for (authentication, field) in [
            (json!({"external": external, "allow": allow}), Some("allow")),
            (json!({"external": external, "allow": allow, "apiKeys": {"file": "/k"}}), None),
            (login(json!({"membership": {"teams": ["a"]}})), Some("teams")),
            (login(json!({"kind": "Google", "membership": {"groups": ["a"]}})), Some("groups")),
            (login(json!({"kind": "EntraId", "membership": {"tenants": ["a"]}})), None),
        ] {
            let sites = json!([{"name": "a", "backends": [{"addresses": ["127.0.0.1:1"]}]}]);
            let config = json!({"http": [{"name": "a", "port": 80, "sites": sites, "authentication": authentication}]});
            let result = Validator::new(([127, 0, 0, 1], 2).into()).validate(config.to_string().as_bytes());
            let problems = result.err().map(|invalid| invalid.problems).unwrap_or_default();
            let fields: Vec<_> =
                problems.iter().filter_map(|problem| problem.path.rsplit('.').next()).collect();
            assert_eq!(fields, Vec::from_iter(field), "{authentication}");
        }
    }
}
