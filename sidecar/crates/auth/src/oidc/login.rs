//! The login flow: redirects a browser to the issuer, then exchanges the returned authorization code for a
//! session.

use std::{net::IpAddr, sync::Arc};

use crds::config::{CodeChallengeMethod, Oidc, ProviderKind};
use form_urlencoded::Serializer;
use http::StatusCode;
use sidecar_http_types::reply::LocalReply;

use super::{
    OidcClient,
    api::append_query,
    attempt::{self, LoginAttempt, StateHint},
    compression::{deflate, inflate},
    cookies::CookieJar,
    discovery::IssuerEndpoints,
    error_response::{IssuerError, Result, issuer_failure},
    identity::IssuedIdentity,
    issuer::CodeExchange,
    pages::{ErrorPages, with_sign_in_link},
    redirect::{
        MAX_REDIRECT_HEADERS_LEN, MAX_SHORT_TARGET_LEN, redirect_response, return_response, shorten_target,
    },
    request::{BrowserRequest, split_path_and_query},
    session::{Session, is_email_unverified},
    sign_out::sign_out_query,
    stats::LoginOutcome,
    store::SessionEntry,
};
use crate::{AuthCheck, AuthDecision, jwt::unix_time_secs, rules::AllowRules};

const SHUTTING_DOWN: &str = "the sidecar is shutting down";

/// A long target is shortened if a browser's login cookies would exceed this length. By default, nginx rejects a
/// `Cookie` header above 8 KiB, which also has to hold the application's cookies.
const MAX_ATTEMPT_COOKIES_LEN: usize = 5 * 1024;

/// The query parameters of an authorization response.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CallbackParams {
    pub(super) state: String,
    pub(super) code: String,
    /// The issuer's error code and description, if authorization failed.
    pub(super) error: Option<String>,
    pub(super) issuer: Option<String>,
}

/// A callback that belongs to one of the browser's login attempts.
struct Callback {
    oidc: Arc<OidcClient>,
    pages: ErrorPages,
    jar: CookieJar,
    previous_chunks: usize,
    previous_entry: Option<SessionEntry>,
    /// The `Set-Cookie` line that deletes the attempt.
    clear_attempt: String,
    target: String,
    host: String,
    client: Option<IpAddr>,
}

/// Redirects the browser to the issuer. After login it is redirected to `target`.
pub(super) fn start(
    oidc: &Arc<OidcClient>,
    request: BrowserRequest<'_>,
    target: String,
) -> AuthCheck<'static> {
    let Some(endpoints) = oidc.issuer.cached_endpoints() else {
        return wait_for_discovery(oidc, request, target);
    };
    let unavailable =
        |reason: &str| AuthCheck::deny(ErrorPages::new(request).unavailable(reason.to_owned(), &target));
    let Some(redirect_url) = request.redirect_url() else {
        return unavailable(
            "login requires HTTPS: enable tls on the listener or, if a proxy in front of it terminates \
             TLS, add the proxy's network to trustedProxies or set redirectUrl",
        );
    };
    // oauth2-proxy also redirects requests for images and scripts. They share one cookie, so that they neither
    // fill the browser's cookie jar nor evict the login of a page.
    let shares_cookie = oidc.settings.oauth2_proxy().is_some_and(|proxy| !proxy.cookies.per_request)
        && !request.is_page_load();
    let absolute_target = request.absolute_target(target.clone());
    let attempt =
        LoginAttempt::new(attempt::unix_time_micros(), redirect_url, absolute_target, shares_cookie)
            .and_then(|attempt| attempt.with_state_hint(|hint| oidc.encrypt("state", hint)));
    let is_long = target.len() > MAX_SHORT_TARGET_LEN;
    let encrypted = attempt.as_ref().and_then(|attempt| {
        let json = serde_json::to_vec(attempt).ok()?;
        oidc.encrypt("attempt", &if is_long { deflate(&json)? } else { json })
    });
    let (Some(attempt), Some(encrypted)) = (attempt, encrypted) else {
        return unavailable("failed to encrypt the login cookie; check the cookie secret");
    };
    let mut cookies = evict_old_attempts(oidc, request, &attempt);
    request.cookie_jar().set_attempt(
        attempt.id(),
        &encrypted,
        login_timeout_secs(&oidc.settings),
        &mut cookies,
    );
    let url = authorization_url(oidc, &endpoints, &attempt);
    let pending_len: usize =
        request.cookie_jar().attempts(request.context.request).map(|(_, value)| value.len()).sum();
    let fits = url.len() + cookies.len() <= MAX_REDIRECT_HEADERS_LEN
        && pending_len + encrypted.len() <= MAX_ATTEMPT_COOKIES_LEN;
    if is_long && !fits {
        return start(oidc, request, shorten_target(&target));
    }
    AuthCheck::respond(with_sign_in_link(redirect_response(&url, &cookies), &url))
}

