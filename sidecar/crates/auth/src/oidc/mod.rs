//! Browser login with the OpenID Connect authorization code flow: the login flow, session lookup and refresh,
//! and the `/oauth2/` endpoints, which are compatible with oauth2-proxy.
//!
//! The sidecar keeps no long-lived user state: sessions are stored in encrypted cookies or in Redis. Requests
//! to the issuer run as tasks on the control runtime, so they finish even if the browser disconnects.

mod api;
mod attempt;
mod bearer;
mod cipher;
mod compression;
mod cookies;
mod discovery;
mod endpoints;
mod error_response;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;
mod identity;
mod issuer;
mod login;
pub(super) mod oauth2_proxy;
mod pages;
mod redirect;
mod refresh;
mod replicas;
mod request;
mod secrets;
mod session;
mod sign_out;
mod signing;
mod stats;
mod store;
#[cfg(test)]
mod tests;
mod token;
mod verifier;

use std::{any::Any, fmt, path::PathBuf, rc::Rc, sync::Arc};

use crds::{
    config::{Oauth2Proxy, Oidc},
    diagnosis::{Code, SidecarProblem},
};
use futures::{
    FutureExt,
    future::{BoxFuture, LocalBoxFuture},
};
use itertools::Itertools;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, registry::Registry};
use sidecar_base::{
    housekeeping::HousekeepingTimer,
    problem::{Problem, REPORT_BUG_REMEDY},
    watched_file::{self, sha256_digest},
    weak_map::WeakMap,
};
use sidecar_core::shared_store::SharedStore;
use sidecar_http_types::{message::RequestHead, reply::Rejection};
pub use store::connect_to_redis;
use tokio::runtime::Handle;

pub(super) use self::endpoints::{challenge, deny_user, load_session, match_endpoint, serve};
pub use self::stats::DESCRIPTORS;
use self::{
    bearer::{BearerError, BearerVerifier, find_token},
    cipher::KeyContext,
    cookies::{MAX_SESSION_LEN, strip_oidc_cookies},
    error_response::IssuerError,
    issuer::IssuerClient,
    oauth2_proxy::{
        access::AccessList,
        exemptions::{RoutePatterns, is_trusted_client},
        headers::HeaderOptions,
    },
    refresh::{RefreshCache, RefreshOutcome, cookie_id},
    replicas::{RefreshCoordinator, RefreshRole, RefreshState},
    request::{BrowserRequest, cookie_name},
    secrets::OidcSecrets,
    session::{Session, SessionPolicy, SessionStatus},
    stats::{LoginOutcome, LoginStats},
    store::SessionStore,
};
use super::{
    AuthCheck, AuthContext, AuthDecision, AuthMethod, AuthorizedClient, StoredSession,
    jwt::{JwksRegistry, unix_time_secs},
    rules::AllowRules,
};

/// Maximum number of cached refresh results to follow from an outdated session cookie to the current session.
/// The chain grows when a browser keeps sending its original cookie.
const MAX_REFRESH_CHAIN_LEN: usize = 8;

/// A longer encrypted session loses an ID token that is only a logout hint, is compressed, or both. The
/// response that sets it should fit into nginx's default 4 KB buffer for headers.
const PREFERRED_SESSION_LEN: usize = 3400;

pub(super) const WWW_AUTHENTICATE_CHALLENGE: &str = "Cookie realm=\"sidecar\"";

/// The OIDC clients of all listeners. Listeners with the same settings share a client, and clones share the
/// same state.
#[derive(derive_more::Debug, Clone, Default)]
#[debug("OidcClients")]
pub struct OidcClients {
    clients: Arc<WeakMap<String, OidcClient>>,
    coordinator: RefreshCoordinator,
}

