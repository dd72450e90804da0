//! Mesh scenarios that take too long for every run: migration under load, a third party's application, and the
//! cost of a large namespace.

#![allow(clippy::print_stdout, reason = "these tests print their figures")]

mod footprint;
mod podinfo;
mod switching;
