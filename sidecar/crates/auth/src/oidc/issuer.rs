//! Client for the issuer. Exchanges an authorization code or refresh token for the user's claims. Runs on the
//! control runtime, so it does not hold up other requests.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use crds::config::{CodeChallengeMethod, Oidc, ProviderKind};
use http::StatusCode;
use sidecar_base::problem::Problem;
use tokio::{
    sync::{Mutex, Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};

use super::{
    api::{ApiClient, ISSUER_REQUEST_TIMEOUT},
    discovery::{IssuerEndpoints, discover},
    error_response::{GrantType, IssuerError, Result, issuer_failure},
    identity::{IssuedIdentity, TokenResponse, apply_claim_mapping, checks_email_verified},
    oauth2_proxy::providers::Provider,
    secrets::ClientCredentials,
    token::TokenRequest,
    verifier::{CLOCK_SKEW_LEEWAY_SECS, check_audience, check_issuer, decode_unverified},
};
use crate::{
    claims::Claims,
    jwt::{JwksRegistry, TokenError, unix_time_secs},
};

/// How long discovered endpoints are cached.
const DISCOVERY_TTL: Duration = Duration::from_secs(3600);
/// How long a failed discovery is cached, so that it is not retried on every login.
pub(super) const DISCOVERY_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Interval at which a failed discovery is retried even if no one logs in.
const BACKGROUND_DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum number of concurrent authorization code exchanges. Token refreshes have a separate limit of the
/// same size.
const MAX_CONCURRENT_EXCHANGES: usize = 32;

/// Timeout for a token refresh. It is longer than any client request waits for the refresh. Even a late
/// response is needed, because the issuer may already have invalidated the old refresh token.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct IssuerClient {
    settings: Oidc,
    pub(super) api: ApiClient,
    pub(super) provider: Provider,
    /// The claims that sessions store. UserInfo is called only if the ID token lacks one.
    session_claims: Vec<String>,
    /// The claims that access depends on. A login survives a UserInfo failure if it has all of them.
    access_claims: Vec<String>,
    endpoints: ArcSwapOption<IssuerEndpoints>,
    /// Locked while discovery is running.
    discovery_lock: Mutex<()>,
    last_discovery: ArcSwapOption<DiscoveryRecord>,
    login_permits: Semaphore,
    refresh_permits: Semaphore,
}

struct DiscoveryRecord {
    finished_at: Instant,
    error: Option<IssuerError>,
}

/// An authorization code and the parameters of the login attempt that obtained it.
pub(super) struct CodeExchange {
    pub(super) code: String,
    pub(super) verifier: String,
    pub(super) redirect_url: String,
    pub(super) nonce: String,
}

impl IssuerClient {
    pub(super) fn new(
        settings: &Oidc,
        key_sets: &JwksRegistry,
        session_claims: Vec<String>,
        access_claims: Vec<String>,
    ) -> Result<Self, Problem> {
        // Report invalid TLS settings now instead of at the first login.
        key_sets.http_client(settings.issuer.clone(), settings.tls.as_ref())?;
        let api = ApiClient::new(key_sets.clone(), settings.tls.clone());
        Ok(Self {
            settings: settings.clone(),
            provider: Provider::new(settings.provider(), api.clone())?,
            api,
            session_claims,
            access_claims,
            endpoints: ArcSwapOption::empty(),
            discovery_lock: Mutex::default(),
            last_discovery: ArcSwapOption::empty(),
            login_permits: Semaphore::new(MAX_CONCURRENT_EXCHANGES),
            refresh_permits: Semaphore::new(MAX_CONCURRENT_EXCHANGES),
        })
    }

    pub(super) fn cached_endpoints(&self) -> Option<Arc<IssuerEndpoints>> {
        self.endpoints.load_full()
    }

