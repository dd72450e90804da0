//! Tests the Redis port. `e2e/suites/redis` compares its commands with Valkey's.

use crate::{
    peers::{SHARED_KEY, start_member},
    support::{RawClient, TestStore, free_port, with_step_timeout},
};

pub(crate) async fn start(start_store: impl FnOnce(&str) -> TestStore) -> (TestStore, RawClient) {
    let port = free_port();
    let store = start_store(&format!("redis: {{port: {port}}}, "));
    (store, RawClient::connect(([127, 0, 0, 1], port).into()).await)
}

pub(crate) fn encode(command: &str) -> String {
    let words: Vec<_> = command.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{}", words.len(), words.concat())
}

/// Sends a pipeline and ends the connection. Returns the replies with spaces for line ends.
pub(crate) async fn run(mut client: RawClient, commands: &[&str]) -> String {
    client.send(&commands.iter().copied().chain(["QUIT"]).map(encode).collect::<String>()).await;
    client.read_to_string().await.strip_suffix("\r\n+OK\r\n").unwrap().replace("\r\n", " ")
}

#[tokio::test]
async fn both_apis_see_same_keys() {
    let (store, client) = start(TestStore::with_config).await;
    store.request("PUT /map?k=a", "", "1").await;
    let replies = run(client, &["MULTI", "INCR a", "MGET a b", "EXEC", "HELLO 3", "SET b x GET"]).await;
    assert!(
        replies.starts_with("+OK +QUEUED +QUEUED *2 :2 *2 $1 2 $-1 %7") && replies.ends_with(" _"),
        "{replies}"
    );
    assert_eq!(store.request("GET /map?k=a&k=b", "", "").await.body, "a=2\nb=x\n");
}

#[tokio::test]
async fn reserved_keys_are_protected() {
    let (store, client) = start(TestStore::with_config).await;
    store.request("PUT /map?k=sidecar-logins/a", "", "1").await;
    let commands = ["KEYS *", "DBSIZE", "FLUSHALL", "DEL b sidecar-logins/a", "MSET b 1 sidecar-logins/a 2"];
    let replies = run(client, &commands).await;
    assert!(replies.starts_with("*0 :0 +OK") && replies.matches("-NOPERM").count() == 2, "{replies}");
    assert_eq!(store.request("GET /value?k=sidecar-logins/a", "", "").await.body, "1");
}

#[tokio::test]
async fn unsupported_command_explains_and_aborts_transaction() {
    for command in ["FCALL a 0", "LPUSH a 1", "XADD a * b 1", "PFADD a b"] {
        let (_store, client) = start(TestStore::with_config).await;
        let replies = run(client, &["MULTI", "SET a 1", command, "EXEC", "DBSIZE"]).await;
        assert!(
            replies.contains("not Redis") && replies.contains("-EXECABORT") && replies.ends_with(":0"),
            "{replies}"
        );
    }
}

#[tokio::test]
async fn status_names_refused_commands_but_no_probe_or_other_input() {
    let (store, client) = start(TestStore::with_config).await;
    let replies = run(client, &["LPUSH a b", "hunter2", "CONFIG GET save"]).await;
    assert_eq!((replies.matches("-NOPERM").count(), replies.matches("-ERR").count()), (2, 1), "{replies}");
    let status = store.request("GET /status", "", "").await.body;
    assert!(
        status.contains("StoreCommandRefused") && status.contains("(an unknown command, lpush)"),
        "{status}"
    );
}

#[tokio::test]
async fn probes_of_a_handshake_are_no_failures() {
    let (store, client) = start(TestStore::with_config).await;
    let commands =
        ["CLIENT MAINT_NOTIFICATIONS on", "CLIENT NO-EVICT on", "HELLO 2 AUTH default any", "GET a"];
    assert_eq!(run(client, &commands.repeat(20)).await.matches("-ERR").count(), 40);
    assert_eq!(store.request("GET /status", "", "").await.json()["problems"], serde_json::json!([]));
}

#[tokio::test]
async fn ranges_and_floats_match_redis() {
    let (_store, client) = start(TestStore::with_config).await;
    let cases = [
        ("SET a abcdef EX 100", "+OK"),
        ("GETRANGE a 1 -2", "$4 bcde"),
        ("GETRANGE a -100 9223372036854775807", "$6 abcdef"),
        ("GETRANGE a 0 -100", "$1 a"),
        ("GETRANGE a -100 -200", "$0 "),
        ("GETRANGE a 7 9", "$0 "),
        ("INCRBYFLOAT a 1", "-ERR value is not a valid float"),
        ("SET a 0.1 KEEPTTL", "+OK"),
        ("INCRBYFLOAT a 0.2", "$3 0.3"),
        ("INCRBYFLOAT a -1.3", "$2 -1"),
        ("INCRBYFLOAT a 5.001e3", "$4 5000"),
        ("INCRBYFLOAT a inf", "-ERR increment would produce NaN or Infinity"),
        ("EXPIRE a 9 NX", ":0"),
        ("HINCRBYFLOAT h f -.25", "$5 -0.25"),
    ];
    assert_eq!(
        run(client, &cases.map(|(command, _)| command)).await,
        cases.map(|(_, reply)| reply).join(" ")
    );
}

