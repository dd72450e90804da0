//! Tests that the stores of a group answer like one server.

use futures::future::join_all;

use crate::{
    peers::{SHARED_KEY, start_member},
    redis::{encode, run},
    support::{RawClient, STEP_TIMEOUT, TestStore, free_port, with_step_timeout},
};

/// Connected stores with Redis ports, of which database 1 is a cache. The first one is the primary.
pub(crate) struct Group {
    pub(crate) stores: Vec<TestStore>,
    redis_ports: Vec<u16>,
}

impl Group {
    pub(crate) async fn start(size: usize) -> Self {
        let [ports, redis_ports] = [(); 2].map(|()| (0..size).map(|_| free_port()).collect::<Vec<_>>());
        let stores = ports.iter().zip(&redis_ports).map(|(port, redis)| {
            start_member(
                *port,
                &ports,
                SHARED_KEY,
                &format!("redis: {{port: {redis}, cacheDatabases: [1]}}, "),
            )
        });
        let group = Self { stores: stores.collect(), redis_ports };
        for store in &group.stores {
            with_step_timeout("readiness", store.service.wait_until_ready()).await;
        }
        group.run(0, &["GETDEL missing"]).await;
        group
    }

    pub(crate) async fn connect(&self, store: usize) -> RawClient {
        RawClient::connect(([127, 0, 0, 1], self.redis_ports[store]).into()).await
    }

    pub(crate) async fn run(&self, store: usize, commands: &[&str]) -> String {
        run(self.connect(store).await, commands).await
    }
}

/// Sends the same pipeline to two stores at once, and returns their replies.
pub(crate) async fn race(commands: &[String]) -> String {
    let group = Group::start(2).await;
    let commands: Vec<_> = commands.iter().map(String::as_str).collect();
    let (one, other) = tokio::join!(group.run(0, &commands), group.run(1, &commands));
    format!("{one} {other} ")
}

pub(crate) async fn call(client: &mut RawClient, command: &str, reply: &str) {
    client.send(&encode(command)).await;
    client.expect_text(&format!("{reply}\r\n")).await;
}

#[tokio::test]
async fn each_race_has_one_winner() {
    let commands = (0..50).flat_map(|key| {
        let text = format!("SET s{key} 1 NX,MULTI,SELECT 1,SETNX t{key} 1,SELECT 0,EXEC,HSETNX h {key} 1");
        text.split(',').map(str::to_owned).collect::<Vec<_>>()
    });
    let replies = race(&commands.collect::<Vec<_>>()).await;
    assert_eq!(
        ["$-1 ", ":0 ", ":1 "].map(|reply| replies.matches(reply).count()),
        [50, 100, 100],
        "{replies}"
    );
}

#[tokio::test]
async fn increments_return_each_number_once() {
    let group = Group::start(3).await;
    let count = async |store| {
        let mut numbers = Vec::new();
        for _ in 0..40 {
            numbers.push(group.run(store, &["INCR n"]).await[1..].parse::<u32>().unwrap());
        }
        numbers
    };
    let mut numbers = join_all((0..3).map(count)).await.concat();
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=120).collect::<Vec<_>>());
}

#[tokio::test]
async fn conditional_http_writes_have_one_winner() {
    let group = Group::start(3).await;
    for key in 0..20 {
        let mut condition = "If-None-Match: *\r\n".to_owned();
        for (method, status) in [("PUT", 201), ("PUT", 204), ("DELETE", 204)] {
            let line = format!("{method} /map?k={key}{}", ["", "&wait=2", "&wait=all"][key % 3]);
            let responses =
                join_all(group.stores.iter().map(|store| store.request(&line, &condition, "1"))).await;
            let (winners, losers): (Vec<_>, Vec<_>) =
                responses.iter().partition(|response| response.status == status);
            assert!(
                winners.len() == 1 && losers.iter().all(|response| response.status == 412),
                "{responses:?}"
            );
            for store in &group.stores {
                let read = store.request(&format!("GET /value?k={key}"), "", "").await;
                assert_eq!(read.header("ETag"), winners[0].header("ETag"));
            }
            condition = format!("If-Match: {}\r\n", winners[0].header("ETag").unwrap_or_default());
        }
    }
}

#[tokio::test]
async fn forwarded_pipeline_gets_the_replies_of_a_store_without_peers() {
    let large = "x".repeat(300_000);
    let commands = [
        "SET a 1",
        "GET a",
        "SELECT 2",
        "CLIENT SETNAME me",
        "MULTI",
        "INCR a",
        "CLIENT GETNAME",
        "SELECT 3",
        "EXEC",
        &format!("SET a {large}"),
        "GET a",
        "GET a",
        "MULTI",
        "GETDEL a",
        "DISCARD",
        "LPUSH a 1",
        "HELLO 3",
        "GETDEL b",
        "SCRIPT LOAD return(7)",
        "EVALSHA bc70ae583496ef68242126e5f723b4224435af02 0",
        "MULTI",
        "HSET a b c",
        "EXEC",
        "SELECT 2",
        "GET a",
    ];
    let without_id = |replies: String| {
        let (start, rest) = replies.split_once(" id :").unwrap();
        format!("{start}{}", rest.split_once(' ').unwrap().1)
    };
    let (_store, client) = crate::redis::start(TestStore::with_config).await;
    let expected = without_id(run(client, &commands).await);
    for store in 0..2 {
        assert!(without_id(Group::start(2).await.run(store, &commands).await) == expected);
    }
}