    /// Returns the endpoints, running discovery unless the last result is still fresh. Keeps the previous
    /// endpoints if discovery fails.
    pub(super) async fn resolve_endpoints(&self) -> Result<Arc<IssuerEndpoints>> {
        let _guard = self.discovery_lock.lock().await;
        let is_stale = |last: Arc<DiscoveryRecord>| {
            last.finished_at.elapsed()
                >= if last.error.is_some() { DISCOVERY_RETRY_DELAY } else { DISCOVERY_TTL }
        };
        if self.last_discovery.load_full().is_none_or(is_stale) {
            let result = discover(&self.settings, &self.api).await;
            let error = result.map(|endpoints| self.endpoints.store(Some(Arc::new(endpoints)))).err();
            if let Some(error) = error.as_ref().filter(|_| error != self.discovery_error()) {
                tracing::warn!(%error, "OIDC discovery failed; logins may fail");
            }
            self.last_discovery.store(Some(Arc::new(DiscoveryRecord { finished_at: Instant::now(), error })));
        }
        let missing = || issuer_failure("the issuer's endpoints have not been discovered");
        self.cached_endpoints().ok_or_else(|| self.discovery_error().unwrap_or_else(missing))
    }

    /// Returns the error of the last discovery, if it failed.
    pub(super) fn discovery_error(&self) -> Option<IssuerError> {
        self.last_discovery.load_full()?.error.clone()
    }

    /// Returns `true` if discovery failed a while ago and is not running now.
    pub(super) fn is_discovery_retry_due(&self) -> bool {
        let is_due = |last: Arc<DiscoveryRecord>| {
            last.error.is_some() && last.finished_at.elapsed() >= BACKGROUND_DISCOVERY_INTERVAL
        };
        self.last_discovery.load_full().is_some_and(is_due) && self.discovery_lock.try_lock().is_ok()
    }

