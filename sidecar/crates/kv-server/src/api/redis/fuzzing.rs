//! The fuzz target for Redis clients' input.

use std::time::Duration;

use gossip::{Node, NodeSettings, Now};

use super::{
    session::{Next, Role, Session, StoreAccess},
    state::ServerState,
};
use crate::metrics::StoreStats;

/// Checks that the replies do not depend on how the input is split, and that HTTP runs no command.
pub fn redis_commands(input: &[u8]) {
    assert_eq!(run(input, usize::MAX), run(input, 1));
    let request = b"POST / HTTP/1.1\r\n";
    assert_eq!(run(&[request, input].concat(), usize::MAX), run(request, 1));
}

fn run(mut input: &[u8], read_size: usize) -> Vec<u8> {
    fastrand::seed(1);
    let now = Now { wall_millis: 1_800_000_000_000, monotonic: Duration::ZERO };
    let settings =
        NodeSettings { group: "a".to_owned(), max_size: 4096, digest_key: [1; 16], boot_id: 1, seed: 1 };
    let mut node = Node::new(settings, now);
    node.set_members(now, [].into(), false);
    let now = Now { monotonic: Duration::from_secs(60), ..now };
    node.tick(now);
    let mut store = StoreAccess {
        node: &mut node,
        role: Role::Alone,
        now,
        stats: &StoreStats::default(),
        server: &ServerState::default(),
    };
    let mut session = Session::default();
    let mut next = Next::Input(1);
    while let Next::Input(needed) = next
        && needed <= input.len()
    {
        let length = needed.max(read_size).min(input.len());
        let mut rest = &input[..length];
        next = session.process(&mut store, &mut rest);
        input = &input[length - rest.len()..];
    }
    assert!(next != Next::Sync);
    session.replies.output.bytes
}
