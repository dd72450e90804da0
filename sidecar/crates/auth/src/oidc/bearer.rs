//! Accepts JWTs from the issuer, and from additional issuers, in place of a session.

use std::sync::{Arc, OnceLock};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use crds::config::{BearerIssuer, BearerTokens};
use quick_cache::sync::Cache;
use sidecar_base::watched_file::sha256_digest;
use sidecar_http_types::message::RequestHead;
use tokio::{sync::Mutex, time::Instant};

use super::{
    OidcClient,
    discovery::discover_key_set,
    identity::{IssuedIdentity, TokenResponse, apply_claim_mapping},
    issuer::DISCOVERY_RETRY_DELAY,
    session::{Session, is_email_unverified},
    verifier::{
        CLOCK_SKEW_LEEWAY_SECS, check_audience, check_issuer, decode_unverified, signature_validator,
    },
};
use crate::{
    claims::Claims,
    credentials::strip_bearer_prefix,
    jwt::{JwtValidator, KeySetSnapshot, TokenError, unix_time_secs},
};

const MAX_CACHED_TOKENS: usize = 1024;

pub(super) struct BearerVerifier {
    audiences: Vec<String>,
    extra_issuers: Vec<ExtraIssuer>,
    /// Verified tokens by digest. Verifying a signature costs more than the rest of the request.
    cache: Cache<[u8; 32], Arc<VerifiedToken>>,
}

struct ExtraIssuer {
    settings: BearerIssuer,
    validator: OnceLock<JwtValidator>,
    /// When discovery last failed. Locked while discovery is running.
    last_failure: Mutex<Option<Instant>>,
}

/// The issuer whose keys must verify a token.
#[derive(Clone, Copy)]
enum TokenIssuer {
    Primary,
    /// An index into [`BearerVerifier::extra_issuers`].
    Extra(usize),
}

