//! The ways in which calls fail, and what to say about them if no cause is known.

use super::Code;

#[apply(crate::named_enum!)]
#[derive(PartialOrd, Ord)]
pub enum Symptom {
    NotDelivered,
    ServerErrors,
    Refused,
    Abandoned,
    ClientErrors,
}

impl Symptom {
    pub fn code(self) -> Code {
        match self {
            Self::NotDelivered => Code::CallsNotDelivered,
            Self::ServerErrors => Code::ServerErrors,
            Self::Refused => Code::ConnectionsRefused,
            Self::Abandoned => Code::CallsAbandoned,
            Self::ClientErrors => Code::ClientErrors,
        }
    }

    pub fn message(self) -> &'static str {
        match self {
            Self::NotDelivered => "calls do not reach a backend",
            Self::ServerErrors => "the backend responds with server errors",
            Self::Refused => "connections are refused, or break before the response is complete",
            Self::Abandoned => "clients give up before the backend responds",
            Self::ClientErrors => "requests get a 4xx status",
        }
    }

    pub fn fix(self) -> &'static str {
        match self {
            Self::NotDelivered => "read the cause in the response's body, or in the sidecar's log",
            Self::ServerErrors => "read the backend's log; if the errors began with a rollout, undo it",
            Self::Refused => "check that the backend is running and listens on that port, and read its log",
            Self::Abandoned => "find out why the backend is slow, or raise the clients' timeout",
            Self::ClientErrors => "find the requests with `tap --errors`, and correct them or the backend",
        }
    }
}
