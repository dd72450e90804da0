//! Mesh scenarios that take too long for every run: a third party's application, the cost of a large namespace,
//! the CPU at rest, and the delay of a pod's start.

#![allow(clippy::print_stdout, reason = "these tests print their figures")]

mod footprint;
mod podinfo;
mod rest;
mod startup;