struct VerifiedToken {
    issuer: TokenIssuer,
    keys: KeySetSnapshot,
    expires_at: u64,
    /// The session without its tokens, so that the cache holds no credentials.
    session: Session,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum BearerError {
    #[error(transparent)]
    Invalid(#[from] TokenError),
    #[error("{0}")]
    Denied(String),
    #[error("the issuer's keys are unavailable")]
    KeysUnavailable,
}

impl BearerVerifier {
    pub(super) fn new(settings: &BearerTokens) -> Self {
        let issuer = |settings: &BearerIssuer| ExtraIssuer {
            settings: settings.clone(),
            validator: OnceLock::new(),
            last_failure: Mutex::default(),
        };
        Self {
            audiences: settings.audiences.clone(),
            extra_issuers: settings.extra_issuers.iter().map(issuer).collect(),
            cache: Cache::new(MAX_CACHED_TOKENS),
        }
    }

    /// Verifies a token with the keys that are available now, and returns an equivalent session.
    pub(super) fn verify(&self, oidc: &OidcClient, token: &str) -> Result<Session, BearerError> {
        let digest = sha256_digest(token.as_bytes());
        let is_current = |cached: &Arc<VerifiedToken>| {
            unix_time_secs() < cached.expires_at
                && self.with_validator(oidc, cached.issuer, |validator| validator.uses_keys(&cached.keys))
                    == Some(true)
        };
        if let Some(cached) = self.cache.get(&digest).filter(is_current) {
            return Ok(with_tokens(cached.session.clone(), token));
        }
        let (issuer, _) = self.select_issuer(oidc, token)?;
        let (claims, keys) =
            match self.with_validator(oidc, issuer, |validator| validator.verify_now(token.as_bytes())) {
                Some(Ok(verified)) => verified,
                Some(Err(Some(error))) => return Err(error.into()),
                Some(Err(None)) | None => return Err(BearerError::KeysUnavailable),
            };
        let expires_at = claims.expires_at().saturating_add(CLOCK_SKEW_LEEWAY_SECS);
        let session = build_session(oidc, issuer, claims, token)?;
        self.cache
            .insert(digest, Arc::new(VerifiedToken { issuer, keys, expires_at, session: session.clone() }));
        Ok(with_tokens(session, token))
    }

    /// Rechecks the claims of a token whose signature was verified when its request began.
    pub(super) fn recheck(&self, oidc: &OidcClient, token: &str) -> Result<Session, BearerError> {
        let (issuer, claims) = self.select_issuer(oidc, token)?;
        Ok(with_tokens(build_session(oidc, issuer, claims, token)?, token))
    }

    /// Fetches the keys that `token` needs. Must run on the control runtime.
    pub(super) async fn fetch_keys(&self, oidc: &OidcClient, token: &str) {
        let endpoints;
        let validator = match self.select_issuer(oidc, token) {
            Ok((TokenIssuer::Primary, _)) => {
                endpoints = oidc.issuer.resolve_endpoints().await.ok();
                endpoints.as_ref().and_then(|endpoints| endpoints.verifier.as_ref())
            }
            Ok((TokenIssuer::Extra(index), _)) => self.extra_issuers[index].discover(oidc).await,
            Err(_) => None,
        };
        if let Some(validator) = validator {
            // The caller verifies the token again, and reports any error.
            let _ = validator.verify_with_refetch(token.as_bytes()).await;
        }
    }

    /// Finds the issuer that the token's unverified `iss` and audience claims match.
    fn select_issuer(&self, oidc: &OidcClient, token: &str) -> Result<(TokenIssuer, Claims), TokenError> {
        let settings = &oidc.settings;
        let claims = decode_unverified(token).ok_or(TokenError::Malformed)?;
        let mut error = TokenError::InvalidIssuer;
        for (index, ExtraIssuer { settings: extra, .. }) in self.extra_issuers.iter().enumerate() {
            if claims.get_str("iss") == Some(extra.issuer.as_str()) {
                match check_audience(settings, &claims, &[&extra.audience]) {
                    Ok(()) => return Ok((TokenIssuer::Extra(index), claims)),
                    Err(mismatch) => error = mismatch,
                }
            }
        }
        check_issuer(settings, &claims).map_err(|_| error)?;
        let client_id = oidc.secrets.client_credentials().id;
        let audiences: Vec<_> = self.audiences.iter().chain([&client_id]).map(String::as_str).collect();
        check_audience(settings, &claims, &audiences)?;
        Ok((TokenIssuer::Primary, claims))
    }

    /// Calls `action` with the issuer's validator. Returns `None` if its key set has not been located.
    fn with_validator<T>(
        &self,
        oidc: &OidcClient,
        issuer: TokenIssuer,
        action: impl FnOnce(&JwtValidator) -> T,
    ) -> Option<T> {
        match issuer {
            TokenIssuer::Primary => oidc.issuer.cached_endpoints()?.verifier.as_ref().map(action),
            TokenIssuer::Extra(index) => self.extra_issuers[index].validator.get().map(action),
        }
    }
}

impl ExtraIssuer {
    async fn discover(&self, oidc: &OidcClient) -> Option<&JwtValidator> {
        let mut last_failure = self.last_failure.lock().await;
        if self.validator.get().is_none()
            && last_failure.is_none_or(|time| time.elapsed() >= DISCOVERY_RETRY_DELAY)
        {
            let api = &oidc.issuer.api;
            let url = discover_key_set(api, &self.settings.issuer).await;
            match url.and_then(|url| signature_validator(&oidc.settings, url, &api.key_sets)) {
                Ok(validator) => return Some(self.validator.get_or_init(|| validator)),
                Err(error) => {
                    tracing::warn!(%error, "failed to locate an issuer's keys; rejecting its bearer tokens")
                }
            }
            *last_failure = Some(Instant::now());
        }
        self.validator.get()
    }
}

impl BearerError {
    /// Returns `true` if fetching the issuer's keys might make the token valid.
    pub(super) fn needs_keys(&self) -> bool {
        matches!(self, Self::KeysUnavailable | Self::Invalid(TokenError::UnknownKey))
    }
}

/// Returns the JWT in the `Authorization` header. As in oauth2-proxy, it may also be the user name or the
/// password of Basic credentials.
pub(super) fn find_token(request: &RequestHead) -> Option<String> {
    let is_jwt = |text: &&str| text.starts_with("ey") && text.split('.').count() == 3;
    let value = request.fields.get("authorization")?;
    if let Some(token) = strip_bearer_prefix(value) {
        return std::str::from_utf8(token).ok().filter(is_jwt).map(str::to_owned);
    }
    let credentials = String::from_utf8(BASE64.decode(value.strip_prefix(b"Basic ")?).ok()?).ok()?;
    let token = match credentials.split_once(':')? {
        (name, "" | "x-oauth-basic") => name,
        (_, password) => password,
    };
    Some(token).filter(is_jwt).map(str::to_owned)
}

fn build_session(
    oidc: &OidcClient,
    issuer: TokenIssuer,
    claims: Claims,
    token: &str,
) -> Result<Session, BearerError> {
    let tokens = TokenResponse { access_token: Some(token.to_owned()), ..TokenResponse::default() };
    let claims = apply_claim_mapping(&oidc.settings, claims);
    let mut user = IssuedIdentity { id_token_claims: Some(claims), tokens, ..IssuedIdentity::default() };
    if matches!(issuer, TokenIssuer::Primary) {
        oidc.issuer.provider.inspect_tokens(&mut user);
    }
    if oidc.settings.oauth2_proxy().is_some() {
        let claims = user.all_claims();
        if is_email_unverified(&claims) {
            return Err(BearerError::Denied("the email address is not verified".to_owned()));
        }
        if user.email().is_none() {
            user.set_claim("email", claims.find("sub").cloned());
        }
    }
    if let Some(reason) = user.denial {
        return Err(BearerError::Denied(reason));
    }
    user.tokens = TokenResponse::default();
    Ok(oidc.session_policy.new_session(user, unix_time_secs()))
}

fn with_tokens(session: Session, token: &str) -> Session {
    Session { access_token: Some(token.to_owned()), id_token: Some(token.to_owned()), ..session }
}