/// The OIDC relying party of a listener. Handles logins and sessions.
#[derive(derive_more::Debug)]
#[debug("OidcClient({:?})", settings.issuer)]
pub(super) struct OidcClient {
    settings: Oidc,
    session_policy: SessionPolicy,
    secrets: OidcSecrets,
    issuer: IssuerClient,
    bearer: Option<BearerVerifier>,
    access: AccessList,
    routes: RoutePatterns,
    headers: HeaderOptions,
    stats: LoginStats,
    store: Option<SessionStore>,
    refreshes: RefreshCache,
    coordinator: RefreshCoordinator,
    control_runtime: Handle,
}

/// The result of looking up a request's session.
#[expect(clippy::large_enum_variant, reason = "boxing the common variant would allocate for every request")]
pub(super) enum SessionLookup {
    /// There is no valid session. Holds the reason if the request has an invalid one.
    Unauthenticated(Option<&'static str>),
    Authenticated(SessionUser),
    /// The session is being refreshed. The request is checked again afterwards.
    Refreshing(LocalBoxFuture<'static, Option<AuthDecision>>),
    /// The session store has failed.
    Unavailable(Rejection),
}

/// An authenticated user. A bearer token or a password is represented by an equivalent session.
pub(super) struct SessionUser {
    session: Session,
    /// `Set-Cookie` lines that replace the browser's session after a refresh.
    set_cookies: Option<String>,
    method: AuthMethod,
}

impl OidcClients {
    /// Creates an empty set of clients and registers the login metrics.
    pub fn register(registry: &mut Registry) -> Self {
        let clients = Self::default();
        registry.register_collector(Box::new(clients.clone()));
        clients
    }

    /// Returns the client for these settings, creating it if needed. `rule_claims` lists the claims that the
    /// allow rules use. The secret files must be valid.
    pub(super) fn load(
        &self,
        settings: &Oidc,
        rule_claims: &[String],
        key_sets: &JwksRegistry,
    ) -> Result<Arc<OidcClient>, Vec<Problem>> {
        let key = serde_json::to_string(&(settings, rule_claims)).unwrap_or_default();
        let coordinator = self.coordinator.clone();
        let oidc = self
            .clients
            .get_or_try_insert_with(key, || OidcClient::new(settings, rule_claims, key_sets, coordinator))?;
        // Contact the issuer and the store now, so that problems are logged before the first login.
        oidc.spawn_discovery();
        if let Some(store) = oidc.store.clone() {
            oidc.control_runtime.spawn(store.ping());
        }
        Ok(oidc)
    }

    /// Sets the store that replicas use to refresh each session only once. Without one, each replica
    /// refreshes independently.
    pub fn set_store(&self, store: Option<Arc<dyn SharedStore>>) {
        self.coordinator.set_store(store);
    }

    /// Reloads files as they change and retries failed discoveries, until the future is dropped.
    pub(crate) async fn watch(self) {
        let files = self.clone();
        tokio::join!(
            watched_file::poll_on_change(|| self.paths(), move || files.refresh()),
            self.retry_discoveries()
        );
    }

    fn paths(&self) -> Vec<PathBuf> {
        let clients = self.clients.live_values();
        let paths = clients.iter().flat_map(|oidc| oidc.secrets.paths().chain(oidc.access.email_path()));
        paths.map(PathBuf::from).collect()
    }

    /// Checks all files for changes now.
    pub fn refresh(&self) {
        for oidc in self.clients.live_values() {
            oidc.secrets.refresh();
            oidc.access.refresh();
        }
    }

    async fn retry_discoveries(&self) {
        let mut ticks = HousekeepingTimer::default();
        loop {
            ticks.tick().await;
            let clients = self.clients.live_values();
            if clients.iter().any(|oidc| oidc.issuer.discovery_error().is_some()) {
                ticks.stay_active();
            }
            clients
                .iter()
                .filter(|oidc| oidc.issuer.is_discovery_retry_due())
                .for_each(OidcClient::spawn_discovery);
        }
    }

    /// Describes each issuer at which logins are failing.
    pub fn problems(&self) -> Vec<SidecarProblem> {
        let describe = |oidc: Arc<OidcClient>| {
            let discovery =
                oidc.issuer.discovery_error().filter(|_| oidc.issuer.cached_endpoints().is_none());
            let (reason, fix) = match discovery {
                Some(error) => (error.to_string(), "correct `oidc.issuer`, or let the pod reach it"),
                None => (
                    oidc.stats.recent_failure()?,
                    "check the client's settings at the issuer, and that the pod can reach the issuer",
                ),
            };
            let subject = format!("issuer {}", oidc.settings.issuer.without_query());
            Some(SidecarProblem::new(
                Code::LoginUnavailable,
                subject,
                format!("logins are failing: {reason}"),
                fix,
            ))
        };
        let problems = self.clients.live_values().into_iter().filter_map(describe);
        problems.sorted_unstable_by(|one, other| one.message.cmp(&other.message)).dedup().collect()
    }
}

impl Collector for OidcClients {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let clients = self.clients.live_values();
        let stats: Vec<_> =
            clients.iter().map(|oidc| (oidc.settings.issuer.without_query(), &oidc.stats)).collect();
        stats::encode(&mut encoder, &stats)
    }
}

impl OidcClient {
    fn new(
        settings: &Oidc,
        rule_claims: &[String],
        key_sets: &JwksRegistry,
        coordinator: RefreshCoordinator,
    ) -> Result<Self, Vec<Problem>> {
        let runtime = Handle::try_current()
            .map_err(|_| vec![Problem::new("no async runtime is available for OIDC", REPORT_BUG_REMEDY)])?;
        let session_policy = SessionPolicy::new(settings, rule_claims);
        let standard = Oauth2Proxy::default();
        let proxy = settings.oauth2_proxy().unwrap_or(&standard);
        let access_claims = rule_claims
            .iter()
            .cloned()
            .chain(settings.oauth2_proxy().map(|_| "email".to_owned()))
            .chain((!proxy.allowed_groups.is_empty()).then(|| "groups".to_owned()));
        let issuer =
            IssuerClient::new(settings, key_sets, session_policy.claims.clone(), access_claims.collect());
        let store = proxy
            .redis_sessions
            .as_ref()
            .map(|redis| SessionStore::new(redis, key_sets.dns(), runtime.clone()));
        let to_list = |problem| vec![problem];
        Ok(Self {
            issuer: issuer.map_err(to_list)?,
            session_policy,
            secrets: OidcSecrets::load(settings)?,
            bearer: settings.bearer_tokens.as_ref().map(BearerVerifier::new),
            access: AccessList::new(proxy).map_err(to_list)?,
            routes: RoutePatterns::new(proxy).map_err(to_list)?,
            headers: HeaderOptions::new(proxy).map_err(to_list)?,
            stats: LoginStats::default(),
            settings: settings.clone(),
            refreshes: RefreshCache::default(),
            coordinator,
            store: store.transpose().map_err(to_list)?,
            control_runtime: runtime,
        })
    }

