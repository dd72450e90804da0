//! Tests sets and sorted sets while they change between their two stored forms.

use std::collections::{BTreeMap, BTreeSet};

use crate::redis_order::Group;

/// Returns the strings and numbers of a reply.
fn items(reply: &str) -> Vec<&str> {
    reply.split(' ').filter(|word| !word.starts_with(['*', '$'])).collect()
}

#[tokio::test]
async fn sorted_set_matches_a_model_while_it_grows_and_shrinks() {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let (mut rng, group) = (fastrand::Rng::with_seed(seed), Group::start(2).await);
    let mut model = BTreeMap::new();
    for step in 0..90 {
        let names: Vec<_> = (0..rng.usize(1..3 + 2 * step)).map(|_| format!("m{}", rng.u16(..900))).collect();
        let (low, before) = (rng.i32(-30..30), model.len());
        let command = match rng.u8(..10) + [0, 5, 0][step / 30] {
            0..7 => {
                let pairs: Vec<_> = names.into_iter().map(|name| (name, rng.i32(-30..30))).collect();
                model.extend(pairs.iter().cloned());
                let pairs: Vec<_> = pairs.iter().map(|(name, score)| format!("{score} {name}")).collect();
                format!("ZADD z {}", pairs.join(" "))
            }
            7..10 => {
                model.retain(|name, _| !names.contains(name));
                format!("ZREM z {}", names.join(" "))
            }
            _ => {
                model.retain(|_, score| !(low + 1..=low + 15).contains(score));
                format!("ZREMRANGEBYSCORE z ({low} {}", low + 15)
            }
        };
        assert_eq!(group.run(step % 2, &[&command]).await, format!(":{}", model.len().abs_diff(before)));
        let sorted: BTreeSet<_> = model.iter().map(|(name, score)| (*score, name.as_str())).collect();
        let names = || sorted.iter().map(|(_, name)| *name);
        let read = async |command: &str| group.run(step / 2 % 2, &[command]).await;
        let all: Vec<_> =
            sorted.iter().flat_map(|(score, name)| [(*name).to_owned(), score.to_string()]).collect();
        assert_eq!(items(&read("ZRANGE z 0 -1 WITHSCORES").await), all);
        assert_eq!(items(&read("ZREVRANGE z 1 3").await), Vec::from_iter(names().rev().skip(1).take(3)));
        assert_eq!(
            items(&read("ZRANGE z -2 -1").await),
            Vec::from_iter(names().skip(model.len().saturating_sub(2)))
        );
        let above = sorted.iter().filter(|(score, _)| *score >= low).count();
        assert_eq!(read(&format!("ZCOUNT z {low} +inf")).await, format!(":{above}"));
    }
}

#[tokio::test]
async fn large_sets_combine_and_pop_each_member_once() {
    let group = Group::start(2).await;
    let add = |key, step| {
        format!("SADD {key} {}", Vec::from_iter((0..600).step_by(step).map(|n| n.to_string())).join(" "))
    };
    let commands =
        [&*add("a", 2), &add("b", 3), "SINTERSTORE c a b", "SUNIONSTORE d a b", "SDIFFSTORE e a b", "TYPE e"];
    assert_eq!(group.run(0, &commands).await, ":300 :200 :100 :400 :200 +set");
    let popped = group.run(1, &["SPOP c 1", "SPOP c 60", "SPOP c 60"]).await;
    let mut popped: Vec<usize> = items(&popped).iter().map(|number| number.parse().unwrap()).collect();
    popped.sort_unstable();
    assert_eq!(popped, Vec::from_iter((0..600).step_by(6)));
    let replies = group.run(0, &["EXISTS c", "ZCARD a", "HLEN a", "GET a"]).await;
    assert!(replies.starts_with(":0") && replies.matches("-WRONGTYPE").count() == 3, "{replies}");
}

#[tokio::test]
async fn removed_members_take_no_lasting_room() {
    let group = Group::start(2).await;
    let pairs = (0..6000)
        .flat_map(|number| [format!("ZADD z {number} {number}"), format!("ZREM z {}", number - 100)]);
    let commands: Vec<_> = pairs.collect();
    assert!(!group.run(1, &Vec::from_iter(commands.iter().map(String::as_str))).await.contains('-'));
    assert_eq!(group.run(0, &["ZCARD z", "ZRANGE z 0 0"]).await, ":100 *1 $4 5900");
    let status = group.stores[0].request("GET /status", "", "").await.json();
    assert!(status["tombstoneBytes"].as_u64().unwrap() < 10_000, "{status}");
}
