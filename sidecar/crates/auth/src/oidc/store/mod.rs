//! Sessions in Redis. The browser's cookie holds only an encrypted ticket.
//!
//! A session's key is a digest of the ticket, and decrypting its value takes both the ticket and the cookie
//! secret. So access to Redis is not enough to read, use, forge or swap sessions.

mod client;
mod servers;

use std::{rc::Rc, sync::Arc, time::Duration};

use crds::config::RedisSessions;
use redis::{Cmd, cmd};
use serde::{Deserialize, Serialize};
use sidecar_base::{problem::Problem, watched_file::sha256_digest};
use sidecar_net::dns::{DnsResolver, SystemDns};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

pub(super) use self::client::StoreUnavailable;
pub use self::servers::connect_to_redis;
use self::{client::RedisClient, servers::Servers};
use super::{
    OidcClient, SessionLookup, SessionUser,
    attempt::random_token,
    compression,
    error_response::{Result, issuer_failure},
    pages::ErrorPages,
    refresh::{RefreshOutcome, cookie_id},
    request::cookie_name,
    session::{Session, SessionStatus},
};
use crate::{AuthContext, AuthMethod, StoredSession, jwt::unix_time_secs};

const TICKET_KEY_LABEL: &str = "ticket";

/// Outlasts the issuer's timeout. If the holder crashes, the session is not refreshed for this long.
const REFRESH_LOCK_SECS: u64 = 90;
/// How long to wait for another replica's refresh.
const PEER_REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to retry saving a refreshed session, whose previous refresh token may no longer be valid.
const SAVE_TIMEOUT: Duration = Duration::from_secs(60);
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct SessionStore(Arc<RedisClient>);

/// The contents of the session cookie.
#[derive(Clone, Serialize, Deserialize)]
struct Ticket {
    #[serde(rename = "t")]
    secret: String,
    /// The session's `created_at` when the cookie was set. If it is behind, the cookie would expire early.
    #[serde(rename = "b")]
    created_at: u64,
}

/// The place of one session in the store.
#[derive(Clone)]
pub(super) struct SessionEntry {
    oidc: Arc<OidcClient>,
    redis: Arc<RedisClient>,
    ticket: Ticket,
}

impl SessionStore {
    pub(super) fn new(
        settings: &RedisSessions,
        dns: Arc<dyn DnsResolver>,
        runtime: Handle,
    ) -> Result<Self, Problem> {
        let servers = Servers::new(settings, dns)
            .map_err(|problem| problem.with_path_prefix("oauth2Proxy.redisSessions"))?;
        Ok(Self(Arc::new(RedisClient::new(servers, runtime))))
    }

    /// Checks the settings and their files without connecting.
    pub(super) fn validate(settings: &RedisSessions) -> Result<(), Problem> {
        Servers::new(settings, Arc::new(SystemDns::default())).map(drop)
    }

    pub(super) async fn ping(self) -> Result<(), StoreUnavailable> {
        self.0.query(&cmd("PING")).await
    }

    /// Saves a new session, and returns the value of its cookie.
    pub(super) async fn create(&self, oidc: &Arc<OidcClient>, session: &Session) -> Result<String> {
        let no_randomness = || issuer_failure("failed to generate random bytes");
        let ticket =
            Ticket { secret: random_token().ok_or_else(no_randomness)?, created_at: session.created_at };
        let entry = SessionEntry { oidc: Arc::clone(oidc), redis: Arc::clone(&self.0), ticket };
        let value = entry.ticket.encrypt_session(oidc, session).ok_or_else(|| {
            issuer_failure("the session is too large to store; configure the issuer to omit claims")
        })?;
        self.0
            .query::<()>(&entry.set_command(&value))
            .await
            .map_err(|error| issuer_failure(error.to_string()))?;
        entry.ticket.encrypt(oidc).ok_or_else(no_randomness)
    }
}

impl Ticket {
    fn from_request(oidc: &OidcClient, context: &AuthContext<'_>) -> Option<Self> {
        let cookie = oidc.browser_request(context).cookie_jar().read_session(context.request)?;
        serde_json::from_slice(&oidc.decrypt(TICKET_KEY_LABEL, &cookie)?).ok()
    }

