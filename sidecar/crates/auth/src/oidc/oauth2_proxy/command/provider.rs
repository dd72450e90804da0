//! Applies `--provider`: its default endpoints and scopes, and the flags that only it reads. Performs no I/O.

use clap::ValueEnum;
use crds::{
    config::{
        AuthorizationParameter, CodeChallengeMethod, GitlabProject, GoogleDefaultCredentials, JwtAlgorithm,
        LoginProvider, OidcEndpoints, ProviderKind, RequiredMembership,
    },
    units::{HttpUrl, ValueError},
};

use super::{
    arguments::{LoginArgs, ProviderName},
    secrets::SecretPaths,
};
use crate::oidc::api::origin;

const DEFAULT_GITLAB_ACCESS_LEVEL: u8 = 20;
const DEFAULT_LOGIN_GOV_ACR: &str = "http://idmanagement.gov/ns/assurance/loa/1";

/// The settings that depend on the provider.
pub(super) struct ProviderSetup {
    pub(super) issuer: HttpUrl,
    pub(super) endpoints: OidcEndpoints,
    pub(super) scopes: Vec<String>,
    pub(super) parameters: Vec<AuthorizationParameter>,
    pub(super) allowed_groups: Vec<String>,
    pub(super) email_claim: Option<String>,
    pub(super) groups_claim: Option<String>,
    pub(super) provider: LoginProvider,
}