    /// Exchanges an authorization code for the user's claims and tokens.
    pub(super) async fn exchange_code(
        &self,
        client: &ClientCredentials,
        exchange: CodeExchange,
    ) -> Result<IssuedIdentity> {
        let _permit = acquire_permit(&self.login_permits).await?;
        let endpoints = &*self.resolve_endpoints().await?;
        let provider = self.settings.provider();
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", &*exchange.code),
            ("redirect_uri", &*exchange.redirect_url),
        ];
        if provider.code_challenge != CodeChallengeMethod::Disabled {
            form.push(("code_verifier", &exchange.verifier));
        }
        form.extend(self.provider.resource(endpoints).map(|resource| ("resource", resource)));
        let grant = GrantType::AuthorizationCode;
        let request = TokenRequest { settings: &self.settings, endpoints, client, grant, form: &form };
        let (tokens, issuer_time) = request.send(&self.api).await?;
        let mut user = IssuedIdentity { tokens, ..IssuedIdentity::default() };
        let mut user_info_error = None;
        if provider.kind.issues_id_tokens() {
            let missing = || issuer_failure("the issuer returned no ID token; check scopes");
            let token = user.tokens.id_token.as_deref().ok_or_else(missing)?;
            let claims = self.verify_id_token(endpoints, &client.id, token, issuer_time).await?;
            match claims.get_str("nonce").filter(|nonce| !nonce.is_empty()) {
                Some(nonce) if nonce == exchange.nonce => {}
                None if provider.optional_nonce => {}
                _ => return Err(issuer_failure("the ID token's nonce does not match this login")),
            }
            let subject = claims.subject().map(str::to_owned);
            let subject = subject.ok_or_else(|| issuer_failure("the ID token has no sub claim"))?;
            user.id_token_claims = Some(claims);
            user_info_error = self.add_user_info(endpoints, &mut user).await.err();
            check_user_info_subject(&user, &subject)?;
        }
        if let Err(error) = self.provider.complete_identity(endpoints, &mut user).await {
            return Err(user_info_error.unwrap_or(error));
        }
        if let Some(error) = user_info_error {
            if self.lacks_access_claim(&user) {
                return Err(error);
            }
            tracing::warn!(%error, "failed to fetch UserInfo; logging in with the claims of the ID token");
            user.has_incomplete_claims = true;
        }
        if !provider.kind.has_discovery() {
            self.provider.validate_access_token(user.access_token()).await?;
        }
        if !provider.kind.issues_refresh_tokens() {
            user.tokens.refresh_token.clone_from(&user.tokens.access_token);
        }
        user.needs_logout_hint = endpoints.end_session.is_some();
        Ok(user)
    }

    /// Redeems a refresh token for the user's current claims and new tokens. For a provider without refresh
    /// tokens, `refresh_token` is the access token, which is only validated.
    pub(super) async fn refresh(
        &self,
        client: &ClientCredentials,
        refresh_token: &str,
        subject: &str,
    ) -> Result<IssuedIdentity> {
        let _permit = acquire_permit(&self.refresh_permits).await?;
        if !self.settings.provider().kind.issues_refresh_tokens() {
            self.provider.validate_access_token(refresh_token).await?;
            let tokens =
                TokenResponse { access_token: Some(refresh_token.to_owned()), ..TokenResponse::default() };
            return Ok(IssuedIdentity { tokens, ..IssuedIdentity::default() });
        }
        let endpoints = &*self.resolve_endpoints().await?;
        let form = &[("grant_type", "refresh_token"), ("refresh_token", refresh_token)];
        let request = TokenRequest {
            settings: &self.settings,
            endpoints,
            client,
            grant: GrantType::RefreshToken,
            form,
        };
        let (tokens, issuer_time) = request.send(&self.api.clone().with_timeout(REFRESH_TIMEOUT)).await?;
        let needs_logout_hint = endpoints.end_session.is_some();
        let mut user = IssuedIdentity { tokens, needs_logout_hint, ..IssuedIdentity::default() };
        // The issuer may have invalidated the old refresh token by now. So if fetching the claims fails,
        // still return the new token and mark the claims as incomplete.
        let mut errors = Vec::new();
        if let Some(token) = &user.tokens.id_token {
            match self.verify_id_token(endpoints, &client.id, token, issuer_time).await {
                Ok(claims) if claims.subject() == Some(subject) => user.id_token_claims = Some(claims),
                Ok(_) => {
                    return Err(IssuerError::Rejected(
                        "the refreshed ID token is for a different user".to_owned(),
                    ));
                }
                Err(error) => errors.push(error),
            }
        }
        errors.extend(self.add_user_info(endpoints, &mut user).await.err());
        if let Err(error) = check_user_info_subject(&user, subject) {
            user.user_info = None;
            errors.push(error);
        }
        errors.extend(self.provider.complete_identity(endpoints, &mut user).await.err());
        if let Some(reason) = user.denial {
            return Err(IssuerError::Rejected(reason));
        }
        match self.provider.validate_access_token(user.access_token()).await {
            Err(error @ IssuerError::Rejected(_)) => return Err(error),
            result => errors.extend(result.err()),
        }
        if let Some(error) = errors.first() {
            tracing::warn!(%error, "refreshed session, but failed to update some claims");
            user.has_incomplete_claims = true;
        }
        Ok(user)
    }

    /// Verifies an ID token from the token endpoint, and returns its mapped claims.
    async fn verify_id_token(
        &self,
        endpoints: &IssuerEndpoints,
        client_id: &str,
        token: &str,
        issuer_time: Option<u64>,
    ) -> Result<Claims> {
        let invalid = |error| describe_invalid_id_token(error, issuer_time);
        let claims = match &endpoints.verifier {
            Some(verifier) => {
                let claims = verifier.verify_with_refetch(token.as_bytes()).await.map_err(invalid)?;
                check_issuer(&self.settings, &claims)
                    .and_then(|()| check_audience(&self.settings, &claims, &[client_id]))
                    .map_err(|error| invalid(Some(error)))?;
                claims
            }
            // Only Google is configured without keys. TLS to the token endpoint then vouches for the token
            // (OpenID Connect Core 1.0, 3.1.3.7).
            None => decode_unverified(token).ok_or_else(|| invalid(Some(TokenError::Malformed)))?,
        };
        // In a token with several audiences, `azp` names the client that it was issued to.
        let extra_audiences = &self.settings.provider().extra_audiences;
        match claims.get_str("azp") {
            Some(party) if party != client_id && !extra_audiences.iter().any(|extra| extra == party) => {
                Err(issuer_failure("the ID token was issued to another client (azp)"))
            }
            _ => Ok(apply_claim_mapping(&self.settings, claims)),
        }
    }

    /// Fetches claims from the UserInfo endpoint, unless the ID token has all that the session needs.
    async fn add_user_info(&self, endpoints: &IssuerEndpoints, user: &mut IssuedIdentity) -> Result<()> {
        let is_complete = |claims: &Claims| {
            self.session_claims.iter().all(|name| claims.find(name).is_some())
                && !self.lacks_email_status(claims)
        };
        let is_needed = self.provider.always_reads_user_info()
            || !self.settings.provider().skip_user_info
                && !user.id_token_claims.as_ref().is_some_and(is_complete);
        let Some(url) = endpoints.user_info.as_ref().filter(|_| is_needed) else { return Ok(()) };
        let Some(token) = &user.tokens.access_token else { return Ok(()) };
        let response = self.api.with_authorization("Bearer", token).get(url.as_str()).await?;
        let status = response.status();
        if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            // The UserInfo endpoint does not accept this access token. This is not an error, because such
            // issuers put all claims that the scopes allow into the ID token.
            return Ok(());
        }
        let signed_claims = || decode_unverified(std::str::from_utf8(response.body()).ok()?);
        let claims = serde_json::from_slice(response.body()).ok().map(Claims::new).or_else(signed_claims);
        let claims = claims.filter(|_| status.is_success()).ok_or_else(|| {
            issuer_failure(format!(
                "{} returned {status} and no claims; check the issuer",
                url.without_query()
            ))
        })?;
        user.user_info = Some(apply_claim_mapping(&self.settings, claims));
        Ok(())
    }

    /// Returns `true` if the user's access could depend on a claim that only UserInfo has.
    fn lacks_access_claim(&self, user: &IssuedIdentity) -> bool {
        let claims = user.all_claims();
        let has_extra_groups = user.extra_groups.as_ref().is_some_and(|groups| !groups.is_empty());
        let is_missing =
            |name: &String| claims.find(name).is_none() && !(name == "groups" && has_extra_groups);
        self.access_claims.iter().any(is_missing) || self.lacks_email_status(&claims)
    }

    /// Returns `true` if UserInfo might report the address in `claims` as unverified. Microsoft's providers
    /// never report that.
    fn lacks_email_status(&self, claims: &Claims) -> bool {
        use ProviderKind::{Adfs, Azure, EntraId};
        checks_email_verified(&self.settings)
            && !matches!(self.settings.provider().kind, Adfs | Azure | EntraId)
            && claims.find("email").is_some()
            && claims.find("email_verified").is_none()
    }
}