#[tokio::test]
async fn watch_cancels_transaction_only_after_a_change() {
    let cases: [(&str, &[&str], bool); 8] = [
        ("SET a 1", &["SET b 1", "SET a 2 NX", "HSET a b c"], false),
        ("SET a 1", &["SET a 1"], true),
        ("SET a 1 EX 100", &["EXPIRE a 200"], true),
        ("HSET a b c", &["HDEL a x"], false),
        ("INCR a", &["INCR a", "DECR a"], true),
        ("SET a 1", &["FLUSHALL"], true),
        ("DEL a", &["DEL a", "SET b 1", "DEL b"], false),
        ("DEL a", &["SET a 1", "DEL a"], true),
    ];
    for size in [1, 3] {
        let group = Group::start(size).await;
        for (setup, writes, is_cancelled) in cases {
            group.run(0, &["FLUSHALL", setup]).await;
            let mut client = group.connect(size - 1).await;
            call(&mut client, "WATCH a", "+OK").await;
            group.run(size / 2, writes).await;
            let replies = run(client, &["MULTI", "SET a 9", "EXEC", "MULTI", "PING", "EXEC"]).await;
            let result = if is_cancelled { "*-1" } else { "*1 +OK" };
            assert_eq!(replies, format!("+OK +QUEUED {result} +OK +QUEUED *1 +PONG"), "{setup}, {writes:?}");
        }
    }
}

#[tokio::test]
async fn primary_that_stops_fails_no_command_watch_or_script() {
    let mut group = Group::start(3).await;
    let mut client = group.connect(1).await;
    let digest = "bc70ae583496ef68242126e5f723b4224435af02";
    call(&mut client, "SCRIPT LOAD return(7)", &format!("$40\r\n{digest}")).await;
    call(&mut client, "WATCH a", "+OK").await;
    let mut primary = group.stores.remove(0);
    let mut counter = group.connect(2).await;
    let count = async {
        for number in 1..=200 {
            call(&mut counter, "INCR n", &format!(":{number}")).await;
        }
    };
    drop((primary.listener, primary.peers));
    tokio::join!(count, primary.service.shutdown(STEP_TIMEOUT));
    let replies = run(client, &["MULTI", &format!("EVALSHA {digest} 0"), "EXEC"]).await;
    assert_eq!(replies, "+OK +QUEUED *1 :7");
}

#[tokio::test]
async fn long_transaction_keeps_its_primary() {
    let group = Group::start(3).await;
    let endless = "EVAL while(1)do\tend 0";
    let commands = [&["MULTI"], &[endless; 10][..], &["SET a 1", "EXEC"]].concat();
    let (replies, other) = tokio::join!(group.run(1, &commands), group.run(2, &["INCR n"]));
    assert!(replies.ends_with(" +OK") && other == ":1", "{replies} {other}");
    assert_eq!(group.stores[0].request("GET /status", "", "").await.json()["peers"]["primary"], "this store");
}

#[tokio::test]
async fn problem_is_reported_in_the_pod_of_the_client_and_names_the_key() {
    let group = Group::start(2).await;
    let set = format!("SET page:0123456789abcdef0123 {}", "x".repeat(2 << 20));
    assert!(group.run(1, &[&set]).await.starts_with("-ERR the value is"));
    for (store, is_reported) in group.stores.iter().zip([false, true]) {
        let status = store.request("GET /status", "", "").await.body;
        assert_eq!(status.contains("an oversized value for the key `page:*`"), is_reported, "{status}");
    }
}

#[tokio::test]
async fn cache_drops_values_whose_replacement_is_too_large() {
    let value = |bytes| "x".repeat(bytes);
    let sets = (0..50).map(|key| format!("SET {key} {}", value(100_000)));
    let cases = [
        vec![format!("SET 49 {}", value(2 << 20)), format!("SET 0 {}", value(5 << 20))],
        vec![format!("MSET{}", (0..50).map(|key| format!(" {key} {}", value(100_000))).collect::<String>())],
        ["MULTI".to_owned()].into_iter().chain(sets).chain(["EXEC".to_owned()]).collect(),
    ];
    let group = Group::start(2).await;
    for commands in &cases {
        for (database, expected) in [("SELECT 1", ":0"), ("SELECT 2", ":2")] {
            let commands =
                [database, "MSET 0 old 49 old"].into_iter().chain(commands.iter().map(String::as_str));
            let replies = group.run(1, &commands.chain(["EXISTS 0 49"]).collect::<Vec<_>>()).await;
            assert!(replies.contains("-ERR") && replies.ends_with(expected), "{replies}");
            assert!(group.run(0, &[database, "EXISTS 0 49"]).await.ends_with(expected));
        }
    }
}