/// A provider's default URLs for login, token, profile and validation. An empty one has no default.
type DefaultUrls = [&'static str; 4];

impl ProviderSetup {
    pub(super) fn new(arguments: &LoginArgs, secrets: &SecretPaths) -> Result<Self, String> {
        check_restrictions(arguments)?;
        let (kind, ..) = defaults(arguments.provider);
        let (endpoints, validate_url) = endpoints(arguments)?;
        let email_claim = [&arguments.oidc_email_claim, &arguments.user_id_claim]
            .into_iter()
            .flatten()
            .find(|claim| *claim != "email");
        let default_challenge =
            if kind.issues_id_tokens() { CodeChallengeMethod::S256 } else { CodeChallengeMethod::Disabled };
        let takes_resource = kind == ProviderKind::Azure || !kind.issues_id_tokens();
        let provider = LoginProvider {
            kind,
            authorization_path: login_url(arguments).filter(|url| url.starts_with('/')).cloned(),
            validate_url,
            logout_url: arguments.backend_logout_url.clone(),
            resource: arguments.resource.clone().filter(|_| takes_resource),
            code_challenge: arguments
                .code_challenge_method
                .or(arguments.force_code_challenge_method)
                .unwrap_or(default_challenge),
            federated_token: kind == ProviderKind::EntraId && arguments.entra_id_federated_token_auth,
            // login.gov is configured by its key set, so its issuer is unknown.
            skip_issuer_check: arguments.insecure_oidc_skip_issuer_verification
                || kind == ProviderKind::LoginGov,
            optional_nonce: arguments.insecure_oidc_skip_nonce && kind != ProviderKind::LoginGov,
            skip_user_info: arguments.skip_claims_from_profile_url,
            allow_unverified_email: arguments.insecure_oidc_allow_unverified_email && kind.has_discovery(),
            audience_claims: arguments.oidc_audience_claims.clone(),
            extra_audiences: arguments.oidc_extra_audiences.clone(),
            algorithms: algorithms(arguments)?,
            membership: membership(arguments)?,
            api_credentials_file: match kind {
                ProviderKind::Github => secrets.github_token.clone(),
                ProviderKind::Google => secrets.google_credentials.clone(),
                _ => None,
            },
            default_credentials: arguments.google_use_application_default_credentials.then(|| {
                GoogleDefaultCredentials {
                    target_principal: arguments.google_target_principal.clone(),
                    metadata_host: secrets.google_metadata_host.clone(),
                }
            }),
            admin_email: arguments.google_admin_email.clone(),
            organization_id_scope: organization_id_scope(arguments),
            group_field: arguments.azure_graph_group_field.clone(),
        };
        Ok(Self {
            issuer: issuer(arguments, &endpoints)?,
            endpoints,
            scopes: scopes(arguments),
            parameters: authorization_parameters(arguments),
            allowed_groups: allowed_groups(arguments, &provider.membership),
            email_claim: email_claim
                .filter(|_| kind.has_discovery() && kind != ProviderKind::Gitlab)
                .cloned(),
            groups_claim: arguments.oidc_groups_claim.clone().filter(|_| kind.has_discovery()),
            provider,
        })
    }
}

/// Fails if a flag restricts access only with another provider. oauth2-proxy ignores it and admits everyone.
fn check_restrictions(arguments: &LoginArgs) -> Result<(), String> {
    use ProviderName::{Bitbucket, EntraId, Github, Gitlab, Google, Keycloak, KeycloakOidc};
    let restrictions = [
        ("allowed-role", !arguments.allowed_roles.is_empty(), KeycloakOidc),
        ("keycloak-group", !arguments.keycloak_groups.is_empty(), Keycloak),
        ("github-org", arguments.github_org.is_some(), Github),
        ("github-team", arguments.github_team.is_some(), Github),
        ("github-repo", arguments.github_repo.is_some(), Github),
        ("github-user", !arguments.github_users.is_empty(), Github),
        ("gitlab-group", !arguments.gitlab_groups.is_empty(), Gitlab),
        ("gitlab-project", !arguments.gitlab_projects.is_empty(), Gitlab),
        ("bitbucket-workspace", arguments.bitbucket_workspace.is_some(), Bitbucket),
        ("bitbucket-team", arguments.bitbucket_team.is_some(), Bitbucket),
        ("bitbucket-repository", arguments.bitbucket_repository.is_some(), Bitbucket),
        ("google-group", !arguments.google_groups.is_empty(), Google),
        ("entra-id-allowed-tenant", !arguments.entra_id_allowed_tenants.is_empty(), EntraId),
    ];
    let ignored = restrictions.into_iter().find(|(_, is_set, owner)| *is_set && *owner != arguments.provider);
    match ignored.and_then(|(flag, _, owner)| Some((flag, owner.to_possible_value()?))) {
        Some((flag, owner)) => Err(format!(
            "--{flag}: restricts access only with --provider={}; select that provider, use --allowed-group, or \
             remove the flag",
            owner.get_name()
        )),
        None => Ok(()),
    }
}

/// Returns a warning for each URL that discovery overrides, as in oauth2-proxy.
pub(super) fn provider_warnings(arguments: &LoginArgs) -> Vec<String> {
    let urls = [
        ("login-url", arguments.login_url.is_some()),
        ("redeem-url", arguments.redeem_url.is_some()),
        ("profile-url", arguments.profile_url.is_some()),
        ("oidc-jwks-url", arguments.oidc_jwks_url.is_some()),
    ];
    let urls = urls.into_iter().filter(|(_, is_set)| *is_set && discovery_overrides_urls(arguments));
    let urls = urls.map(|(flag, _)| {
        format!("ignoring --{flag}: discovery takes precedence unless --skip-oidc-discovery is set")
    });
    urls.collect()
}

/// Returns a provider's kind, default scope and default URLs.
fn defaults(provider: ProviderName) -> (ProviderKind, &'static str, DefaultUrls) {
    const NONE: DefaultUrls = [""; 4];
    const OIDC_SCOPE: &str = "openid email profile";
    match provider {
        ProviderName::Oidc => (ProviderKind::Oidc, OIDC_SCOPE, NONE),
        ProviderName::KeycloakOidc => (ProviderKind::KeycloakOidc, OIDC_SCOPE, NONE),
        ProviderName::EntraId => (ProviderKind::EntraId, OIDC_SCOPE, NONE),
        ProviderName::Adfs => (ProviderKind::Adfs, OIDC_SCOPE, NONE),
        ProviderName::Cidaas => (ProviderKind::Cidaas, "openid email profile roles groups", NONE),
        ProviderName::Gitlab => (ProviderKind::Gitlab, "openid email", NONE),
        ProviderName::Keycloak => (ProviderKind::Keycloak, "api", NONE),
        ProviderName::Nextcloud => (ProviderKind::Nextcloud, "", NONE),
        ProviderName::Azure => (
            ProviderKind::Azure,
            "openid",
            [
                "https://login.microsoftonline.com/TENANT/oauth2/authorize",
                "https://login.microsoftonline.com/TENANT/oauth2/token",
                "https://graph.microsoft.com/v1.0/me",
                "",
            ],
        ),
        ProviderName::Bitbucket => (
            ProviderKind::Bitbucket,
            "email",
            [
                "https://bitbucket.org/site/oauth2/authorize",
                "https://bitbucket.org/site/oauth2/access_token",
                "",
                "https://api.bitbucket.org/2.0/user/emails",
            ],
        ),
        ProviderName::Digitalocean => (
            ProviderKind::DigitalOcean,
            "read",
            [
                "https://cloud.digitalocean.com/v1/oauth/authorize",
                "https://cloud.digitalocean.com/v1/oauth/token",
                "https://api.digitalocean.com/v2/account",
                "https://api.digitalocean.com/v2/account",
            ],
        ),
        ProviderName::Facebook => (
            ProviderKind::Facebook,
            "public_profile email",
            [
                "https://www.facebook.com/v2.5/dialog/oauth",
                "https://graph.facebook.com/v2.5/oauth/access_token",
                "https://graph.facebook.com/v2.5/me",
                "https://graph.facebook.com/v2.5/me",
            ],
        ),
        ProviderName::Github => (
            ProviderKind::Github,
            "user:email read:org",
            [
                "https://github.com/login/oauth/authorize",
                "https://github.com/login/oauth/access_token",
                "",
                "https://api.github.com/",
            ],
        ),
        ProviderName::Google => (
            ProviderKind::Google,
            "profile email",
            [
                "https://accounts.google.com/o/oauth2/auth",
                "https://www.googleapis.com/oauth2/v3/token",
                "",
                "https://www.googleapis.com/oauth2/v1/tokeninfo",
            ],
        ),
        ProviderName::Linkedin => (
            ProviderKind::LinkedIn,
            "r_emailaddress r_liteprofile",
            [
                "https://www.linkedin.com/oauth/v2/authorization",
                "https://www.linkedin.com/uas/oauth2/accessToken",
                "https://api.linkedin.com/v2/emailAddress",
                "https://api.linkedin.com/v2/me",
            ],
        ),
        ProviderName::LoginGov => (
            ProviderKind::LoginGov,
            "email openid",
            [
                "https://secure.login.gov/openid_connect/authorize",
                "https://secure.login.gov/api/openid_connect/token",
                "https://secure.login.gov/api/openid_connect/userinfo",
                "https://secure.login.gov/api/openid_connect/userinfo",
            ],
        ),
        ProviderName::Sourcehut => (
            ProviderKind::SourceHut,
            "meta.sr.ht/PROFILE:RO",
            [
                "https://meta.sr.ht/oauth2/authorize",
                "https://meta.sr.ht/oauth2/access-token",
                "https://meta.sr.ht/query",
                "https://meta.sr.ht/profile",
            ],
        ),
    }
}

fn discovery_overrides_urls(arguments: &LoginArgs) -> bool {
    defaults(arguments.provider).0.has_discovery() && !arguments.skip_oidc_discovery
}

/// Returns `true` if Google's default URLs give way to those of an explicit issuer.
fn discovers_google(arguments: &LoginArgs) -> bool {
    arguments.provider == ProviderName::Google
        && arguments.oidc_issuer_url.is_some()
        && !arguments.skip_oidc_discovery
}

fn login_url(arguments: &LoginArgs) -> Option<&String> {
    arguments.login_url.as_ref().filter(|_| !discovery_overrides_urls(arguments))
}

/// Returns the endpoints that are not discovered, and the validation URL.
fn endpoints(arguments: &LoginArgs) -> Result<(OidcEndpoints, Option<HttpUrl>), String> {
    if discovery_overrides_urls(arguments) {
        return Ok((OidcEndpoints::default(), arguments.validate_url.clone()));
    }
    let (kind, _, default_urls) = defaults(arguments.provider);
    let tenant = arguments.azure_tenant.as_deref().unwrap_or("common");
    let [login, token, profile, validate] = default_urls
        .map(|url| url.replace("TENANT", tenant).parse().ok().filter(|_| !discovers_google(arguments)));
    let authorization = match &arguments.login_url {
        Some(path) if path.starts_with('/') => None,
        Some(url) => Some(url.parse().map_err(|error: ValueError| format!("--login-url: {error}"))?),
        None => login,
    };
    let (keys_flag, keys) = match kind {
        ProviderKind::LoginGov => ("--pubjwk-url", &arguments.pubjwk_url),
        _ => ("--oidc-jwks-url", &arguments.oidc_jwks_url),
    };
    let endpoints = OidcEndpoints {
        authorization,
        token: arguments.redeem_url.clone().or(token),
        jwks: keys.clone().filter(|_| kind.issues_id_tokens()),
        user_info: arguments.profile_url.clone().or(profile),
        end_session: None,
    };
    let validate_url = arguments.validate_url.clone().or(validate);
    let requirements = [
        ("--login-url", endpoints.authorization.is_some() || arguments.login_url.is_some()),
        ("--redeem-url", endpoints.token.is_some()),
        (keys_flag, endpoints.jwks.is_some() || !kind.issues_id_tokens() || kind == ProviderKind::Google),
        ("--validate-url", validate_url.is_some() || kind.issues_id_tokens()),
    ];
    match requirements.iter().find(|(_, is_met)| !is_met && !discovers_google(arguments)) {
        Some((flag, _)) => Err(format!("{flag}: required without discovery; set it to the provider's URL")),
        None => Ok((endpoints, validate_url)),
    }
}

/// Returns the issuer. For a provider that has none, the host of its token endpoint stands in.
fn issuer(arguments: &LoginArgs, endpoints: &OidcEndpoints) -> Result<HttpUrl, String> {
    let default = match (arguments.provider, &endpoints.token) {
        (ProviderName::Google, _) => "https://accounts.google.com".to_owned(),
        (ProviderName::Gitlab, _) => "https://gitlab.com".to_owned(),
        (provider, Some(token)) if !defaults(provider).0.has_discovery() => origin(token),
        _ => String::new(),
    };
    let issuer = arguments.oidc_issuer_url.clone().or(default.parse().ok());
    issuer
        .ok_or_else(|| "--oidc-issuer-url: required for this provider; set it to the issuer's URL".to_owned())
}

fn scopes(arguments: &LoginArgs) -> Vec<String> {
    use ProviderName::{Adfs, Bitbucket, EntraId, Gitlab, KeycloakOidc, Oidc};
    let provider = arguments.provider;
    let configured = arguments.scope.as_deref().unwrap_or(defaults(provider).1);
    let mut scopes: Vec<_> = configured.split_whitespace().map(str::to_owned).collect();
    let is_default = arguments.scope.is_none();
    let has_workspace = arguments.bitbucket_workspace.is_some() || arguments.bitbucket_team.is_some();
    for (scope, is_needed) in [
        ("openid", is_default && discovers_google(arguments)),
        (
            "groups",
            is_default
                && matches!(provider, Oidc | KeycloakOidc | EntraId)
                && !arguments.allowed_groups.is_empty(),
        ),
        ("read_api", provider == Gitlab && !arguments.gitlab_projects.is_empty()),
        ("account", provider == Bitbucket && has_workspace),
        ("repository", provider == Bitbucket && arguments.bitbucket_repository.is_some()),
    ] {
        if is_needed && !scopes.iter().any(|other| other == scope) {
            scopes.push(scope.to_owned());
        }
    }
    // AD FS reads the resource from a prefix of the first scope.
    if let (Adfs, Some(resource), Some(first)) = (provider, &arguments.resource, scopes.first_mut()) {
        let prefix = format!("{}/", resource.trim_end_matches('/'));
        *first = format!("{prefix}{}", first.trim_start_matches(&prefix));
    }
    scopes
}

fn authorization_parameters(arguments: &LoginArgs) -> Vec<AuthorizationParameter> {
    // Google issues a refresh token only for offline access, and only when the user is asked for consent.
    let is_google = arguments.provider == ProviderName::Google;
    let sets_access_type = arguments.login_url.as_ref().is_some_and(|url| url.contains("access_type="));
    let approval_prompt = arguments.approval_prompt.as_deref().or(is_google.then_some("force"));
    let default_acr = (arguments.provider == ProviderName::LoginGov).then_some(DEFAULT_LOGIN_GOV_ACR);
    let parameters = [
        ("access_type", (is_google && !sets_access_type).then_some("offline")),
        ("acr_values", arguments.acr_values.as_deref().or(default_acr)),
        ("approval_prompt", approval_prompt.filter(|_| arguments.prompt.is_none())),
        ("prompt", arguments.prompt.as_deref()),
        ("response_mode", arguments.auth_request_response_mode.as_deref()),
    ];
    let to_parameter = |(name, value): (&str, Option<&str>)| {
        Some(AuthorizationParameter { name: name.to_owned(), value: value?.to_owned() })
    };
    parameters.into_iter().filter_map(to_parameter).collect()
}

/// Returns the groups that may log in. A provider's own flags replace `--allowed-group`, except for roles.
fn allowed_groups(arguments: &LoginArgs, membership: &RequiredMembership) -> Vec<String> {
    let projects = membership.projects.iter().map(|project| format!("project:{}", project.name));
    let roles = arguments.allowed_roles.iter().map(|role| format!("role:{role}"));
    let groups: Vec<_> = match arguments.provider {
        ProviderName::Gitlab => arguments.gitlab_groups.iter().cloned().chain(projects).collect(),
        ProviderName::Google => arguments.google_groups.clone(),
        ProviderName::Keycloak => arguments.keycloak_groups.clone(),
        ProviderName::KeycloakOidc => arguments.allowed_groups.iter().cloned().chain(roles).collect(),
        _ => Vec::new(),
    };
    if groups.is_empty() { arguments.allowed_groups.clone() } else { groups }
}

fn membership(arguments: &LoginArgs) -> Result<RequiredMembership, String> {
    let mut required = RequiredMembership::default();
    match arguments.provider {
        ProviderName::Github => {
            let teams = arguments.github_team.iter().flat_map(|teams| teams.split(','));
            required.teams = teams.map(|team| team.trim().to_owned()).collect();
            required.organization.clone_from(&arguments.github_org);
            required.repository.clone_from(&arguments.github_repo);
            required.users.clone_from(&arguments.github_users);
        }
        ProviderName::Bitbucket => {
            required.organization =
                arguments.bitbucket_workspace.clone().or(arguments.bitbucket_team.clone());
            required.repository.clone_from(&arguments.bitbucket_repository);
        }
        ProviderName::Gitlab => {
            required.projects =
                arguments.gitlab_projects.iter().map(|text| parse_project(text)).collect::<Result<_, _>>()?;
        }
        ProviderName::EntraId => required.tenants.clone_from(&arguments.entra_id_allowed_tenants),
        ProviderName::Google => {
            let has_key = arguments.google_service_account_json.is_some();
            if has_key && arguments.google_use_application_default_credentials {
                return Err(
                    "--google-service-account-json, --google-use-application-default-credentials: set only one"
                        .to_owned(),
                );
            }
            let has_account = has_key || arguments.google_use_application_default_credentials;
            let needs_directory =
                has_account || arguments.google_use_organization_id || !arguments.google_groups.is_empty();
            if needs_directory && !(has_account && arguments.google_admin_email.is_some()) {
                return Err("--google-admin-email: to read the directory, set this flag and either \
                     --google-service-account-json or --google-use-application-default-credentials"
                    .to_owned());
            }
            required.groups.clone_from(&arguments.google_groups);
        }
        _ => {}
    }
    Ok(required)
}

fn parse_project(text: &str) -> Result<GitlabProject, String> {
    let (name, level) = match text.split_once('=') {
        Some((name, level)) => (name, level.parse().ok().filter(|level| [10, 20, 30, 40].contains(level))),
        None => (text, Some(DEFAULT_GITLAB_ACCESS_LEVEL)),
    };
    let access_level = level
        .ok_or_else(|| format!("--gitlab-project: {text:?} has an invalid level; use 10, 20, 30 or 40"))?;
    Ok(GitlabProject { name: name.to_owned(), access_level })
}

fn organization_id_scope(arguments: &LoginArgs) -> Option<String> {
    let scope = match arguments.google_admin_api_user_scope.as_deref() {
        Some("cloud") => "cloud-platform",
        Some("user") => "admin.directory.user",
        _ => "admin.directory.user.readonly",
    };
    arguments.google_use_organization_id.then(|| format!("https://www.googleapis.com/auth/{scope}"))
}

/// Returns the enabled algorithms that the sidecar supports.
fn algorithms(arguments: &LoginArgs) -> Result<Vec<JwtAlgorithm>, String> {
    let names = &arguments.oidc_enabled_signing_algs;
    let supported: Vec<_> =
        names.iter().filter_map(|name| serde_json::from_value(name.as_str().into()).ok()).collect();
    match supported.is_empty() && !names.is_empty() {
        true => Err(
            "--oidc-enabled-signing-alg: no listed algorithm is supported; use one such as RS256 or ES256"
                .to_owned(),
        ),
        false => Ok(supported),
    }
}