fn authorization_url(oidc: &OidcClient, endpoints: &IssuerEndpoints, attempt: &LoginAttempt) -> String {
    let settings = &oidc.settings;
    let provider = &oidc.issuer.provider;
    let mut query = Serializer::new(String::new());
    query
        .append_pair("response_type", "code")
        .append_pair("client_id", &oidc.secrets.client_credentials().id)
        .append_pair("redirect_uri", &attempt.redirect_url)
        .append_pair("state", &attempt.state);
    let issues_id_tokens = settings.provider().kind.issues_id_tokens();
    // The default scopes are those of OpenID Connect.
    if issues_id_tokens || !settings.scopes.is_empty() {
        query.append_pair("scope", &provider.scope(settings.scope(), endpoints));
    }
    if issues_id_tokens {
        query.append_pair("nonce", &attempt.nonce);
    }
    let challenge = match settings.provider().code_challenge {
        CodeChallengeMethod::S256 => Some((attempt.code_challenge(), "S256")),
        CodeChallengeMethod::Plain => Some((attempt.verifier.clone(), "plain")),
        CodeChallengeMethod::Disabled => None,
    };
    if let Some((challenge, method)) = challenge {
        query.append_pair("code_challenge", &challenge).append_pair("code_challenge_method", method);
    }
    if let Some(resource) =
        provider.resource(endpoints).filter(|_| settings.provider().kind == ProviderKind::Azure)
    {
        query.append_pair("resource", resource);
    }
    query.extend_pairs(
        settings.authorization_parameters.iter().map(|parameter| (&parameter.name, &parameter.value)),
    );
    append_query(&endpoints.authorization, &query.finish())
}

/// Returns `Set-Cookie` lines that delete the oldest login attempts to make room for `new`.
fn evict_old_attempts(oidc: &OidcClient, request: BrowserRequest<'_>, new: &LoginAttempt) -> String {
    let jar = request.cookie_jar();
    let started_at = |value| decrypt_attempt(oidc, value).map_or(0, |attempt| attempt.begun.min(new.begun));
    let others = jar.attempts(request.context.request).filter(|(id, _)| *id != new.id());
    let mut attempts: Vec<_> = others.map(|(id, value)| (started_at(value), id)).collect();
    attempts.sort_unstable();
    let excess = (attempts.len() + 1).saturating_sub(max_logins(&oidc.settings));
    let mut cookies = String::new();
    attempts.iter().take(excess).for_each(|(_, id)| jar.set_attempt(id, "", 0, &mut cookies));
    cookies
}

fn wait_for_discovery(
    oidc: &Arc<OidcClient>,
    request: BrowserRequest<'_>,
    target: String,
) -> AuthCheck<'static> {
    let task_oidc = Arc::clone(oidc);
    let task = oidc.control_runtime.spawn(async move { task_oidc.issuer.resolve_endpoints().await });
    let pages = ErrorPages::new(request);
    AuthCheck::Pending(Box::pin(async move {
        let error = match task.await {
            Ok(Ok(_)) => return None,
            Ok(Err(error)) => error.to_string(),
            Err(_) => SHUTTING_DOWN.to_owned(),
        };
        Some(AuthDecision::Deny(pages.unavailable(error, &target)))
    }))
}

/// Handles the redirect back from the issuer and completes the login.
pub(super) fn handle_callback(
    oidc: &Arc<OidcClient>,
    request: BrowserRequest<'_>,
    rules: &Arc<AllowRules>,
) -> AuthCheck<'static> {
    let head = request.context.request;
    let params = CallbackParams::parse(split_path_and_query(head).1);
    let jar = request.cookie_jar();
    let attempts: Vec<_> = jar.attempts(head).filter_map(|(_, value)| decrypt_attempt(oidc, value)).collect();
    let timeout_secs = login_timeout_secs(&oidc.settings);
    let is_match = |attempt: &&LoginAttempt| {
        attempt.accepts_callback(&params.state, attempt::unix_time_micros(), timeout_secs)
    };
    let Some(attempt) = attempts.iter().find(is_match).cloned() else {
        return handle_late_callback(oidc, request, &params, &attempts);
    };
    let mut clear_attempt = String::new();
    jar.set_attempt(attempt.id(), "", 0, &mut clear_attempt);
    let LoginAttempt { verifier, redirect_url, nonce, target, .. } = attempt;
    let callback = Callback {
        oidc: Arc::clone(oidc),
        pages: ErrorPages::new(request),
        previous_chunks: jar.chunk_count(head),
        previous_entry: SessionEntry::for_request(oidc, request.context),
        jar,
        clear_attempt,
        target,
        host: request.host().into_owned(),
        client: request.context.original_client.address,
    };
    if is_from_other_issuer(oidc, &params) {
        let text = "the authorization response is from another issuer (iss); open the page again";
        return AuthCheck::respond(callback.error_page(StatusCode::BAD_REQUEST, text));
    }
    if let Some(error) = params.error {
        return AuthCheck::respond(callback.fail(&IssuerError::Rejected(error)));
    }
    let code = CodeExchange { code: params.code, verifier, redirect_url, nonce };
    let task_oidc = Arc::clone(oidc);
    let task = oidc.control_runtime.spawn(async move {
        task_oidc.issuer.exchange_code(&task_oidc.secrets.client_credentials(), code).await
    });
    let rules = Arc::clone(rules);
    AuthCheck::Pending(Box::pin(async move {
        let user = task.await.unwrap_or_else(|_| Err(issuer_failure(SHUTTING_DOWN)));
        let response = async { callback.complete(user?, &rules).await }.await;
        Some(AuthDecision::Respond(response.unwrap_or_else(|error| callback.fail(&error))))
    }))
}