#[tokio::test]
async fn key_is_gone_at_its_deadline_however_many_expire_with_it() {
    let (store, client) = start(TestStore::with_config).await;
    let sets: Vec<_> = (0..20_000).map(|key| format!("SET {key} 1 PX 100")).collect();
    // The script lets the deadline pass before the store can tick.
    let slow = ["EVAL while(1)do\tend 0", "EXEC"];
    let commands = ["MULTI"].into_iter().chain(sets.iter().map(String::as_str)).chain(slow);
    run(client, &commands.collect::<Vec<_>>()).await;
    assert_eq!(store.request("GET /keys", "", "").await.body, "{\"keys\":[]}\n");
}

#[tokio::test]
async fn malformed_input_ends_connection_with_error() {
    for (input, error) in [
        ("POST / HTTP/1.1\r\nHost: localhost\r\n\r\n", "send HTTP requests to"),
        ("SET a HTTP/1.1\r\n", "send HTTP requests to"),
        ("*1\r\n$99999999999999999999999\r\n", "limited to 4 MiB"),
        ("*2147483647\r\n", "limited to 4 MiB"),
        ("*1\r\n*1\r\n", "expected '$'"),
        ("*1\r\n$-1\r\n", "invalid length"),
        ("*1\r\n$1\r\nab\r\n", "declared length"),
        ("\x16\x03\x01", "without TLS"),
        (&"a".repeat(100_000), "short line"),
    ] {
        let (store, mut client) = start(TestStore::with_config).await;
        client.send(&format!("{input}SET a 1\r\n")).await;
        let reply = client.read_to_string().await;
        assert!(reply.contains(error) && reply.lines().count() == 1, "{reply}");
        assert_eq!(store.request("GET /value?k=a", "", "").await.status, 404);
    }
}

#[tokio::test]
async fn large_pipeline_completes_before_client_reads() {
    let (_store, client) = start(TestStore::with_config).await;
    let set = format!("SET a {}", "#".repeat(gossip::MAX_VALUE_LEN));
    let replies = run(client, &[&set, "GET a", &format!("{set}#")].repeat(10)).await;
    assert_eq!(replies.bytes().filter(|byte| *byte == b'#').count(), 10 * gossip::MAX_VALUE_LEN);
    assert_eq!(replies.matches("-ERR").count(), 10);
}

#[tokio::test]
async fn acknowledged_write_is_visible_on_peer() {
    let ports = [free_port(), free_port()];
    let (first, mut writer) = start(|redis| start_member(ports[0], &ports, SHARED_KEY, redis)).await;
    let (second, mut reader) = start(|redis| start_member(ports[1], &ports, SHARED_KEY, redis)).await;
    for store in [&first, &second] {
        with_step_timeout("readiness", store.service.wait_until_ready()).await;
    }
    for (write, reply, count) in
        [("MSET a 1 b 2", "+OK\r\n", ":2\r\n"), ("DEL a b", ":2\r\n", ":0\r\n")].repeat(20)
    {
        writer.send(&encode(write)).await;
        writer.expect_text(reply).await;
        reader.send(&encode("EXISTS a b")).await;
        reader.expect_text(count).await;
    }
}

#[tokio::test]
async fn stalled_uploads_leave_memory_for_other_clients() {
    let port = free_port();
    let _store = TestStore::with_config(&format!("redis: {{port: {port}}}, "));
    let connect = || RawClient::connect(([127, 0, 0, 1], port).into());
    let set = format!("SET a {}", "x".repeat(200_000));
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let mut client = connect().await;
        client.send(&format!("PING\r\n{}", &encode(&set)[..100])).await;
        client.expect_text("+PONG\r\n").await;
        stalled.push(client);
    }
    let large_mset = format!("MSET{}", format!(" b {}", "y".repeat(50_000)).repeat(70));
    assert_eq!(run(connect().await, &[&set, &large_mset, "STRLEN a"]).await, "+OK +OK :200000");
}

#[tokio::test]
async fn store_denies_no_key_before_sync() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let ports = [free_port(), silent.local_addr().unwrap().port()];
    let (store, client) = start(|redis| start_member(ports[0], &ports, SHARED_KEY, redis)).await;
    let (replies, response) = tokio::join!(
        run(client, &["PING", "GET a", "SET a 1 NX", "INCR a", "SCAN 0"]),
        store.request("POST /increment?k=a", "", "")
    );
    assert!(replies.starts_with("+PONG") && replies.matches("-LOADING").count() == 4, "{replies}");
    assert_eq!(response.status, 503);
}
