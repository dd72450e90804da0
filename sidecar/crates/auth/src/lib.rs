//! Client authentication and authorization. Derives names and claims from a request's credentials and checks
//! them against the allow rules. In-flight requests are reauthorized when rules or credentials change. Tasks
//! on the control runtime keep the keys up to date.
//!
//! The first method that finds credentials in the request decides, so a valid credential never makes up for
//! an invalid one. API keys are stored as digests and compared in constant time.

mod claims;
mod credentials;
mod decision;
mod external;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod jwt;
mod keys;
mod oidc;
mod passwords;
mod pattern;
mod rules;
#[cfg(test)]
mod tests;

use std::{any::Any, sync::Arc, time::Duration};

use crds::config::Authentication;
use futures::future::LocalBoxFuture;
use sidecar_base::problem::{Problem, ok_or_record};
use sidecar_http_types::{message::RequestHead, reply::Rejection};
use tokio::time::{sleep, timeout};

use self::{
    credentials::{extract_api_key, header_values, is_authorization_header, strip_bearer_prefix},
    decision::AuthorizedClient,
    external::ExtAuthzClient,
    jwt::{JwtValidator, TokenOutcome},
    keys::{ApiKeyFile, ApiKeyFiles},
    oidc::{OidcClient, SessionLookup, SessionUser},
    passwords::PasswordFiles,
    rules::AllowRules,
};
pub use self::{
    decision::{AuthCheck, AuthContext, AuthDecision, AuthMethod, StoredSession},
    jwt::{DESCRIPTORS, JwksRegistry, TokenCache},
    oidc::{
        DESCRIPTORS as LOGIN_DESCRIPTORS, OidcClients, connect_to_redis,
        oauth2_proxy::command as oauth2_proxy,
    },
};

/// How long reauthorization of an in-flight request may wait for an unavailable key set or authorization
/// service. After that, the request is terminated.
const REAUTHORIZATION_TIMEOUT: Duration = Duration::from_secs(30);
const REAUTHORIZATION_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keys, passwords and OIDC clients shared by all listeners. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct CredentialStores {
    pub api_keys: ApiKeyFiles,
    pub key_sets: JwksRegistry,
    pub passwords: PasswordFiles,
    pub oidc_clients: OidcClients,
}

/// Authenticates and authorizes the clients of one listener.
#[derive(Debug)]
pub struct Authenticator {
    settings: Arc<Authentication>,
    jwt: Option<JwtValidator>,
    api_keys: Option<(Arc<ApiKeyFile>, String)>,
    passwords: Option<Arc<passwords::PasswordVerifier>>,
    /// Clients with a valid password bypass the allow rules.
    passwords_bypass_rules: bool,
    oidc: Option<Arc<OidcClient>>,
    accept_client_certs: bool,
    ext_authz: Option<ExtAuthzClient>,
    rules: Arc<AllowRules>,
    /// Headers that pass the client's identity to backends. They are stripped from incoming requests.
    pub identity_headers: Vec<String>,
    /// The headers to remove from incoming requests: `identity_headers`, followed by the JWT header if the
    /// token is not forwarded.
    stripped_headers: Vec<String>,
    /// Headers that carry API keys and tokens.
    pub credential_headers: Vec<String>,
}

/// All inputs to an authenticator's decisions. Two snapshots are equal if nothing changed between them.
pub struct AccessSnapshot {
    settings: Arc<Authentication>,
    /// The loaded credential files and key sets. Each is replaced as a whole when it changes, so comparing
    /// pointers detects a change.
    credential_snapshots: Vec<Arc<dyn Any>>,
}

impl CredentialStores {
    /// Keeps all stores up to date until the future is dropped.
    pub async fn watch(self) {
        tokio::join!(
            self.api_keys.watch(),
            self.key_sets.watch(),
            self.passwords.watch(),
            self.oidc_clients.watch()
        );
    }
}

