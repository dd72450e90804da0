//! Tests hashes.

use crate::{
    redis::{run, start},
    support::TestStore,
};

#[tokio::test]
async fn session_keeps_its_fields_and_ttl_through_changes_and_rename() {
    let (_store, client) = start(TestStore::with_config).await;
    let commands = [
        "HMSET a user ann n 1",
        "EXPIRE a 9000",
        "HSET a n 2 cart x",
        "HINCRBY a n 5",
        "HDEL a cart b",
        "RENAME a b",
        "HGETALL b",
        "EXPIRE b 9 NX",
        "TYPE b",
        "MGET b",
        "HDEL b user n",
        "EXISTS a b",
    ];
    let expected = "+OK :1 :1 :7 :1 +OK *4 $4 user $3 ann $1 n $1 7 :0 +hash *1 $-1 :2 :0";
    assert_eq!(run(client, &commands).await, expected);
}

#[tokio::test]
async fn commands_of_other_type_change_nothing() {
    let (_store, client) = start(TestStore::with_config).await;
    let commands = [
        "HSET h a 1",
        "SET s 1",
        "GET h",
        "GETDEL h",
        "GETSET h 1",
        "INCR h",
        "HSET s a 1",
        "HLEN h",
        "GET s",
    ];
    let replies = run(client, &commands).await;
    assert!(replies.matches("-WRONGTYPE").count() == 5 && replies.ends_with(":1 $1 1"), "{replies}");
}

#[tokio::test]
async fn repeated_field_cannot_exhaust_memory() {
    let (_store, client) = start(TestStore::with_config).await;
    let commands = [&format!("HSET h a {}", "x".repeat(500_000)), &*format!("HMGET h{}", " a".repeat(1000))];
    assert!(run(client, &commands).await.starts_with(":1 -NOPERM the replies exceed"));
}
