//! `INFO`, with the fields that clients and redis_exporter read, and `TIME`.

use std::time::{Duration, UNIX_EPOCH};

use gossip::{Completeness, database};

use super::{
    call::{Arguments, Call, Outcome},
    handshake::REDIS_VERSION,
    state::DatabaseSizes,
};

/// Some clients send `INFO` on each connection. Reusing a count for this long per key keeps its cost near 1%.
const REUSE_PER_KEY: Duration = Duration::from_micros(20);

/// Fewer keys are counted each time.
const MIN_KEYS_FOR_REUSE: usize = 1000;

pub(super) fn info(call: &mut Call<'_>, wanted: Arguments<'_>) -> Outcome {
    let is_named = |name: &str| wanted.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let is_loading = matches!(call.node.completeness(), Completeness::Syncing | Completeness::Rejected);
    let status = call.node.status(call.now);
    let server = call.server;
    let eviction = match call.client.database {
        database if !call.node.is_cache(database) => "noeviction",
        0 => "volatile-lru",
        _ => "allkeys-lru",
    };
    let sections = [
        (
            "Server",
            format!(
                "redis_version:{REDIS_VERSION}\r\nserver_name:sidecar\r\nredis_mode:standalone\r\nuptime_in_seconds:{}\r\n",
                call.now.monotonic.as_secs()
            ),
        ),
        ("Clients", format!("connected_clients:{}\r\n", server.client_count.get())),
        (
            "Memory",
            format!(
                "used_memory:{}\r\nmaxmemory:{}\r\nmaxmemory_policy:{eviction}\r\n",
                status.value_bytes,
                call.stats.status().max_bytes / 5 * 4
            ),
        ),
        ("Persistence", format!("loading:{}\r\n", u8::from(is_loading))),
        (
            "Stats",
            format!(
                "total_commands_processed:{}\r\nkeyspace_hits:{}\r\nkeyspace_misses:{}\r\nevicted_keys:{}\r\n",
                server.commands.get(),
                server.hits.get(),
                server.misses.get(),
                status.counters.evicted_values
            ),
        ),
        ("Replication", "role:master\r\nconnected_slaves:0\r\n".to_owned()),
        ("Cluster", "cluster_enabled:0\r\n".to_owned()),
        ("Keyspace", describe_databases(call)),
    ];
    let sections = sections.iter().filter(|(name, _)| wants_all || is_named(name));
    let sections: Vec<_> = sections.map(|(name, fields)| format!("# {name}\r\n{fields}")).collect();
    call.reply.string(sections.join("\r\n").as_bytes());
    Ok(())
}

fn describe_databases(call: &Call<'_>) -> String {
    let sizes = database_sizes(call).into_iter().enumerate().filter(|(_, size)| size.keys > 0);
    let lines = sizes.map(|(number, size)| {
        format!("db{number}:keys={},expires={},avg_ttl=0\r\n", size.keys, size.expiring_keys)
    });
    lines.collect::<Vec<_>>().concat()
}

fn database_sizes(call: &Call<'_>) -> DatabaseSizes {
    let (sizes, valid_until) = call.server.database_sizes.get();
    let key_count = call.node.key_count();
    if call.now.monotonic < valid_until && key_count >= MIN_KEYS_FOR_REUSE {
        return sizes;
    }
    let mut sizes = DatabaseSizes::default();
    for (number, _) in call.node.keys_with_prefix(b"").filter_map(database::decode) {
        sizes[usize::from(number)].keys += 1;
    }
    for (number, _) in call.node.expiring_keys().filter_map(database::decode) {
        sizes[usize::from(number)].expiring_keys += 1;
    }
    let reuse = REUSE_PER_KEY * u32::try_from(key_count).unwrap_or(u32::MAX);
    call.server.database_sizes.set((sizes, call.now.monotonic + reuse));
    sizes
}

pub(super) fn time(call: &mut Call<'_>, _: Arguments<'_>) -> Outcome {
    let time = UNIX_EPOCH.elapsed().unwrap_or_default();
    call.reply.array(2);
    for part in [time.as_secs(), time.subsec_micros().into()] {
        call.reply.string(itoa::Buffer::new().format(part).as_bytes());
    }
    Ok(())
}
