//! Reads policies and the sidecars' reports, and works out what is wrong, for both the operator and the kubectl
//! plugin. Changes nothing in the cluster.

pub mod dashboard;
pub mod diagnosis;
pub mod errors;
pub mod listing;
pub mod plain_http;
pub mod policy_source;
pub mod sidecars;
pub mod traffic;
