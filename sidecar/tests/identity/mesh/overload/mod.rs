//! Load far beyond what fits in the memory limit.

mod cgroup;
mod privileged;
