//! Listeners that share the descriptors for sessions.

use e2e::in_a_namespace;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::support::{Backend, Client, Udp};
use crate::support::until;

/// Tests that create namespaces. `make test` skips them, and `make test-privileged` runs them.
mod privileged {
    use super::*;

    #[tokio::test]
    async fn a_listener_with_many_sessions_keeps_no_other_from_new_ones() {
        // The limit is that of a whole process, which this test has for itself inside.
        if !in_a_namespace() {
            return;
        }
        let backend = Backend::named("a").await;
        let usual = getrlimit(Resource::Nofile);
        // An eighth of it is for sessions.
        setrlimit(Resource::Nofile, Rlimit { current: Some(128), ..usual }).unwrap();
        let busy = Udp::start(&[backend.address]);
        setrlimit(Resource::Nofile, usual).unwrap();
        let quiet = busy.open_another();
        for _ in 0..40 {
            busy.client().await.exchange("").await;
        }
        // Two threads may each end one for the same newcomer.
        let has_room = || busy.listener.sessions() + quiet.sessions() <= 16;
        until("room", has_room).await;
        for _ in 0..8 {
            let client = Client::of(quiet.address().ip().unwrap()).await;
            assert_eq!(client.exchange("one").await, "a one");
        }
        until("room", has_room).await;
        assert!(quiet.sessions() >= 4, "{} of 16 sessions", quiet.sessions());
    }
}
