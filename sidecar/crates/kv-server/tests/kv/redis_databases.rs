//! Tests numbered databases and binary keys.

use crate::{
    redis::{run, start},
    support::TestStore,
};

#[tokio::test]
async fn databases_are_separate() {
    let (store, client) = start(TestStore::with_config).await;
    let commands = [
        "SET a 0",
        "SELECT 2",
        "SET a 2",
        "SELECT 1",
        "MSET a 1 b 1",
        "RENAME b c",
        "KEYS [bc]",
        "DBSIZE",
        "FLUSHDB",
        "GET a",
        "SELECT 2",
        "GET a",
        "INFO keyspace",
    ];
    let replies = run(client, &commands).await;
    assert!(replies.starts_with("+OK +OK +OK +OK +OK +OK *1 $1 c :2 +OK $-1 +OK $1 2 "), "{replies}");
    assert!(replies.contains("db0:keys=1,expires=0,avg_ttl=0 db2:keys=1,"), "{replies}");
    assert_eq!(store.request("GET /value?k=a", "", "").await.body, "0");
}

#[tokio::test]
async fn refused_select_runs_no_further_command() {
    for commands in ["SELECT 16\r\nFLUSHDB\r\n", "MULTI\r\nSELECT 16\r\nFLUSHDB\r\nEXEC\r\n"] {
        let (store, mut client) = start(TestStore::with_config).await;
        client.send(&format!("SET a 1\r\n{commands}")).await;
        assert!(client.read_to_string().await.contains("-NOPERM DB index"));
        assert_eq!(store.request("GET /value?k=a", "", "").await.body, "1");
    }
}

#[tokio::test]
async fn http_reaches_other_databases_only_on_request() {
    let (store, client) = start(TestStore::with_config).await;
    let revision = store.request("GET /changes", "", "").await.body;
    let revision: String = revision.chars().filter(char::is_ascii_digit).collect();
    for key in ["a", "z", "sidecar-logins/%C3%A9", "YQ==&database=1", "Yg==&database=1", "/w==&database=0"] {
        assert_eq!(store.request(&format!("PUT /map?k={key}"), "", "1").await.status, 201);
    }
    for (target, expected) in [
        ("keys", &["a", "sidecar-logins/é", "z"][..]),
        (&format!("changes?after={revision}"), &["a", "z", "sidecar-logins/é"]),
        ("keys?database=0", &["/w=="]),
        ("keys?database=1&after=YQ==", &["Yg=="]),
    ] {
        let body = store.request(&format!("GET /{target}"), "", "").await.body;
        let keys = body.split(r#""key":""#).skip(1).map(|rest| rest.split('"').next().unwrap());
        assert_eq!(keys.collect::<Vec<_>>(), expected);
    }
    assert_eq!(
        run(client, &["DBSIZE", "SELECT 1", "MGET a b", "FLUSHALL", "DBSIZE"]).await,
        ":3 +OK *2 $1 1 $1 1 +OK :0"
    );
}

#[tokio::test]
async fn only_declared_cache_is_evicted() {
    let configure = |redis: &str| {
        TestStore::with_config(&format!("maxSize: 4Mi, {}", redis.replace('}', ", cacheDatabases: [1]}")))
    };
    let (_store, client) = start(configure).await;
    let pages: Vec<_> = (0..10).map(|number| format!("SET {number} {}", "x".repeat(500_000))).collect();
    let pages: Vec<_> = pages.iter().map(String::as_str).collect();
    let commands = [
        &["SET login 1 EX 60", "SELECT 1"],
        &*pages,
        &["EXISTS 0", "EXISTS 9", "SELECT 0"],
        &pages,
        &["GET login"],
    ];
    let replies = run(client, &commands.concat()).await;
    let expected = format!("{}:0 :1 {}-OOM", "+OK ".repeat(12), "+OK ".repeat(7));
    assert!(replies.starts_with(&expected) && replies.ends_with("$1 1"), "{replies}");
}