impl Authenticator {
    pub fn new(settings: &Authentication, stores: &CredentialStores) -> Result<Self, Vec<Problem>> {
        let mut problems = Vec::new();
        let keys = settings.api_keys.as_ref().and_then(|keys| {
            let file = ok_or_record(&mut problems, "apiKeys.file", stores.api_keys.load(&keys.source.file));
            Some((file?, keys.header.clone()))
        });
        let jwt = settings.jwt.as_ref();
        let jwt_validator = jwt.and_then(|jwt| {
            ok_or_record(&mut problems, "jwt.jwks", JwtValidator::new(jwt, &stores.key_sets))
        });
        let passwords = settings.basic.as_ref();
        let passwords = passwords
            .and_then(|basic| ok_or_record(&mut problems, "basic.file", stores.passwords.load(&basic.file)));
        let claims = settings.allow.iter().flat_map(|rule| &rule.claims).map(|claim| claim.claim.clone());
        let claims: Vec<_> = claims.collect();
        let oidc_client =
            settings.oidc.as_ref().map(|oidc| stores.oidc_clients.load(oidc, &claims, &stores.key_sets));
        let oidc_client = oidc_client.transpose().unwrap_or_else(|oidc_problems| {
            problems.extend(oidc_problems.into_iter().map(|problem| problem.with_path_prefix("oidc")));
            None
        });
        let ext_authz = settings.external.as_ref();
        let ext_authz = ext_authz.and_then(|ext_authz| {
            ok_or_record(&mut problems, "external", ExtAuthzClient::new(ext_authz, &stores.key_sets))
        });
        problems.is_empty().ok_or(problems)?;
        let claims = jwt.iter().flat_map(|jwt| &jwt.claim_headers).map(|claim| claim.header.clone());
        let oidc_headers = oidc_client.iter().flat_map(|oidc_client| oidc_client.identity_headers());
        let ext_authz_headers = settings.external.iter().flat_map(|service| service.response_headers.clone());
        let basic_headers = passwords.iter().map(|_| passwords::USER_HEADER.to_owned());
        let claims: Vec<_> =
            claims.chain(oidc_headers).chain(ext_authz_headers).chain(basic_headers).collect();
        let api_key_headers = settings.api_keys.iter().map(|keys| keys.header.clone());
        let credentials = jwt.iter().map(|jwt| jwt.header.clone()).chain(api_key_headers).collect();
        let token_header = jwt.filter(|jwt| !jwt.forward).map(|jwt| jwt.header.clone());
        Ok(Self {
            settings: Arc::new(settings.clone()),
            jwt: jwt_validator,
            api_keys: keys,
            passwords,
            passwords_bypass_rules: settings.basic.as_ref().is_some_and(|basic| basic.always_allowed),
            oidc: oidc_client,
            accept_client_certs: settings.client_certificates,
            ext_authz,
            rules: Arc::new(AllowRules::new(&settings.allow)),
            stripped_headers: claims.iter().cloned().chain(token_header).collect(),
            identity_headers: claims,
            credential_headers: credentials,
        })
    }

    /// Returns the request headers that must not reach the backend. `Authorization` is kept if it holds a
    /// request signature instead of a bearer token.
    pub fn headers_to_strip(&self, request: &RequestHead) -> &[String] {
        let Some(token_header) = self.stripped_headers.get(self.identity_headers.len()) else {
            return &self.stripped_headers;
        };
        let is_signature = is_authorization_header(token_header)
            && request.signature().is_in_authorization()
            && request.fields.get_all(token_header).all(|value| strip_bearer_prefix(value).is_none());
        if is_signature { &self.identity_headers } else { &self.stripped_headers }
    }

    /// Returns the `Cookie` value without the OIDC cookies, or `None` if the request has no OIDC cookies.
    pub fn upstream_cookies(&self, request: &RequestHead) -> Option<Vec<u8>> {
        self.oidc.as_ref().and_then(|oidc| oidc.cookies_without_oidc(request))
    }

