//! Predicts what a change of policies will do. [`predict`] runs the webhook's selection and injection, and the
//! controller's resolver, with the policies before and after the change, and compares the results.

mod admission;
mod change;
mod config_diff;
mod decision;
mod eviction;
mod finding;
mod forecast;
pub mod names;
mod outages;
mod policy_check;
mod revocation;
mod workload;

pub use self::{
    admission::InjectedPod,
    change::{Environment, PolicyChange, PolicySet},
    decision::{Outcome, Prediction},
    eviction::find_eviction_obstacle,
    finding::{Effect, Finding},
    forecast::{Forecast, predict},
    workload::{RunningPod, Workload, WorkloadSource, controller_of},
};
