//! Runs a client's commands on the primary. A request has the state of the client and a piece of its pipeline, which
//! the primary processes like that client's input. The reply has the new state and the bytes for the client.

use std::{collections::BTreeMap, mem, rc::Rc};

use gossip::{Node, Now, OrderError};

use super::{
    call::Arguments,
    commands::Command,
    pipeline::visit_commands,
    script_cache::ScriptCache,
    session::{Role, Session, StoreAccess, Transaction},
    state::ServerState,
};
use crate::{
    api::words::{self, Words},
    metrics::StoreStats,
};

pub(in crate::api) const REQUEST_KIND: &[u8] = b"redis";

impl Session {
    /// Encodes a request for `pipeline`. If a transaction is open, the pipeline is empty or starts with its `EXEC`.
    pub(super) fn encode_request(&mut self, server: &ServerState, pipeline: &[u8]) -> Vec<u8> {
        let queued =
            self.transaction.as_ref().filter(|_| !pipeline.is_empty()).map(|queued| &queued.input[..]);
        let mut scripts = BTreeMap::new();
        for input in queued.into_iter().chain([pipeline]) {
            visit_commands(input, |command, arguments, _| {
                exchange_scripts(&mut server.scripts.borrow_mut(), command, arguments, &mut scripts);
                true
            });
        }
        words::encode([
            REQUEST_KIND,
            &self.encode_state(),
            &words::encode(mem::take(&mut self.stale_keys)),
            &words::encode(scripts.iter().flat_map(|(digest, source)| [&digest[..], source])),
            &words::encode(queued),
            pipeline,
        ])
    }

    /// Takes the result of the request for `pipeline`, and returns how much of that has been answered.
    pub(super) fn finish_request(
        &mut self,
        stats: &StoreStats,
        server: &ServerState,
        pipeline: &[u8],
        result: Result<Vec<u8>, OrderError>,
    ) -> usize {
        let is_malformed = OrderError::Unknown { primary: None };
        match result
            .and_then(|reply| self.apply_reply(stats, server, pipeline, Words(&reply)).ok_or(is_malformed))
        {
            Ok(length) => length,
            Err(error) => {
                self.fail_input(error, pipeline.len());
                0
            }
        }
    }

    fn apply_reply(
        &mut self,
        stats: &StoreStats,
        server: &ServerState,
        pipeline: &[u8],
        mut reply: Words<'_>,
    ) -> Option<usize> {
        let answered = pipeline.get(..u32::from_le_bytes(reply.next_array()?) as usize)?;
        let (state, output, faults) = (reply.next_list()?, reply.next()?, reply.next()?);
        self.decode_state(state)?;
        self.replies.output.bytes.extend_from_slice(output);
        stats.record_encoded_faults(faults);
        let transaction = self.transaction.take_if(|_| !answered.is_empty());
        for input in transaction.iter().map(|queued| &queued.input[..]).chain([answered]) {
            visit_commands(input, |command, _, _| {
                command.count(stats, server);
                true
            });
        }
        self.advance_failure(answered.len());
        Some(answered.len())
    }

    fn encode_state(&self) -> Vec<u8> {
        let client = &self.client;
        words::encode([
            &[client.database, self.replies.is_resp3.into(), client.has_quit.into()][..],
            &client.id.to_le_bytes(),
            &client.name,
            &words::encode(client.watches.iter().flat_map(|(key, token)| [&key[..], token])),
        ])
    }

    fn decode_state(&mut self, mut state: Words<'_>) -> Option<()> {
        let [database, is_resp3, has_quit] = state.next_array()?;
        let client = &mut self.client;
        client.database = Some(database).filter(|number| *number < gossip::database::DATABASE_COUNT)?;
        client.has_quit = has_quit != 0;
        self.replies.is_resp3 = is_resp3 != 0;
        client.id = u32::from_le_bytes(state.next_array()?);
        client.name = state.next()?.to_vec();
        let watches =
            state.next_list()?.pairs().map(|[key, token]| Some((key.into(), token.try_into().ok()?)));
        client.watches = watches.collect::<Option<_>>()?;
        Some(())
    }
}

/// Runs a request on the primary. Returns `None` if it is malformed.
pub(in crate::api) fn execute(
    node: &mut Node,
    now: Now,
    stats: &StoreStats,
    server: &ServerState,
    mut request: Words<'_>,
) -> Option<Vec<u8>> {
    let mut session = Session::default();
    session.is_sync_overdue = true;
    session.replies.copies_values = true;
    session.decode_state(request.next_list()?)?;
    request.next_list()?.for_each(|key| node.invalidate_cached_value(now, key));
    for [digest, source] in request.next_list()?.pairs() {
        let mut scripts = server.scripts.borrow_mut();
        if scripts.get(digest).is_none() {
            scripts.insert(source);
        }
    }
    session.transaction = request.next_list()?.next().map(Transaction::from_input);
    let pipeline = request.next()?;
    let mut rest = pipeline;
    let mut store = StoreAccess { node, now, role: Role::Primary, stats, server };
    let faults = stats.encode_faults_of(|| _ = session.process(&mut store, &mut rest));
    let answered = (pipeline.len() - rest.len()) as u32;
    Some(words::encode([
        &answered.to_le_bytes()[..],
        &session.encode_state(),
        &session.replies.output.bytes,
        &faults,
    ]))
}

/// Remembers the scripts that a command brings, and adds those that it names to `needed`. A client can then rely on its
/// own pod, whichever is the primary.
fn exchange_scripts(
    cache: &mut ScriptCache,
    command: &Command,
    arguments: Arguments<'_>,
    needed: &mut BTreeMap<Vec<u8>, Rc<[u8]>>,
) {
    let is_subcommand = |name: &[u8]| command.name == "script" && arguments[0].eq_ignore_ascii_case(name);
    let digests = match command.name {
        "evalsha" | "evalsha_ro" => &arguments[..1],
        "eval" | "eval_ro" => return drop(cache.insert(arguments[0])),
        _ if is_subcommand(b"exists") => &arguments[1..],
        _ if is_subcommand(b"load") && arguments.len() == 2 => return drop(cache.insert(arguments[1])),
        _ if is_subcommand(b"flush") => return *cache = ScriptCache::default(),
        _ => return,
    };
    needed
        .extend(digests.iter().filter_map(|digest| Some((digest.to_ascii_lowercase(), cache.get(digest)?))));
}