    /// Rejects a request whose signature covers a header that authentication would replace or remove.
    ///
    /// Changing the header would break the signature. Keeping it would let a client forge a claim by signing
    /// it.
    pub fn check_signed_headers(
        &self,
        request: &RequestHead,
        client: &AuthorizedClient,
    ) -> Result<(), Rejection> {
        if self.stripped_headers.is_empty() {
            return Ok(());
        }
        let signature = request.signature();
        let lines = client.request_headers.as_deref().unwrap_or_default();
        let breaks_signature = |name: &&String| {
            signature.covers(name.as_bytes()) && !request.fields.get_all(name).eq(header_values(lines, name))
        };
        match self.stripped_headers.iter().find(breaks_signature) {
            Some(field) => Err(Rejection::SignedHeaderConflict { field: field.clone() }),
            None => Ok(()),
        }
    }

    /// Marks the request as public if the login settings exempt it from authentication.
    pub fn apply_exemptions<'a>(&self, context: AuthContext<'a>) -> AuthContext<'a> {
        let is_public = context.is_public || self.oidc.as_ref().is_some_and(|oidc| oidc.is_exempt(&context));
        AuthContext { is_public, ..context }
    }

    /// Starts loading the request's session if it is in a session store. [`Self::check`] needs the result.
    pub fn load_session(&self, context: &AuthContext<'_>) -> Option<LocalBoxFuture<'static, StoredSession>> {
        oidc::load_session(self.oidc.as_ref()?, context)
    }

    /// Authenticates the request and applies the allow rules.
    pub fn check(&self, context: &AuthContext<'_>, token_cache: &mut TokenCache) -> AuthCheck<'_> {
        if let Some(oidc) = &self.oidc
            && let Some(endpoint) = oidc::match_endpoint(oidc, context)
        {
            return oidc::serve(oidc, endpoint, context, &self.rules, || {
                self.find_password_user(oidc, context)
            });
        }
        match self.check_credentials(context, token_cache) {
            Some(allowed @ AuthCheck::Ready(AuthDecision::Allow(_))) => allowed,
            // Wait for the pending check even if the path needs no authentication, because it may identify
            // the client. It must not be abandoned and repeated later, because an issuer may accept a refresh
            // token only once.
            Some(AuthCheck::Pending(pending)) if context.is_public => AuthCheck::Pending(Box::pin(async {
                let _ = pending.await;
                None
            })),
            _ if context.is_public => AuthCheck::allow(AuthorizedClient::default()),
            Some(check) => check,
            None => match (&self.ext_authz, &self.oidc) {
                (Some(service), _) => service.authorize(context),
                (None, Some(oidc)) => oidc::challenge(oidc, context, || {
                    self.unauthorized_rejection(oidc.session_error(context), "")
                }),
                (None, None) => AuthCheck::deny(self.unauthorized_rejection(None, "")),
            },
        }
    }

    /// Checks the request's credentials. Returns `None` if it has none.
    fn check_credentials(
        &self,
        context: &AuthContext<'_>,
        token_cache: &mut TokenCache,
    ) -> Option<AuthCheck<'_>> {
        let request = context.request;
        match self.oidc.as_ref().and_then(|oidc| Some((oidc, oidc.lookup_bearer(context)?))) {
            Some((oidc, Ok(user))) => return Some(self.authorize_user(oidc, context, &user)),
            // `jwt` may accept a token that the login's issuers do not.
            Some((_, Err(AuthCheck::Ready(_)))) if self.jwt.is_some() => {}
            Some((_, Err(check))) => return Some(check),
            None => {}
        }
        match self.jwt.as_ref().map(|jwt| (jwt, jwt.check(request, &self.rules, token_cache))) {
            None | Some((_, TokenOutcome::Missing)) => {}
            Some((_, TokenOutcome::Allowed(client))) => return Some(AuthCheck::allow(client)),
            // The issuer may have rotated its keys, so refetch the key set.
            Some((jwt, TokenOutcome::Invalid(jwt::TokenError::UnknownKey)))
                if !context.has_awaited_pending_check =>
            {
                let stale_keys = token_cache.key_set_snapshot();
                return Some(AuthCheck::Pending(Box::pin(async {
                    jwt.refetch_keys(stale_keys).await;
                    None
                })));
            }
            Some((_, TokenOutcome::Invalid(token_error))) => {
                // RFC 6750: a request without credentials gets no error code.
                let error = format!(", error=\"invalid_token\", error_description=\"{token_error}\"");
                let token_error = format!("; invalid token: {token_error}");
                return Some(AuthCheck::deny(self.unauthorized_rejection(Some(token_error), &error)));
            }
            Some((_, TokenOutcome::KeysUnavailable)) => {
                return Some(AuthCheck::deny(Rejection::KeysUnavailable));
            }
            Some((_, TokenOutcome::Forbidden)) => {
                return Some(AuthCheck::deny(Rejection::Forbidden { has_token: true }));
            }
        }
        if let Some(check) = self.check_api_key(context).or_else(|| self.check_password(context)) {
            return Some(check);
        }
        match self.oidc.as_ref().map(|oidc| (oidc, oidc.lookup_session(context))) {
            None | Some((_, SessionLookup::Unauthenticated(_))) => {}
            Some((_, SessionLookup::Refreshing(renewal))) => return Some(AuthCheck::Pending(renewal)),
            Some((_, SessionLookup::Unavailable(rejection))) => return Some(AuthCheck::deny(rejection)),
            Some((oidc, SessionLookup::Authenticated(user))) => {
                return Some(self.authorize_user(oidc, context, &user));
            }
        }
        self.check_certificate(context)
    }

    fn authorize_user(
        &self,
        oidc: &OidcClient,
        context: &AuthContext<'_>,
        user: &SessionUser,
    ) -> AuthCheck<'_> {
        oidc.authorize(user, &self.rules)
            .map_or_else(|| oidc::deny_user(oidc, context, user), AuthCheck::allow)
    }

    /// Checks the API key. Returns `None` if the request has none.
    fn check_api_key(&self, context: &AuthContext<'_>) -> Option<AuthCheck<'_>> {
        let (keys, header) = self.api_keys.as_ref()?;
        let value = context.request.fields.get(header)?;
        Some(match keys.current().client_name(extract_api_key(header, value)) {
            Some(name) => self.authorize(&[name], AuthorizedClient::new(Some(name), AuthMethod::ApiKey)),
            None => AuthCheck::deny(self.unauthorized_rejection(None, "")),
        })
    }

    /// Checks the names in the client certificate. Returns `None` if there is none or certificate
    /// authentication is disabled.
    fn check_certificate(&self, context: &AuthContext<'_>) -> Option<AuthCheck<'_>> {
        let identity = context.peer.identity.as_ref().filter(|_| self.accept_client_certs)?;
        let lists = [&identity.dns_names, &identity.uris, &identity.emails];
        let names = identity.common_name.iter().chain(lists.into_iter().flatten());
        let names: Vec<_> = names.map(String::as_str).collect();
        Some(self.authorize(&names, AuthorizedClient::new(names.first().copied(), AuthMethod::Certificate)))
    }

    /// Checks Basic credentials. Returns `None` if the request has none.
    fn check_password(&self, context: &AuthContext<'_>) -> Option<AuthCheck<'_>> {
        let Some(oidc) = self.oidc.as_ref().filter(|oidc| oidc.is_oauth2_proxy()) else {
            return self.verify_password(context);
        };
        Some(match self.find_password_user(oidc, context)? {
            Ok(user) => AuthCheck::allow(oidc.authorized_client(&user)),
            Err(check) => check,
        })
    }

    /// Like [`Self::verify_password`], but represents the client as a user of the login.
    fn find_password_user(
        &self,
        oidc: &OidcClient,
        context: &AuthContext<'_>,
    ) -> Option<Result<SessionUser, AuthCheck<'_>>> {
        match self.verify_password(context)? {
            AuthCheck::Ready(AuthDecision::Allow(client)) => {
                let user = oidc.password_user(client.name.as_deref().unwrap_or_default());
                Some(user.ok_or_else(|| AuthCheck::deny(Rejection::Forbidden { has_token: false })))
            }
            // oauth2-proxy ignores a wrong password, which may be meant for the application.
            AuthCheck::Ready(AuthDecision::Deny(Rejection::Unauthorized { .. }))
                if oidc.is_oauth2_proxy() =>
            {
                None
            }
            check => Some(Err(check)),
        }
    }

    /// Verifies Basic credentials and applies the allow rules. Returns `None` if the request has none.
    fn verify_password(&self, context: &AuthContext<'_>) -> Option<AuthCheck<'_>> {
        let client = match self.passwords.as_ref()?.check(context)? {
            Ok(client) => client,
            Err(check) => return Some(check),
        };
        if self.passwords_bypass_rules {
            return Some(AuthCheck::allow(client));
        }
        let name = client.name.clone();
        Some(self.authorize(&[name.as_deref().unwrap_or_default()], client))
    }

    fn authorize(&self, names: &[&str], client: AuthorizedClient) -> AuthCheck<'_> {
        if self.rules.allows(names, None) {
            AuthCheck::allow(client)
        } else {
            AuthCheck::deny(Rejection::Forbidden { has_token: false })
        }
    }

    /// Builds a 401 rejection. `detail` explains why the credentials are invalid, and `bearer_error` is
    /// appended to the `Bearer` challenge.
    fn unauthorized_rejection(&self, detail: Option<String>, bearer_error: &str) -> Rejection {
        let mut accepted = Vec::new();
        let mut challenges = Vec::new();
        if self.jwt.is_some() {
            accepted.push("a valid bearer token".to_owned());
            challenges.push(format!("Bearer realm=\"sidecar\"{bearer_error}"));
        }
        if let Some((_, header)) = &self.api_keys {
            accepted.push(format!("a valid API key in the {header} header"));
            let scheme = if is_authorization_header(header) { "Bearer" } else { "ApiKey" };
            challenges.push(format!("{scheme} realm=\"sidecar\""));
        }
        if let Some(oidc) = &self.oidc {
            accepted.push(oidc.credential_hint());
            challenges.push(oidc::WWW_AUTHENTICATE_CHALLENGE.to_owned());
        }
        if self.passwords.is_some() {
            accepted.push("a valid username and password".to_owned());
            // With OIDC, a Basic challenge would make the browser prompt for a password in the middle of a
            // page.
            challenges.extend(self.oidc.is_none().then(|| passwords::WWW_AUTHENTICATE_CHALLENGE.to_owned()));
        }
        if self.accept_client_certs {
            accepted.push("a client certificate".to_owned());
        }
        if challenges.is_empty() {
            challenges.push("ClientCertificate realm=\"sidecar\"".to_owned());
        }
        Rejection::Unauthorized {
            expected: accepted.join(" or "),
            challenge: challenges.join(", "),
            detail: detail.unwrap_or_default(),
        }
    }
}

impl PartialEq for AccessSnapshot {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
            && self.credential_snapshots.len() == other.credential_snapshots.len()
            && self
                .credential_snapshots
                .iter()
                .zip(&other.credential_snapshots)
                .all(|(a, b)| Arc::ptr_eq(a, b))
    }
}

