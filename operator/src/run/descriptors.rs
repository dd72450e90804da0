//! Raises the limit on open files. Every meshed sidecar holds a connection, and some container runtimes start
//! processes with a soft limit of 1,024.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

pub(super) fn raise_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        warn!(%error, "failed to raise the limit on open files; raise it in the container runtime");
    }
}
