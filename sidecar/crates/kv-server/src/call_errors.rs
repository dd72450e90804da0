//! Reports a store that answers a noticeable share of its calls with errors. A full store and unsupported commands
//! have [problems](crate::problems) of their own.

use crds::diagnosis::{Code, Outcome, OutcomeCounts, OwnFault, SidecarProblem};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use sidecar_base::minute_window::MinuteWindow;

/// A failed call that operators need to know of. The primary sends it to the store of the client.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Fault {
    Full,
    /// Redis would have served the command. `subject` is the masked key, if that is to blame.
    Refused {
        command: String,
        subject: Option<String>,
    },
    /// `subject` is the masked key or the peer.
    Error {
        error: CallError,
        subject: Option<String>,
    },
}

/// A run of letters and digits of this length in a key may be a session's secret ID.
const MIN_SECRET_CHARS: usize = 16;

/// Describes a key for a problem's message, with its long words masked.
pub(super) fn describe_key(key: &[u8]) -> String {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_+=%".contains(byte) || !byte.is_ascii();
    let runs = key.chunk_by(|one, other| is_word(one) == is_word(other));
    let masked = runs.flat_map(|run| if run.len() < MIN_SECRET_CHARS { run } else { b"*" });
    format!("the key `{}`", masked.copied().take(64).collect::<Vec<_>>().escape_ascii())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum CallError {
    Invalid,
    TooLarge,
    Forbidden,
    Script,
    NoPrimary,
    Unavailable,
}

#[derive(Debug, Default)]
pub(super) struct CallErrors {
    totals: [u64; CallError::ALL.len()],
    /// The key or the peer of the latest error of each kind.
    subjects: [Option<String>; CallError::ALL.len()],
    errors: MinuteWindow<{ CallError::ALL.len() }>,
    calls: MinuteWindow<1>,
}

impl CallError {
    const ALL: [Self; 6] =
        [Self::Invalid, Self::TooLarge, Self::Forbidden, Self::Script, Self::NoPrimary, Self::Unavailable];

    /// Returns `None` for an ordinary answer, such as that a key is missing, and for a full store.
    pub(super) fn for_status(status: StatusCode) -> Option<Self> {
        match status.as_u16() {
            ..400 | 404 | 410 | 412 | 507 => None,
            403 => Some(Self::Forbidden),
            413 => Some(Self::TooLarge),
            400..500 => Some(Self::Invalid),
            504 => Some(Self::NoPrimary),
            500.. => Some(Self::Unavailable),
        }
    }

    /// Returns the cause and its fix.
    fn describe(self) -> (&'static str, &'static str) {
        let read_error = "log the error in the client; it says what is wrong";
        match self {
            Self::Invalid => ("their arguments are invalid, or do not suit the key's value", read_error),
            Self::TooLarge => ("they are too large", "store smaller keys and values"),
            Self::Forbidden => ("they use a reserved key, or a foreign Host or Origin", read_error),
            Self::Script => ("scripts fail", read_error),
            Self::NoPrimary => (
                "the primary, which orders writes, fails or is out of reach",
                "check that pod, and the peers in `sidecar kv status`",
            ),
            Self::Unavailable => ("it is not ready to serve them", read_error),
        }
    }
}

impl CallErrors {
    pub(super) fn record(&mut self, error: CallError, subject: Option<String>) {
        self.totals[error as usize] += 1;
        self.subjects[error as usize] = subject;
    }

    /// Takes the total number of calls, and returns the problem that the last minute's errors amount to.
    pub(super) fn update(&mut self, subject: &str, calls: u64) -> Option<SidecarProblem> {
        let errors = self.errors.update(self.totals);
        let failed_calls = errors.iter().sum();
        let calls = self.calls.update([calls])[0].max(failed_calls);
        let mut outcomes = OutcomeCounts { success: calls - failed_calls, ..OutcomeCounts::default() };
        outcomes.record(Outcome::ClientError, failed_calls);
        outcomes.problems().first()?;
        let commonest = CallError::ALL.into_iter().max_by_key(|error| errors[*error as usize])?;
        let (cause, fix) = commonest.describe();
        let latest = self.subjects[commonest as usize].as_ref().map(|latest| format!(", last for {latest}"));
        let message =
            format!("{subject} rejects calls, mostly because {cause}{}", latest.unwrap_or_default());
        Some(SidecarProblem {
            failed_calls,
            calls,
            explained_by: (commonest == CallError::Unavailable).then_some(OwnFault::Overloaded),
            ..SidecarProblem::new(Code::StoreErrors, subject, message, fix)
        })
    }
}