/// Handles a callback whose attempt is gone, as after the Back button or with many tabs. Its code is never
/// redeemed, because the callback may be forged.
fn handle_late_callback(
    oidc: &Arc<OidcClient>,
    request: BrowserRequest<'_>,
    params: &CallbackParams,
    attempts: &[LoginAttempt],
) -> AuthCheck<'static> {
    let hint = StateHint::parse(&params.state, |hint| oidc.decrypt("state", hint));
    let target = hint.as_ref().map_or("/", |hint| &hint.target);
    // Anyone can obtain a hint by starting a login with any Host header, so check its target again.
    let target = request.allowed_return_target(target).unwrap_or_else(|| "/".to_owned());
    if oidc.user_from_cookie(request.context).is_some() {
        return AuthCheck::respond(redirect_response(&target, ""));
    }
    // Start over only for causes that the next attempt cannot have. Otherwise a browser that blocks cookies
    // would be redirected forever.
    let can_restart = |hint: StateHint| {
        let newer = || attempts.iter().filter(|attempt| attempt.begun > hint.begun);
        attempt::has_expired(hint.begun, attempt::unix_time_micros(), login_timeout_secs(&oidc.settings))
            || newer().count() >= max_logins(&oidc.settings)
            || newer().any(|attempt| attempt.id() == attempt::id_from_state(&params.state))
    };
    if params.error.is_none() && hint.is_some_and(can_restart) {
        return start(oidc, request, target);
    }
    let text =
        "this login was not started in this browser on this host, or has already ended; open the page again";
    AuthCheck::respond(ErrorPages::new(request).login_error(StatusCode::BAD_REQUEST, text, &target, ""))
}

/// Checks the `iss` parameter (RFC 9207).
fn is_from_other_issuer(oidc: &OidcClient, params: &CallbackParams) -> bool {
    let provider = oidc.settings.provider();
    // Without discovery, the issuer setting may only be a label.
    let is_known = !provider.skip_issuer_check && provider.kind.has_discovery();
    is_known
        && match &params.issuer {
            Some(issuer) => issuer != oidc.settings.issuer.as_str(),
            None => oidc.issuer.cached_endpoints().is_some_and(|endpoints| endpoints.sends_iss_parameter),
        }
}

fn decrypt_attempt(oidc: &OidcClient, value: &[u8]) -> Option<LoginAttempt> {
    let bytes = oidc.decrypt("attempt", value)?;
    serde_json::from_slice(&inflate(&bytes).unwrap_or(bytes)).ok()
}

fn login_timeout_secs(settings: &Oidc) -> u64 {
    let timeout = settings.oauth2_proxy().and_then(|proxy| proxy.cookies.login_timeout);
    timeout.map_or(attempt::LOGIN_TIMEOUT_SECS, |timeout| timeout.as_std().as_secs())
}

fn max_logins(settings: &Oidc) -> usize {
    settings
        .oauth2_proxy()
        .and_then(|proxy| proxy.cookies.max_logins)
        .map_or(attempt::MAX_CONCURRENT_LOGINS, usize::from)
}

impl CallbackParams {
    pub(super) fn parse(query: &[u8]) -> Self {
        let mut params = Self::default();
        let mut description = String::new();
        for (name, value) in form_urlencoded::parse(query) {
            match &*name {
                "state" => params.state = value.into_owned(),
                "code" => params.code = value.into_owned(),
                "error" => params.error = Some(value.into_owned()),
                "error_description" => description = value.into_owned(),
                "iss" => params.issuer = Some(value.into_owned()),
                _ => {}
            }
        }
        if let Some(error) = params.error.as_mut().filter(|_| !description.is_empty()) {
            *error = format!("{error} ({description})");
        }
        params
    }
}