/// Reauthorizes in-flight requests, such as WebSockets and gRPC streams, after the listener's rules or
/// credentials have changed.
///
/// A request is not terminated just because its token or session has expired since it began. Sessions are not
/// refreshed, because the client could not receive the new cookie.
impl Authenticator {
    pub fn snapshot(&self) -> AccessSnapshot {
        let credentials: [Option<Arc<dyn Any>>; 3] = [
            self.jwt.as_ref().and_then(|jwt| jwt.key_set()),
            self.api_keys.as_ref().map(|(file, _)| Arc::clone(&file.current()) as _),
            self.passwords.as_ref().map(|verifier| verifier.passwords() as _),
        ];
        let logins = self.oidc.iter().flat_map(|oidc| oidc.snapshots());
        AccessSnapshot {
            settings: Arc::clone(&self.settings),
            credential_snapshots: credentials.into_iter().flatten().chain(logins).collect(),
        }
    }

    /// Checks an in-flight request against the current settings. Returns the method that authenticates it
    /// now, or `None` if it must be terminated.
    pub async fn reauthorize(
        &self,
        context: &AuthContext<'_>,
        method: Option<&AuthMethod>,
    ) -> Option<AuthMethod> {
        let decide = async {
            loop {
                let rechecked = method.and_then(|method| self.recheck(context, method));
                let decision = match rechecked.or_else(|| self.reauthenticate(context))? {
                    AuthCheck::Ready(decision) => Some(decision),
                    AuthCheck::Pending(pending) => pending.await,
                };
                match decision {
                    None => {}
                    Some(AuthDecision::Deny(Rejection::KeysUnavailable | Rejection::AuthUnavailable(_))) => {
                        sleep(REAUTHORIZATION_RETRY_INTERVAL).await;
                    }
                    Some(AuthDecision::Allow(client)) => return client.method,
                    Some(_) => return None,
                }
            }
        };
        timeout(REAUTHORIZATION_TIMEOUT, decide).await.ok().flatten()
    }

