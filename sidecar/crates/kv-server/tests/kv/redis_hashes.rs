//! Tests hashes.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use tokio::io::AsyncWriteExt;

use crate::{
    redis::{run, start},
    redis_order::Group,
    support::{StoreResponse, TestStore},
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

/// Reads the hash `key` with `HSCAN`.
async fn scan(group: &Group, store: usize, key: &str) -> BTreeMap<String, String> {
    let mut fields = BTreeMap::new();
    let mut cursor = "0".to_owned();
    loop {
        let reply = group.run(store, &[&format!("HSCAN {key} {cursor} COUNT 300")]).await;
        let words: Vec<_> = reply.split(' ').filter(|word| !word.starts_with(['*', '$'])).collect();
        fields.extend(words[1..].chunks(2).map(|pair| (pair[0].to_owned(), pair[1].to_owned())));
        cursor = words[0].to_owned();
        if cursor == "0" {
            return fields;
        }
    }
}

#[tokio::test]
async fn hash_matches_a_map_while_it_grows_and_shrinks() {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let group = Group::start(2).await;
    let mut model = BTreeMap::new();
    group.run(0, &["HSET h kept 1", "EXPIRE h 9000"]).await;
    model.insert("kept".to_owned(), "1".to_owned());
    for step in 0..60 {
        let names: Vec<_> = (0..rng.usize(1..400)).map(|_| format!("f{}", rng.u16(..1500))).collect();
        let before = model.len();
        let command = if rng.u8(..10) < [9, 1][step / 20 % 2] {
            model.extend(names.iter().map(|name| (name.clone(), step.to_string())));
            format!("HSET h {} {step}", names.join(&format!(" {step} ")))
        } else {
            model.retain(|name, _| !names.contains(name));
            format!("HDEL h {}", names.join(" "))
        };
        assert_eq!(group.run(step % 2, &[&command]).await, format!(":{}", model.len().abs_diff(before)));
        let reader = rng.usize(..2);
        assert_eq!(
            group.run(reader, &["HLEN h", "DBSIZE", "TYPE h"]).await,
            format!(":{} :1 +hash", model.len())
        );
        assert_eq!(scan(&group, reader, "h").await, model);
    }
    assert_eq!(group.run(1, &["RENAME h g", "EXPIRE g 9 NX", "HGET g kept"]).await, "+OK :0 $1 1");
    assert_eq!(scan(&group, 0, "g").await, model);
    assert_eq!(group.run(1, &["DEL g", "HSET g a 1", "HLEN g"]).await, ":1 :1 :1");
    let status = group.stores[0].request("GET /status", "", "").await.json();
    assert!(status["tombstoneBytes"].as_u64().unwrap() < 10_000, "{status}");
}

#[tokio::test]
async fn hash_above_the_value_limit_survives_export_and_import() {
    let [source, target] = [Group::start(1).await, Group::start(1).await];
    let fields: String = (0..3000).map(|name| format!(" {name} {}", "x".repeat(500))).collect();
    let commands = ["SET a 1", &format!("HSET h{fields}"), "EXPIRE h 9000", "SET z 1"];
    assert_eq!(source.run(0, &commands).await, "+OK :3000 :1 +OK");
    target.run(0, &["HSET h replaced 1"]).await;
    let mut after = String::new();
    loop {
        // HTTP/1.0 gets a long page without chunks.
        let mut client = source.stores[0].connect().await;
        client.send(&format!("GET /keys?values=true&limit=7{after} HTTP/1.0\r\n\r\n")).await;
        let page = StoreResponse::parse(&client.read_to_string().await).json();
        for entry in page["keys"].as_array().unwrap() {
            let value = BASE64_STANDARD.decode(entry["value"].as_str().unwrap()).unwrap();
            let ttl = entry["ttl"].as_u64().map(|ttl| format!("&ttl={ttl}s")).unwrap_or_default();
            let url = format!("/map?k={}{ttl}", entry["key"].as_str().unwrap());
            let head = format!("PUT {url} HTTP/1.0\r\nContent-Length: {}\r\n\r\n", value.len());
            let mut client = target.stores[0].connect().await;
            client.0.write_all(&[head.as_bytes(), &value].concat()).await.unwrap();
            let response = client.read_to_string().await;
            assert!(response.starts_with("HTTP/1.1 20"), "{response}");
        }
        let Some(next) = page["next"].as_str() else { break };
        after = format!("&after={}", next.replace('\0', "%00"));
    }
    assert_eq!(target.run(0, &["DBSIZE", "EXPIRE h 9 NX"]).await, ":3 :0");
    assert_eq!(scan(&target, 0, "h").await, scan(&source, 0, "h").await);
}