    fn spawn_discovery(self: &Arc<Self>) {
        let oidc = Arc::clone(self);
        self.control_runtime.spawn(async move { oidc.issuer.resolve_endpoints().await.map(drop) });
    }

    fn browser_request<'a>(&'a self, context: &'a AuthContext<'a>) -> BrowserRequest<'a> {
        BrowserRequest { settings: &self.settings, context }
    }

    /// Returns `true` if the request needs no authentication because of its path or its client's address.
    pub(super) fn is_exempt(&self, context: &AuthContext<'_>) -> bool {
        let is_exempt = |proxy: &Oauth2Proxy| {
            self.routes.skips(proxy, self.browser_request(context)) || is_trusted_client(proxy, context)
        };
        self.settings.oauth2_proxy().is_some_and(is_exempt)
    }

    /// Returns the headers that only the sidecar may set.
    pub(super) fn identity_headers(&self) -> impl Iterator<Item = String> {
        self.session_policy.identity_headers()
    }

    /// Looks up the request's session and refreshes it if needed. If the browser still sends a cookie from
    /// before an earlier refresh, the result of that refresh is used, and is refreshed again if it is due.
    pub(super) fn lookup_session(self: &Arc<Self>, context: &AuthContext<'_>) -> SessionLookup {
        if let Some(stored) = context.stored_session {
            return store::lookup(self, context, stored);
        }
        let jar = self.browser_request(context).cookie_jar();
        let Some(cookie) = jar.read_session(context.request) else {
            return SessionLookup::Unauthenticated(None);
        };
        let session_cookies = |session: &Session, encrypted: &str| {
            jar.set_session(
                encrypted,
                self.session_policy.remaining_lifetime_secs(session, unix_time_secs()),
                jar.chunk_count(context.request),
            )
            .ok()
        };
        let mut latest_cookie: Option<String> = None;
        for _ in 0..=MAX_REFRESH_CHAIN_LEN {
            let value = latest_cookie.as_deref().map_or(&*cookie, str::as_bytes);
            let Some(session) = self.decrypt_session(value) else {
                return SessionLookup::Unauthenticated(Some(
                    "cookie was modified, or encrypted with a cookie secret that is no longer in use",
                ));
            };
            if let (None, Some(previous)) = (&latest_cookie, &session.previous_cookie_id) {
                self.refreshes.mark_delivered(previous);
            }
            let authenticated = |session: Session| {
                let cookies =
                    latest_cookie.as_deref().and_then(|encrypted| session_cookies(&session, encrypted));
                SessionLookup::Authenticated(SessionUser {
                    session,
                    set_cookies: cookies,
                    method: AuthMethod::Session(latest_cookie.as_deref().map(Rc::from)),
                })
            };
            match self.session_policy.status(&session, unix_time_secs()) {
                SessionStatus::Valid => return authenticated(session),
                SessionStatus::Expired => return SessionLookup::Unauthenticated(Some("session has expired")),
                SessionStatus::NeedsRefresh => {}
            }
            let digest = sha256_digest(value);
            let refresh = self
                .refreshes
                .get_or_start(&cookie_id(&digest), || self.spawn_refresh(digest, session.clone()));
            match refresh.outcome().as_deref() {
                None => match refresh.wait().filter(|_| !context.has_awaited_pending_check) {
                    Some(wait) => return SessionLookup::Refreshing(Box::pin(wait.map(|()| None))),
                    None => return authenticated(session),
                },
                Some(RefreshOutcome::Failed) => return authenticated(session),
                Some(RefreshOutcome::Rejected) => {
                    return SessionLookup::Unauthenticated(Some("session was revoked by the issuer"));
                }
                Some(RefreshOutcome::Refreshed(encrypted)) if refresh.is_recent() => {
                    let Some(session) = self.decrypt_session(encrypted.as_bytes()) else {
                        return authenticated(session);
                    };
                    let cookies = session_cookies(&session, encrypted);
                    return SessionLookup::Authenticated(SessionUser {
                        session,
                        set_cookies: cookies,
                        method: AuthMethod::Session(Some(Rc::from(encrypted.as_str()))),
                    });
                }
                Some(RefreshOutcome::Refreshed(encrypted)) => latest_cookie = Some(encrypted.clone()),
            }
        }
        // The client keeps sending its original cookie, which is typical behind a forward-auth proxy. Discard
        // the cached refresh and refresh again with the original refresh token. This works as long as the
        // issuer still accepts that token.
        self.refreshes.evict_unless_recent(&cookie_id(&sha256_digest(&cookie)));
        self.lookup_session(context)
    }

    /// Returns the user of the session that authenticated this request, even if it has expired. Returns
    /// `None` if it can no longer be decrypted.
    pub(super) fn authenticated_user(
        &self,
        context: &AuthContext<'_>,
        refreshed: Option<&Rc<str>>,
    ) -> Option<SessionUser> {
        let latest = match context.stored_session {
            Some(StoredSession::Found(value)) => Some(value),
            _ => refreshed,
        };
        let session = match latest {
            Some(encrypted) => self
                .decrypt_session(encrypted.as_bytes())
                .or_else(|| store::decrypt_session(self, context, encrypted))?,
            None => self.decrypt_session(
                &self.browser_request(context).cookie_jar().read_session(context.request)?,
            )?,
        };
        Some(SessionUser { session, set_cookies: None, method: AuthMethod::Session(latest.cloned()) })
    }

    /// Returns the user in the request's cookie unless the session has expired. Never refreshes it.
    pub(super) fn user_from_cookie(&self, context: &AuthContext<'_>) -> Option<SessionUser> {
        let user = self.authenticated_user(context, None)?;
        (self.session_policy.status(&user.session, unix_time_secs()) != SessionStatus::Expired)
            .then_some(user)
    }

    /// Returns why the request's session is invalid, as a suffix for the 401 message.
    pub(super) fn session_error(self: &Arc<Self>, context: &AuthContext<'_>) -> Option<String> {
        match self.lookup_session(context) {
            SessionLookup::Unauthenticated(Some(reason)) => Some(format!("; invalid session: {reason}")),
            _ => None,
        }
    }

    /// Describes the accepted credentials, for the 401 message.
    pub(super) fn credential_hint(&self) -> String {
        let token = if self.bearer.is_some() { " or a bearer token from the issuer" } else { "" };
        format!("a session cookie (log in at {}/start){token}", self.settings.path_prefix())
    }

    /// Checks the request's bearer token. Returns `None` if it has none, or has one that must be ignored.
    pub(super) fn lookup_bearer(
        self: &Arc<Self>,
        context: &AuthContext<'_>,
    ) -> Option<Result<SessionUser, AuthCheck<'static>>> {
        let bearer = self.bearer.as_ref()?;
        let token = find_token(context.request)?;
        let error = match bearer.verify(self, &token) {
            Ok(session) => {
                return Some(Ok(SessionUser { session, set_cookies: None, method: AuthMethod::OidcToken }));
            }
            Err(error) => error,
        };
        if error.needs_keys() && !context.has_awaited_pending_check {
            let oidc = Arc::clone(self);
            let task = self.control_runtime.spawn(async move {
                if let Some(bearer) = &oidc.bearer {
                    bearer.fetch_keys(&oidc, &token).await;
                }
            });
            return Some(Err(AuthCheck::Pending(Box::pin(task.map(|_| None)))));
        }
        tracing::debug!(%error, "invalid bearer token");
        Some(Err(AuthCheck::deny(match (self.settings.oauth2_proxy(), error) {
            (Some(proxy), _) if proxy.reject_invalid_tokens => Rejection::Forbidden { has_token: false },
            (Some(_), _) => return None,
            (None, BearerError::KeysUnavailable) => Rejection::KeysUnavailable,
            (None, error) => Rejection::Unauthorized {
                expected: self.credential_hint(),
                challenge: "Bearer realm=\"sidecar\", error=\"invalid_token\"".to_owned(),
                detail: format!("; invalid token: {error}"),
            },
        })))
    }

    /// Returns the user of the bearer token that authenticated this request, even if it has expired.
    pub(super) fn authenticated_bearer(&self, context: &AuthContext<'_>) -> Option<SessionUser> {
        let session = self.bearer.as_ref()?.recheck(self, &find_token(context.request)?).ok()?;
        Some(SessionUser { session, set_cookies: None, method: AuthMethod::OidcToken })
    }

    pub(super) fn is_oauth2_proxy(&self) -> bool {
        self.settings.oauth2_proxy().is_some()
    }

    /// Represents a client with a valid password. Returns `None` if oauth2-proxy's rules exclude it.
    pub(super) fn password_user(&self, name: &str) -> Option<SessionUser> {
        let proxy = self.settings.oauth2_proxy();
        let groups = proxy.map_or(&[][..], |proxy| &proxy.password_groups);
        let email = proxy.is_some_and(|proxy| proxy.headers.prefer_email).then_some(name);
        let session = Session::for_password_user(name, email, groups);
        let is_allowed = (email.is_none() || self.access.allows_email(email))
            && self.access.allows_groups(&session.identity_claims());
        is_allowed.then_some(SessionUser { session, set_cookies: None, method: AuthMethod::Password })
    }

    /// Returns the client for a user whom the rules allow, and `None` for any other user.
    pub(super) fn authorize(&self, user: &SessionUser, rules: &AllowRules) -> Option<AuthorizedClient> {
        self.allows(&user.session, rules).then(|| self.authorized_client(user))
    }

    fn allows(&self, session: &Session, rules: &AllowRules) -> bool {
        let claims = session.identity_claims();
        rules.allows(&[session.subject()], Some(&claims))
            && self.access.allows_email(session.email())
            && self.access.allows_groups(&claims)
    }

    /// Builds the authorized client for a user: the name that rate limits use, and the identity headers for
    /// the backend and the response.
    pub(super) fn authorized_client(&self, user: &SessionUser) -> AuthorizedClient {
        let session = &user.session;
        let lines = self.session_policy.header_lines(session);
        let response =
            self.headers.response_lines(&lines, session) + user.set_cookies.as_deref().unwrap_or_default();
        AuthorizedClient {
            request_headers: Some(Rc::from(self.headers.request_lines(lines, session))),
            replaced_header: self.session_policy.sets_authorization.then_some("authorization"),
            response_headers: (!response.is_empty()).then(|| Rc::from(response)),
            ..AuthorizedClient::new(Some(session.subject()), user.method.clone())
        }
    }

    /// Returns the current cookie secrets and allowed addresses. Callers compare the pointers to detect a
    /// change.
    pub(super) fn snapshots(&self) -> impl Iterator<Item = Arc<dyn Any>> + use<> {
        [self.secrets.cipher() as Arc<dyn Any>].into_iter().chain(self.access.snapshot())
    }

    /// Starts a session refresh on the control runtime. `cookie_digest` identifies the session's cookie.
    fn spawn_refresh(
        self: &Arc<Self>,
        cookie_digest: [u8; 32],
        session: Session,
    ) -> BoxFuture<'static, Arc<RefreshOutcome>> {
        let oidc = Arc::clone(self);
        let task = self
            .control_runtime
            .spawn(async move { oidc.refresh_session_across_replicas(&cookie_digest, session).await });
        Box::pin(async { Arc::new(task.await.unwrap_or(RefreshOutcome::Failed)) })
    }

    /// Like [`Self::refresh_session`], but reuses another replica's in-flight or recent refresh.
    async fn refresh_session_across_replicas(
        &self,
        cookie_digest: &[u8; 32],
        session: Session,
    ) -> RefreshOutcome {
        let shared = self.coordinator.shared_refresh(
            cookie_digest,
            |label| self.key_context(label),
            self.secrets.cipher(),
        );
        let Some(shared) = shared else { return self.refresh_session(cookie_digest, session).await };
        match shared.elect_leader().await {
            RefreshRole::Leader => {}
            RefreshRole::Follower => return self.outcome_from_replica_result(shared.wait_for_result().await),
            RefreshRole::Independent => return self.refresh_session(cookie_digest, session).await,
        }
        let outcome = self.refresh_session(cookie_digest, session).await;
        // The issuer may have rejected the refresh token because another replica won a race and used it
        // first.
        if matches!(outcome, RefreshOutcome::Rejected)
            && let peer_result @ Some(_) = shared.wait_briefly_for_result().await
        {
            return self.outcome_from_replica_result(peer_result);
        }
        shared.publish(match &outcome {
            RefreshOutcome::Refreshed(encrypted) => RefreshState::Session(encrypted.clone()),
            RefreshOutcome::Rejected => RefreshState::Over,
            RefreshOutcome::Failed => RefreshState::Unknown,
        });
        outcome
    }

    /// Converts the refresh result that another replica published into the outcome for this replica.
    fn outcome_from_replica_result(&self, peer_result: Option<RefreshState>) -> RefreshOutcome {
        match peer_result {
            Some(RefreshState::Session(encrypted)) => RefreshOutcome::Refreshed(encrypted),
            Some(RefreshState::Over) => RefreshOutcome::Rejected,
            Some(RefreshState::Asking(_) | RefreshState::Unknown) | None => RefreshOutcome::Failed,
        }
    }

    /// Refreshes a session that is stored in cookies.
    async fn refresh_session(&self, cookie_digest: &[u8; 32], session: Session) -> RefreshOutcome {
        let session = Session { previous_cookie_id: Some(cookie_id(cookie_digest)), ..session };
        let outcome = self.redeem_refresh_token(session, |session| self.encrypt_session(&session)).await;
        if let RefreshOutcome::Refreshed(encrypted) = &outcome
            && encrypted.len() > MAX_SESSION_LEN
        {
            tracing::warn!(
                bytes = encrypted.len(),
                "refreshed session is too large for cookies, so the browser keeps the previous one; \
                 configure the issuer to omit claims, or disable token forwarding"
            );
        }
        outcome
    }

    /// Redeems the session's refresh token and updates the user's claims.
    async fn redeem_refresh_token(
        &self,
        session: Session,
        encrypt: impl FnOnce(Session) -> Option<String>,
    ) -> RefreshOutcome {
        let client = self.secrets.client_credentials();
        let token = session.refresh_token.as_deref();
        let result = self.issuer.refresh(&client, token.unwrap_or_default(), session.subject()).await;
        self.stats.record_refresh(match &result {
            Ok(_) => LoginOutcome::Allowed,
            Err(IssuerError::Rejected(_)) => LoginOutcome::Denied,
            Err(IssuerError::Failed(_)) => LoginOutcome::Failed,
        });
        let user = match result {
            Ok(user) => user,
            Err(IssuerError::Rejected(reason)) => {
                tracing::debug!(reason, "issuer rejected a session refresh; ending the session");
                return RefreshOutcome::Rejected;
            }
            Err(IssuerError::Failed(error)) => {
                tracing::warn!(%error, "failed to refresh session; keeping it unchanged");
                return RefreshOutcome::Failed;
            }
        };
        let session = self.session_policy.update_session(session, user, unix_time_secs());
        encrypt(session).map_or(RefreshOutcome::Failed, RefreshOutcome::Refreshed)
    }

    fn decrypt_session(&self, value: &[u8]) -> Option<Session> {
        compression::decode(&self.decrypt("session", value)?)
    }

    /// Encrypts a session for a cookie. Compression is the last resort, because it costs work on every request.
    fn encrypt_session(&self, session: &Session) -> Option<String> {
        let has_hint = session.id_token.is_some() && !self.session_policy.requires_id_token;
        let without_hint = has_hint.then(|| Session { id_token: None, ..session.clone() });
        let variants = || [session].into_iter().chain(&without_hint);
        let plain = variants().filter_map(|session| serde_json::to_vec(session).ok());
        let mut encrypted = None;
        for bytes in plain.chain(variants().filter_map(compression::compress)) {
            if encrypted.insert(self.encrypt("session", &bytes)?).len() <= PREFERRED_SESSION_LEN {
                break;
            }
        }
        encrypted
    }

    /// Encrypts a value for the purpose that `label` names.
    fn encrypt(&self, label: &str, plaintext: &[u8]) -> Option<String> {
        self.secrets.cipher().encrypt(&self.key_context(label), plaintext)
    }

    fn decrypt(&self, label: &str, value: &[u8]) -> Option<Vec<u8>> {
        self.secrets.cipher().decrypt(&self.key_context(label), value)
    }

    fn key_context(&self, label: &str) -> KeyContext {
        KeyContext::new(label, self.settings.issuer.as_str(), &self.secrets.client_credentials().id)
    }

    /// Returns the `Cookie` value without the OIDC cookies, or `None` if the request has no OIDC cookies.
    pub(super) fn cookies_without_oidc(&self, request: &RequestHead) -> Option<Vec<u8>> {
        strip_oidc_cookies(cookie_name(&self.settings), request)
    }
}
