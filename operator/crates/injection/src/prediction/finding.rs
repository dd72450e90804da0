//! One statement of a prediction.

use std::fmt;

use serde::Serialize;

/// The kind of a finding. The most severe comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub enum Effect {
    /// The operator cannot apply the policy as written.
    Invalid,
    /// New pods would be rejected.
    Rejection,
    /// Calls would fail.
    Outage,
    /// A key-value store would lose keys.
    DataLoss,
    /// The policy would not do what it was written for.
    NoEffect,
    /// A Service is not in the index, or is not exported.
    MissingReference,
    Warning,
    /// One setting has no effect.
    IneffectiveSetting,
    /// Running pods get a part of the change only when they are replaced.
    Restart,
    Note,
    Injection,
    Capture,
    /// Running pods get a part of the change at once.
    LiveUpdate,
    DataKept,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, derive_ctor::ctor)]
pub struct Finding {
    pub effect: Effect,
    #[ctor(into)]
    pub message: String,
    /// `None` if there is nothing to fix, or the message already says how.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ctor(default)]
    pub fix: Option<String>,
}

impl Finding {
    pub fn with_fix(self, fix: impl Into<String>) -> Self {
        Self { fix: Some(fix.into()), ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.fix.iter().try_for_each(|fix| write!(f, ": {fix}"))
    }
}
