//! Tests scripts.

use crate::{
    redis::{run, start},
    redis_turns::race,
    support::TestStore,
};

/// Replaces the script's spaces, at which the test client splits a command.
fn eval(script: &str, arguments: &str) -> String {
    format!("EVAL {} {arguments}", script.replace(' ', "\t"))
}

#[tokio::test]
async fn script_converts_values_as_redis_does() {
    let (_store, client) = start(TestStore::with_config).await;
    let script = "return {redis.call('set', KEYS[1], ARGV[1] + 1), redis.call('mget', KEYS[1], KEYS[2]), 2.9, true, nil, 1}";
    let by_digest = "EVALSHA bc70ae583496ef68242126e5f723b4224435af02 0";
    let commands =
        ["SELECT 1", &eval(script, "2 a b 41"), "GET a", by_digest, "SCRIPT LOAD return(7)", by_digest];
    let replies = run(client, &commands).await;
    assert!(replies.starts_with("+OK *4 +OK *2 $2 42 $-1 :2 :1 $2 42 -NOSCRIPT"), "{replies}");
    assert!(replies.ends_with(" :7"), "{replies}");
}

#[tokio::test]
async fn script_reads_the_clock() {
    let (_store, client) = start(TestStore::with_config).await;
    let now = || std::time::UNIX_EPOCH.elapsed().unwrap().as_micros();
    let before = now();
    let reply = run(client, &[&eval("local t = redis.call('TIME') return t[1] * 1e6 + t[2]", "0")]).await;
    assert!(reply[1..].parse().is_ok_and(|time| (before..=now()).contains(&time)), "{reply}");
}

#[tokio::test]
async fn script_stays_within_its_keys_time_and_memory() {
    let cases = [
        ("return redis.call('get', 'sidecar-logins/a')", "-NOPERM keys under"),
        ("return redis.call('get', 'other')", "-NOPERM a script can only"),
        ("return redis.call('flushall')", "-NOPERM a script can only"),
        ("return redis.call('eval', 'return 1', 0)", "-NOPERM a script can only"),
        ("return os.getenv('HOME')", "nonexistent global variable 'os'"),
        ("return loadstring('return 1')", "nonexistent global variable"),
        ("return cjson.encode(1)", "have no cjson"),
        ("while true do pcall(function() while true do end end) end", "after 200 ms"),
        ("return ('x'):rep(1e8)", "at 8 MiB"),
        ("return ('a'):rep(100):find(('a*'):rep(20) .. 'b')", "could take too long"),
        ("local function f() return (('a'):gsub('a', f)) end return f()", "nested too deeply"),
        ("table.insert({}, -2e9, 1)", "out of range"),
        ("return unpack({}, 0, 2147483647)", "out of range"),
        ("local t = {} t[1] = t return t", "nested too deeply"),
        ("return {err = 'A\\r\\n+OK'}", "-A  +OK"),
        ("\x1bLua", "-ERR"),
    ];
    for (script, expected) in cases {
        let (_store, client) = start(TestStore::with_config).await;
        let replies = run(client, &[&eval(script, "1 a"), "PING"]).await;
        assert!(replies.contains(expected) && replies.ends_with("+PONG"), "{script}: {replies}");
    }
}

#[tokio::test]
async fn script_is_atomic_across_stores() {
    let script = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n";
    let replies = race(&vec![eval(script, "1 a"); 50]).await;
    assert!((1..=100).all(|number| replies.contains(&format!(":{number} "))), "{replies}");
}
