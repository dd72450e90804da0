//! Tests publish and subscribe across stores.

use testkit::wait_until;

use crate::{
    redis::encode,
    redis_order::{Group, call},
    support::RawClient,
};

async fn subscribe(group: &Group, store: usize, command: &str, name: &str) -> RawClient {
    let mut client = group.connect(store).await;
    let confirmation = format!("${}\r\n{command}\r\n${}\r\n{name}\r\n:1", command.len(), name.len());
    call(&mut client, &format!("{command} {name}"), &format!("*3\r\n{confirmation}")).await;
    client
}

#[tokio::test]
async fn subscribers_of_all_stores_are_counted_and_get_each_message_in_order() {
    for size in [1, 3] {
        let group = Group::start(size).await;
        let mut channel = subscribe(&group, 1 % size, "subscribe", "news").await;
        let mut pattern = subscribe(&group, 0, "psubscribe", "n*").await;
        let commands: Vec<_> = (0..200).map(|number| format!("PUBLISH news {number}")).collect();
        let replies = group.run(2 % size, &Vec::from_iter(commands.iter().map(String::as_str))).await;
        assert_eq!(replies, [":2"; 200].join(" "));
        for number in 0..200 {
            channel.expect_text(&encode(&format!("message news {number}"))).await;
            pattern.expect_text(&encode(&format!("pmessage n* news {number}"))).await;
        }
        let script = "EVAL return(redis.call('publish','news','done')) 0";
        let commands = ["PUBSUB NUMSUB news", "PUBSUB NUMPAT", "PUBSUB CHANNELS", "PUBLISH other 1", script];
        assert_eq!(group.run(2 % size, &commands).await, "*2 $4 news :1 :1 *1 $4 news :0 :2");
        channel.expect_text(&encode("message news done")).await;
        channel.send(&encode("PING")).await;
        channel.expect_text(&encode("pong ")).await;
        call(&mut channel, "UNSUBSCRIBE", "*3\r\n$11\r\nunsubscribe\r\n$4\r\nnews\r\n:0").await;
        call(&mut channel, "PUBLISH news 1", ":1").await;
        drop(pattern);
        while group.run(0, &["PUBSUB NUMPAT"]).await != ":0" {}
    }
}

#[tokio::test]
async fn slow_subscriber_is_disconnected_and_delays_nobody() {
    let group = Group::start(2).await;
    let mut slow = subscribe(&group, 1, "subscribe", "news").await;
    let mut prompt = subscribe(&group, 1, "subscribe", "news").await;
    let message = format!("news {}", "x".repeat(1_000_000));
    let mut replies = Vec::new();
    for _ in 0..40 {
        replies.push(group.run(0, &[&format!("PUBLISH {message}")]).await);
        prompt.expect_text(&encode(&format!("message {message}"))).await;
    }
    assert!(replies[15] == ":2" && replies[39] == ":1", "{replies:?}");
    assert!(slow.read_to_end().await.len() < 24_000_000);
    let problems = || group.stores[1].service.problems();
    wait_until("the report", || problems().iter().any(|problem| problem.message.contains("slow subscriber")))
        .await;
}
