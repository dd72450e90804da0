//! Tests that conditional commands are atomic across stores.

use crate::{
    peers::{SHARED_KEY, start_member},
    redis::{run, start},
    support::{free_port, with_step_timeout},
};

/// Sends the same pipeline to two stores at once, and returns their replies.
pub(crate) async fn race(commands: &[String]) -> String {
    let ports = [free_port(), free_port()];
    let (first, one) = start(|redis| start_member(ports[0], &ports, SHARED_KEY, redis)).await;
    let (second, other) = start(|redis| start_member(ports[1], &ports, SHARED_KEY, redis)).await;
    for store in [&first, &second] {
        with_step_timeout("readiness", store.service.wait_until_ready()).await;
    }
    let commands: Vec<_> = commands.iter().map(String::as_str).collect();
    let (one, other) = tokio::join!(run(one, &commands), run(other, &commands));
    format!("{one} {other} ")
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
