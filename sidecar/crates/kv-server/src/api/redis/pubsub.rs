//! The commands of publish and subscribe. Those that count subscribers run on the primary, which knows all of them.

use std::collections::BTreeSet;

use gossip::{MAX_VALUE_LEN, WriteError};

use super::{
    call::{Arguments, Call, Outcome},
    error::Error,
    glob,
    keys::check_pattern,
    subscribers::{Topic, matching},
};
use crate::api::words;

const MAX_NAME_BYTES: usize = 1024;

pub(super) fn publish(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    check_names(&arguments[..1])?;
    (arguments[1].len() <= MAX_VALUE_LEN).ok_or_else(|| WriteError::ValueTooLarge(arguments[1].len()))?;
    let receivers = call.node.subscriptions().flat_map(|topics| matching(topics, arguments[0]));
    let count: u64 = receivers.map(|(_, count)| count).sum();
    if count > 0 && !call.node.publish(words::encode(arguments)) {
        return Err(Error::Refused {
            message: "a script or transaction can publish only 8 MiB; publish less at a time",
            reported_as: "too many messages at once",
        });
    }
    call.reply_integer(count)
}

pub(super) fn subscribe(call: &mut Call<'_>, names: Arguments<'_>, kind: Topic) -> Outcome {
    check_names(names)?;
    if !call.server.subscribers.has_room(call.node, names) {
        return Err(Error::Refused {
            message: "this pod's subscriptions exceed its share of 16 MiB; use fewer or shorter channels",
            reported_as: "too many subscriptions",
        });
    }
    for name in names {
        let topic = kind.named(name);
        if !call.client.topics.contains(&topic) {
            call.server.subscribers.toggle(
                call.node,
                call.now,
                &topic,
                call.client.mailbox.get_or_insert_default(),
            );
            call.client.topics.insert(topic);
        }
        confirm(call, Some(name));
    }
    Ok(())
}

pub(super) fn unsubscribe(call: &mut Call<'_>, names: Arguments<'_>, kind: Topic) -> Outcome {
    let topics: Vec<_> = match names {
        [] => call.client.topics.iter().filter(|topic| topic[0] == kind as u8).cloned().collect(),
        _ => names.iter().map(|name| kind.named(name)).collect(),
    };
    if topics.is_empty() {
        confirm(call, None);
    }
    for topic in topics {
        if let Some(mailbox) = call.client.mailbox.as_ref().filter(|_| call.client.topics.remove(&topic)) {
            call.server.subscribers.toggle(call.node, call.now, &topic, mailbox);
        }
        confirm(call, Some(&topic[1..]));
    }
    Ok(())
}

pub(super) fn inspect(call: &mut Call<'_>, arguments: Arguments<'_>) -> Outcome {
    let names = |kind: Topic, pattern: &[u8]| -> Vec<&[u8]> {
        let topics = call.node.subscriptions().flat_map(|topics| topics.keys());
        let names = topics.filter_map(|topic| topic.strip_prefix(&[kind as u8]));
        Vec::from_iter(names.filter(|name| glob::matches(pattern, name)).collect::<BTreeSet<_>>())
    };
    match (arguments[0].to_ascii_lowercase().as_slice(), &arguments[1..]) {
        (b"channels", pattern @ ([] | [_])) => {
            let channels = names(Topic::Channel, check_pattern(pattern.first().unwrap_or(&&b"*"[..]))?);
            call.reply.array(channels.len());
            call.reply.strings(&channels)?;
        }
        (b"numpat", []) => call.reply.integer(names(Topic::Pattern, b"*").len()),
        (b"numsub", channels) => {
            call.reply.array(2 * channels.len());
            for channel in channels {
                let topic = Topic::Channel.named(channel);
                call.reply.string(channel);
                call.reply
                    .integer(call.node.subscriptions().filter_map(|topics| topics.get(&topic)).sum::<u64>());
            }
        }
        _ => return Err(Error::UnknownSubcommand("CHANNELS, NUMSUB or NUMPAT")),
    }
    Ok(())
}

fn confirm(call: &mut Call<'_>, name: Option<&[u8]>) {
    call.reply.push(3);
    call.reply.string(call.name.as_bytes());
    match name {
        Some(name) => call.reply.string(name),
        None => call.reply.null(),
    }
    call.reply.integer(call.client.topics.len());
}

fn check_names(names: Arguments<'_>) -> Outcome {
    if names.iter().any(|name| name.len() > MAX_NAME_BYTES) {
        return Err(Error::Refused {
            message: "a channel or pattern is limited to 1024 bytes; use a shorter one",
            reported_as: "an oversized channel",
        });
    }
    Ok(())
}