impl Callback {
    /// Creates the user's session, and logs the outcome.
    async fn complete(&self, user: IssuedIdentity, rules: &AllowRules) -> Result<LocalReply> {
        let oidc = &self.oidc;
        let is_oauth2_proxy = oidc.settings.oauth2_proxy().is_some();
        warn_about_missing_data(&oidc.settings, &user);
        let email = user.email();
        let id_token = user.tokens.id_token.clone();
        let denial = user
            .denial
            .clone()
            .or_else(|| email_denial(&user).filter(|_| is_oauth2_proxy).map(str::to_owned));
        let session = oidc.session_policy.new_session(user, unix_time_secs());
        let denial = denial
            .or_else(|| (!oidc.allows(&session, rules)).then(|| "this user is not authorized".to_owned()));
        let response = match &denial {
            // As in oauth2-proxy, a denied user gets no session cookie.
            Some(reason) if is_oauth2_proxy => {
                let query = sign_out_query(oidc, id_token.as_deref());
                self.pages.login_denied(
                    email.as_deref().unwrap_or(session.account_name()),
                    reason,
                    &query,
                    &self.clear_attempt,
                )
            }
            _ => {
                let encrypted = self.save(&session).await?;
                let cookies =
                    self.jar.set_session(&encrypted, oidc.session_policy.lifetime_secs, self.previous_chunks);
                let text = "the session is too large for cookies; configure the issuer to omit claims, or disable token forwarding";
                return_response(
                    &self.target,
                    &(cookies.map_err(|_| issuer_failure(text))? + &self.clear_attempt),
                )
            }
        };
        oidc.stats.record_login(if denial.is_some() { LoginOutcome::Denied } else { LoginOutcome::Allowed });
        if !oidc.settings.oauth2_proxy().is_some_and(|proxy| proxy.quiet) {
            let user = session.user_name();
            let client = self.client.map(tracing::field::display);
            match denial {
                Some(reason) => tracing::warn!(user, email, client, host = self.host, reason, "login denied"),
                None => tracing::info!(user, email, client, host = self.host, "login allowed"),
            }
        }
        Ok(response)
    }

    /// Saves a new session, and returns the value of its cookie.
    async fn save(&self, session: &Session) -> Result<String> {
        let oidc = &self.oidc;
        let Some(store) = &oidc.store else {
            return oidc
                .encrypt_session(session)
                .ok_or_else(|| issuer_failure("failed to generate random bytes"));
        };
        // Otherwise, a copy of the replaced cookie would outlive the next sign-out.
        if let Some(previous) = &self.previous_entry {
            previous.delete().await.map_err(|error| issuer_failure(error.to_string()))?;
        }
        store.create(oidc, session).await
    }

    fn fail(&self, error: &IssuerError) -> LocalReply {
        let reason = error.to_string();
        let client = self.client.map(tracing::field::display);
        let status = match error {
            IssuerError::Rejected(_) => {
                if self.oidc.stats.record_rejection() {
                    tracing::warn!(client, host = self.host, reason, "login denied");
                }
                StatusCode::FORBIDDEN
            }
            IssuerError::Failed(_) => {
                tracing::warn!(%error, client, host = self.host, "OIDC login failed");
                self.oidc.stats.record_failure(reason.clone());
                StatusCode::BAD_GATEWAY
            }
        };
        self.error_page(status, &reason)
    }

    fn error_page(&self, status: StatusCode, text: &str) -> LocalReply {
        self.pages.login_error(status, text, &self.target, &self.clear_attempt)
    }
}

/// Returns why oauth2-proxy would reject the user's email address, whatever the rules are.
fn email_denial(user: &IssuedIdentity) -> Option<&'static str> {
    if is_email_unverified(&user.all_claims()) {
        return Some("this user's email address is not verified (email_verified)");
    }
    user.email().is_none().then_some("the provider reported no email address for this user")
}

fn warn_about_missing_data(settings: &Oidc, user: &IssuedIdentity) {
    let claims = user.all_claims();
    if claims.find("groups").is_none()
        && claims.find("_claim_names.groups").is_some()
        && user.extra_groups.is_none()
    {
        tracing::warn!(
            "the issuer sent a link instead of the user's groups, as Entra ID does above 200 groups, so the user \
             has none here; configure it to send only the groups assigned to the application"
        );
    }
    if settings.refresh.is_some() && user.tokens.refresh_token.is_none() {
        let is_google = settings.provider().kind == ProviderKind::Google
            || settings.issuer.host() == "accounts.google.com";
        let remedy = match is_google {
            true => "send the authorization parameters access_type=offline and prompt=consent",
            false => "add offline_access to scopes",
        };
        tracing::warn!(
            "the issuer returned no refresh token, so users must log in again instead of being refreshed; {remedy}"
        );
    }
}