    fn encrypt(&self, oidc: &OidcClient) -> Option<String> {
        oidc.encrypt(TICKET_KEY_LABEL, &serde_json::to_vec(self).ok()?)
    }

    fn encrypt_session(&self, oidc: &OidcClient, session: &Session) -> Option<String> {
        oidc.encrypt(&self.key_label(), &compression::compress(session)?)
    }

    fn decrypt_session(&self, oidc: &OidcClient, value: &str) -> Option<Session> {
        compression::decode(&oidc.decrypt(&self.key_label(), value.as_bytes())?)
    }

    fn key_label(&self) -> String {
        format!("stored session {}", self.secret)
    }
}

impl SessionEntry {
    /// Returns `None` if there is no store, or the request has no valid ticket.
    pub(super) fn for_request(oidc: &Arc<OidcClient>, context: &AuthContext<'_>) -> Option<Self> {
        let redis = Arc::clone(&oidc.store.as_ref()?.0);
        Some(Self { ticket: Ticket::from_request(oidc, context)?, oidc: Arc::clone(oidc), redis })
    }

    pub(super) async fn load(self, may_refresh: bool) -> StoredSession {
        match self.read_session(may_refresh).await {
            Ok(Some(value)) => StoredSession::Found(Rc::from(value)),
            Ok(None) => StoredSession::Missing,
            Err(StoreUnavailable) => StoredSession::Unavailable,
        }
    }

    pub(super) async fn delete(&self) -> Result<(), StoreUnavailable> {
        self.redis.query(cmd("DEL").arg(self.key())).await
    }

    /// Returns the encrypted session, after refreshing it if that is due.
    async fn read_session(&self, may_refresh: bool) -> Result<Option<String>, StoreUnavailable> {
        let Some(value) = self.read_value().await? else { return Ok(None) };
        let oidc = &self.oidc;
        if !may_refresh || oidc.settings.refresh.is_none() {
            return Ok(Some(value));
        }
        let is_due = |session: &Session| {
            oidc.session_policy.status(session, unix_time_secs()) == SessionStatus::NeedsRefresh
        };
        let Some(session) = self.ticket.decrypt_session(oidc, &value).filter(is_due) else {
            return Ok(Some(value));
        };
        let version = cookie_id(&sha256_digest(value.as_bytes()));
        // An old result for the current value was never saved, or was lost in a failover.
        oidc.refreshes.evict_unless_recent(&version);
        let refresh = oidc.refreshes.get_or_start(&version, || {
            let lock = format!("{}.{version}.lock", self.key());
            let task = oidc.control_runtime.spawn(self.clone().refresh_once(lock, value.clone(), session));
            Box::pin(async {
                Arc::new(task.await.ok().and_then(Result::ok).unwrap_or(RefreshOutcome::Failed))
            })
        });
        if let Some(wait) = refresh.wait() {
            wait.await;
        }
        Ok(match refresh.outcome().as_deref() {
            Some(RefreshOutcome::Refreshed(refreshed)) => Some(refreshed.clone()),
            Some(RefreshOutcome::Rejected) => None,
            Some(RefreshOutcome::Failed) | None => Some(value),
        })
    }

    /// Refreshes the session that is stored as `value`, unless another replica does so first.
    async fn refresh_once(
        self,
        lock: String,
        value: String,
        session: Session,
    ) -> Result<RefreshOutcome, StoreUnavailable> {
        let deadline = Instant::now() + PEER_REFRESH_TIMEOUT;
        let Some(owner) = random_token() else { return Ok(RefreshOutcome::Failed) };
        while !self.try_lock(&lock, &owner).await? {
            if Instant::now() >= deadline {
                return Ok(RefreshOutcome::Failed);
            }
            sleep(LOCK_POLL_INTERVAL).await;
        }
        let outcome = match self.read_value().await? {
            Some(current) if current == value => self.refresh(session).await,
            Some(current) => RefreshOutcome::Refreshed(current),
            None => RefreshOutcome::Rejected,
        };
        // The lock also expires by itself.
        let _ = self.redis.query::<()>(cmd("DEL").arg(&lock)).await;
        Ok(outcome)
    }