    /// Rechecks the credential that authenticated the request. Returns `None` if the listener no longer
    /// recognizes it as a credential.
    fn recheck(&self, context: &AuthContext<'_>, method: &AuthMethod) -> Option<AuthCheck<'_>> {
        match method {
            AuthMethod::Token(digest) => {
                token_decision(self.jwt.as_ref()?.recheck(context.request, digest, &self.rules)?)
            }
            AuthMethod::ApiKey => self.check_api_key(context),
            AuthMethod::Password => self.check_password(context),
            AuthMethod::Session(refreshed) => {
                self.check_session(|oidc| oidc.authenticated_user(context, refreshed.as_ref()))
            }
            AuthMethod::OidcToken => self.check_session(|oidc| oidc.authenticated_bearer(context)),
            AuthMethod::Certificate => self.check_certificate(context),
            AuthMethod::External(settings) => {
                let service = self.ext_authz.as_ref()?;
                Some(match service.settings == *settings {
                    true => AuthCheck::allow(AuthorizedClient::new(None, method.clone())),
                    false => service.authorize(context),
                })
            }
        }
    }

    /// Authenticates the request from scratch, in the same order as [`Self::check_credentials`]. Returns
    /// `None` if it has no credentials.
    fn reauthenticate(&self, context: &AuthContext<'_>) -> Option<AuthCheck<'_>> {
        let token =
            self.jwt.as_ref().map(|jwt| jwt.check(context.request, &self.rules, &mut TokenCache::default()));
        self.check_session(|oidc| oidc.lookup_bearer(context)?.ok())
            .or_else(|| token.and_then(token_decision))
            .or_else(|| self.check_api_key(context))
            .or_else(|| self.check_password(context))
            .or_else(|| self.check_session(|oidc| oidc.user_from_cookie(context)))
            .or_else(|| self.check_certificate(context))
            .or_else(|| Some(self.ext_authz.as_ref()?.authorize(context)))
    }

    /// Applies the allow rules to the user that `find_user` returns.
    fn check_session(
        &self,
        find_user: impl FnOnce(&Arc<OidcClient>) -> Option<SessionUser>,
    ) -> Option<AuthCheck<'_>> {
        let oidc = self.oidc.as_ref()?;
        let client = oidc.authorize(&find_user(oidc)?, &self.rules);
        Some(client.map_or(AuthCheck::deny(Rejection::Forbidden { has_token: false }), AuthCheck::allow))
    }
}

fn token_decision<'a>(outcome: TokenOutcome) -> Option<AuthCheck<'a>> {
    Some(match outcome {
        TokenOutcome::Missing => return None,
        TokenOutcome::KeysUnavailable => AuthCheck::deny(Rejection::KeysUnavailable),
        TokenOutcome::Invalid(_) | TokenOutcome::Forbidden => {
            AuthCheck::deny(Rejection::Forbidden { has_token: true })
        }
        TokenOutcome::Allowed(client) => AuthCheck::allow(client),
    })
}
