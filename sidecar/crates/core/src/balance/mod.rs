//! Protocol-independent load balancing. Discovered backend sets, health checks and request outcomes are
//! combined into a [`BackendPicker`].
//!
//! One task per listener publishes picker snapshots. Workers read the snapshots and report outcomes through
//! the atomics of a [`Backend`], which lives for as long as discovery lists its address in its site. Picking
//! takes no locks and does not allocate.

mod affinity;
mod attempt_log;
mod backend;
mod backend_list;
mod budget;
mod call_log;
mod cause;
mod check;
mod checks;
mod diagnosis;
mod downtime;
mod ejection;
mod failover;
mod feedback;
mod follow;
mod hash;
mod health;
mod listener_status;
mod liveness;
mod member;
mod method;
mod outcome;
mod picker;
mod recovery;
mod ring;
mod rules;
mod set;
mod shared;
mod site_fault;
mod site_input;
mod site_startup;
mod subscribers;
mod tier;
mod tracked_backend;
mod watcher;
mod zone;

pub use attempt_log::{AttemptFailure, AttemptLog};
pub use backend::{Backend, InFlightGuard, OpenConnectionGuard, PendingConnectionGuard};
pub use backend_list::{BackendInfo, BackendList, BackendStatus};
pub use budget::RetryBudget;
pub use call_log::CallLog;
pub use cause::Cause;
pub use checks::HealthChecks;
pub use diagnosis::ListenerDiagnosis;
pub use follow::Balancer;
pub use hash::stable_hash;
pub use health::HealthStatus;
pub use listener_status::ListenerStatus;
pub use liveness::{Liveness, LivenessState};
pub use outcome::{AttemptOutcome, SessionHash};
pub use picker::{AttemptRules, BackendPicker, NextAttempt, PickHint, PickResult, SiteId};
pub use recovery::RecoveryWaiters;
pub use rules::BalancerConfig;
pub use set::{BackendSet, Endpoint, Proximity, SourceHandle, UnavailableSource};
pub use shared::IdleConnectionSignals;
pub use site_input::SiteInput;
pub use subscribers::CheckResult;
pub use watcher::{HealthCheckCallback, HealthCheckEvent};