    /// Takes the lock for `owner`. If a reply is lost, the repeated command fails because the first one succeeded.
    async fn try_lock(&self, lock: &str, owner: &str) -> Result<bool, StoreUnavailable> {
        let set = cmd("SET").arg(lock).arg(owner).arg("NX").arg("EX").arg(REFRESH_LOCK_SECS).clone();
        if self.redis.query::<bool>(&set).await? {
            return Ok(true);
        }
        let holder: Option<String> = self.redis.query(cmd("GET").arg(lock)).await?;
        Ok(holder.as_deref() == Some(owner))
    }

    async fn refresh(&self, session: Session) -> RefreshOutcome {
        let outcome = self
            .oidc
            .redeem_refresh_token(session, |session| self.ticket.encrypt_session(&self.oidc, &session))
            .await;
        let command = match &outcome {
            // XX keeps a refresh from undoing a concurrent sign-out.
            RefreshOutcome::Refreshed(value) => self.set_command(value).arg("XX").clone(),
            RefreshOutcome::Rejected => cmd("DEL").arg(self.key()).clone(),
            RefreshOutcome::Failed => return outcome,
        };
        let deadline = Instant::now() + SAVE_TIMEOUT;
        while self.redis.query::<()>(&command).await.is_err() && Instant::now() < deadline {
            sleep(SAVE_RETRY_INTERVAL).await;
        }
        outcome
    }

    async fn read_value(&self) -> Result<Option<String>, StoreUnavailable> {
        let value: Option<Vec<u8>> = self.redis.query(cmd("GET").arg(self.key())).await?;
        Ok(value.and_then(|value| String::from_utf8(value).ok()))
    }

    fn set_command(&self, value: &str) -> Cmd {
        cmd("SET").arg(self.key()).arg(value).arg("EX").arg(self.oidc.session_policy.lifetime_secs).clone()
    }

    fn key(&self) -> String {
        let digest = sha256_digest(self.ticket.secret.as_bytes());
        format!("{}-{}", cookie_name(&self.oidc.settings), hex::encode(&digest[..16]))
    }
}

/// Returns the user of a loaded session, with a new cookie if a refresh has extended the session.
pub(super) fn lookup(oidc: &OidcClient, context: &AuthContext<'_>, stored: &StoredSession) -> SessionLookup {
    let request = oidc.browser_request(context);
    let policy = &oidc.session_policy;
    let now = unix_time_secs();
    let find_user = |value: &Rc<str>| {
        let ticket = Ticket::from_request(oidc, context)?;
        let session = ticket
            .decrypt_session(oidc, value)
            .filter(|session| policy.status(session, now) != SessionStatus::Expired)?;
        let renewed = (ticket.created_at < session.created_at)
            .then_some(Ticket { created_at: session.created_at, ..ticket });
        let set_cookies = renewed.and_then(|ticket| {
            let max_age = policy.remaining_lifetime_secs(&session, now);
            request.cookie_jar().set_session(&ticket.encrypt(oidc)?, max_age, 0).ok()
        });
        Some(SessionUser { session, set_cookies, method: AuthMethod::Session(Some(Rc::clone(value))) })
    };
    let ended = SessionLookup::Unauthenticated(Some("session has expired or was ended"));
    match stored {
        StoredSession::Found(value) => find_user(value).map_or(ended, SessionLookup::Authenticated),
        StoredSession::Missing => ended,
        StoredSession::Unavailable => SessionLookup::Unavailable(
            ErrorPages::new(request).unavailable(StoreUnavailable.to_string(), &request.current_page()),
        ),
    }
}

/// Decrypts a stored session with the request's ticket.
pub(super) fn decrypt_session(oidc: &OidcClient, context: &AuthContext<'_>, value: &str) -> Option<Session> {
    Ticket::from_request(oidc, context)?.decrypt_session(oidc, value)
}