async fn acquire_permit(semaphore: &Semaphore) -> Result<SemaphorePermit<'_>> {
    let permit = timeout(ISSUER_REQUEST_TIMEOUT, semaphore.acquire()).await.ok().and_then(Result::ok);
    permit.ok_or_else(|| issuer_failure("too many concurrent logins; try again"))
}

/// Rejects UserInfo claims that name a different user. Profile APIs that are not OpenID Connect name none.
fn check_user_info_subject(user: &IssuedIdentity, subject: &str) -> Result<()> {
    match user.user_info.as_ref().and_then(|claims| claims.find("sub")) {
        Some(other) if other.as_str() != Some(subject) => {
            Err(issuer_failure("the UserInfo endpoint returned claims for a different user (sub)"))
        }
        _ => Ok(()),
    }
}

/// Explains why an ID token is invalid. `error` is `None` if the keys are unavailable.
fn describe_invalid_id_token(error: Option<TokenError>, issuer_time: Option<u64>) -> IssuerError {
    let Some(error) = error else {
        return issuer_failure("the keys for verifying ID tokens have not been fetched yet");
    };
    let now = unix_time_secs();
    let skew = issuer_time.map_or(0, |issuer_time| issuer_time.abs_diff(now));
    let is_time_error = matches!(error, TokenError::Expired | TokenError::NotYetValid);
    let remedy = match issuer_time {
        Some(issuer_time) if is_time_error && skew > CLOCK_SKEW_LEEWAY_SECS => {
            let direction = if issuer_time < now { "ahead of" } else { "behind" };
            format!("; this machine's clock is {skew} s {direction} the issuer's: correct it")
        }
        _ => String::new(),
    };
    issuer_failure(format!("invalid ID token: {error}{remedy}"))
}
