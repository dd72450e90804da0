//! Decides whether a request in progress, such as a WebSocket or a gRPC stream, is still allowed after the listener's
//! rules or credentials have changed.
//!
//! Only the change counts. A token or session that has merely expired since the request began does not end it, and no
//! session is refreshed, since its client could not receive the new cookie.

use std::{any::Any, sync::Arc, time::Duration};

use crds::config::Authentication;
use tokio::time::{sleep, timeout};

use super::{Admitted, Authenticator, Checked, Decision, Tokens, Visit, jwt::TokenOutcome};
use crate::http::reply::Refusal;

/// A request that cannot be decided within this time, because a key set or a service is unavailable, is ended.
const DECISION_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Everything that an authenticator decides by. Two snapshots are equal if nothing has changed in between.
pub(in crate::http) struct AccessSnapshot {
    settings: Arc<Authentication>,
    /// The contents of files and key sets, which are replaced as a whole and so can be compared by address.
    credentials: Vec<Arc<dyn Any>>,
}

impl PartialEq for AccessSnapshot {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
            && self.credentials.len() == other.credentials.len()
            && self.credentials.iter().zip(&other.credentials).all(|(a, b)| Arc::ptr_eq(a, b))
    }
}

impl Authenticator {
    pub(in crate::http) fn snapshot(&self) -> AccessSnapshot {
        let credentials: [Option<Arc<dyn Any>>; 4] = [
            self.jwt.as_ref().and_then(|jwt| jwt.key_set()),
            self.keys.as_ref().map(|(file, _)| Arc::clone(&file.current()) as _),
            self.passwords.as_ref().map(|verifier| verifier.passwords() as _),
            self.login.as_ref().map(|login| login.cookie_secrets()),
        ];
        AccessSnapshot {
            settings: Arc::clone(&self.settings),
            credentials: credentials.into_iter().flatten().collect(),
        }
    }

    /// Returns `true` if the request may continue.
    pub(in crate::http) async fn reauthorize(&self, visit: &Visit<'_>) -> bool {
        let decide = async {
            loop {
                let decision = match self.recheck(visit) {
                    None => return false,
                    Some(Checked::Done(decision)) => Some(decision),
                    Some(Checked::Wait(pending)) => pending.await,
                };
                match decision {
                    None => {}
                    Some(Decision::Refuse(Refusal::NoKeys | Refusal::Undecided(_))) => {
                        sleep(RETRY_INTERVAL).await;
                    }
                    Some(decision) => return matches!(decision, Decision::Admit(_)),
                }
            }
        };
        timeout(DECISION_TIMEOUT, decide).await.unwrap_or(false)
    }

    /// Checks the request's credentials in the order of [`Self::identify`]. Returns `None` if it has none.
    fn recheck(&self, visit: &Visit<'_>) -> Option<Checked<'_>> {
        let decided = |is_allowed: bool| match is_allowed {
            true => Checked::admitted(Admitted::default()),
            false => Checked::refused(Refusal::Forbidden { token: false }),
        };
        let token = self.jwt.as_ref().and_then(|jwt| {
            match jwt.ignoring_expiry().check(visit.request, &self.rules, &mut Tokens::default()) {
                TokenOutcome::Nothing => None,
                TokenOutcome::NoKeys => Some(Checked::refused(Refusal::NoKeys)),
                outcome => Some(decided(matches!(outcome, TokenOutcome::Admitted(_)))),
            }
        });
        token
            .or_else(|| self.api_key(visit))
            .or_else(|| self.password(visit))
            .or_else(|| Some(decided(self.login.as_ref()?.cookie_user(visit)?.is_allowed(&self.rules))))
            .or_else(|| self.certificate(visit))
            .or_else(|| Some(self.service.as_ref()?.query(visit)))
    }
}
