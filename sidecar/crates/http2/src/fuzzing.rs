//! Fuzz targets. Each one panics if an invariant is violated.

#![allow(clippy::unwrap_used, reason = "fuzz targets panic when an invariant is violated")]

use std::time::Instant;

use crate::{
    Connection, DecodedHead, Event, HeaderField, HeaderWriter, MAX_FIELDS, PREFACE, PseudoHeaders, Reason,
    Settings,
    frame::{self, FRAME_HEADER_LEN, FrameHeader, MAX_PAYLOAD_LEN},
    head::MAX_HEADER_LIST_BYTES,
};

const SETTINGS: Settings = Settings { extended_connect: true, ..Settings::with_max_streams(20) };

/// Maximum bytes that a connection may buffer when neither the peer nor the caller consumes anything.
const MAX_BUFFERED_BYTES: usize = 5 << 20;

/// Feeds arbitrary bytes to an established connection, and checks that the output consists of complete frames
/// and that buffering stays bounded. The first byte selects the role, the read size and whether the peer
/// reads.
pub fn fuzz_frames(bytes: &[u8]) {
    let [mode, bytes @ ..] = bytes else { return };
    let is_server = mode & 1 == 0;
    let peer_reads = mode & 2 == 0;
    let chunk_size = usize::from(mode >> 2) * 7 + 1;
    let now = Instant::now();
    let mut connection = established_connection(is_server, now);
    let mut head = DecodedHead::default();
    for _ in 0..if is_server { 0 } else { 5 } {
        connection.send_request(&post_request(), |_| {}, false).unwrap();
    }
    let mut buffered = [0; 40];
    for mut chunk in bytes.chunks(chunk_size) {
        if connection.tick(now).is_err() {
            break;
        }
        while let Ok(Some(event)) = connection.receive(&mut chunk, &mut head) {
            handle_event(&mut connection, &head, event, &mut buffered);
        }
        assert!(
            buffered.iter().sum::<usize>() <= MAX_BUFFERED_BYTES
                && connection.output().len() <= MAX_BUFFERED_BYTES
        );
        if peer_reads {
            let output = connection.output().len();
            assert_complete_frames(connection.output());
            connection.consume_output(output);
        }
    }
    assert_complete_frames(connection.output());
}

/// Returns a connection that has received the peer's SETTINGS.
fn established_connection(is_server: bool, now: Instant) -> Connection {
    let mut connection =
        if is_server { Connection::server(SETTINGS, now) } else { Connection::client(SETTINGS, now) };
    let mut input = if is_server { PREFACE.to_vec() } else { Vec::new() };
    frame::write_header(&mut input, 0, frame::SETTINGS, 0, 0);
    assert_eq!(connection.receive(&mut &input[..], &mut DecodedHead::default()), Ok(None));
    if !is_server {
        connection.consume_output(PREFACE.len());
    }
    connection
}

fn post_request() -> PseudoHeaders<'static> {
    PseudoHeaders {
        method: b"POST",
        scheme: b"http",
        authority: b"a",
        path: b"/",
        protocol: b"",
        never_indexed: false,
    }
}

/// Simulates an application that responds to every request but consumes only some of the data.
fn handle_event(
    connection: &mut Connection,
    head: &DecodedHead,
    event: Event<'_>,
    buffered: &mut [usize; 40],
) {
    match event {
        Event::Head { stream, end } => {
            if head.status() == 0 {
                buffered[stream.slot()] = 0;
                connection.send_response(
                    stream,
                    200,
                    |fields| head.fields().for_each(|field| fields.add(field)),
                    false,
                );
                connection.send_data(stream, &[0; 20_000], end);
            }
        }
        Event::Data { stream, data, end } => {
            let buffered = &mut buffered[stream.slot()];
            *buffered += data.len();
            if data.len() % 2 == 1 {
                connection.release_capacity(stream, std::mem::take(buffered));
            }
            if end {
                connection.send_data(stream, data, true);
            }
        }
        Event::Trailers { stream } => {
            connection.send_trailers(stream, |fields| head.fields().for_each(|field| fields.add(field)));
            buffered[stream.slot()] = 0;
            connection.release_stream(stream, Reason::NO_ERROR);
        }
        Event::SendCapacity { stream } => {
            connection.send_data(stream, b"more", true);
        }
        Event::Reset { stream, .. } => {
            buffered[stream.slot()] = 0;
            connection.release_stream(stream, Reason::CANCEL);
        }
        Event::GoAway { .. } => {}
    }
}

fn assert_complete_frames(mut output: &[u8]) {
    output = output.strip_prefix(PREFACE).unwrap_or(output);
    while let Some((header, rest)) = output.split_first_chunk::<FRAME_HEADER_LEN>() {
        let header = FrameHeader::parse(header);
        assert!(header.length <= MAX_PAYLOAD_LEN && header.kind <= frame::CONTINUATION);
        output = &rest[header.length..];
    }
    assert!(output.is_empty());
}

/// Decodes arbitrary bytes as a request header block. Checks that each field forms exactly one HTTP/1.1 line
/// and is unchanged after forwarding.
pub fn fuzz_header_block(bytes: &[u8]) {
    let now = Instant::now();
    let mut head = DecodedHead::default();
    for part in bytes.chunks(MAX_PAYLOAD_LEN) {
        let mut input = Vec::new();
        frame::write_header(&mut input, part.len(), frame::HEADERS, frame::END_HEADERS, 1);
        input.extend_from_slice(part);
        let mut server = established_connection(true, now);
        let event = server.receive(&mut &input[..], &mut head);
        if !matches!(event, Ok(Some(Event::Head { .. }))) || head.is_too_large() {
            continue;
        }
        assert!(head.fields().count() <= MAX_FIELDS && head.buffer.len() <= MAX_HEADER_LIST_BYTES);
        let lines = head.buffer.split_inclusive(|byte| *byte == b'\n');
        let lines: Vec<_> = lines.skip_while(|line| line.starts_with(b":")).collect();
        assert_eq!(lines.len(), head.fields().count());
        for (line, HeaderField { name, value, .. }) in lines.iter().zip(head.fields()) {
            let rest = line.strip_suffix(b"\r\n").unwrap().strip_prefix(name).unwrap();
            assert_eq!(rest.strip_prefix(b": ").unwrap().trim_ascii(), value);
            assert!(!value.contains(&b'\r') && !value.contains(&b'\n') && !value.contains(&0));
        }
        assert_round_trip(&head, now);
    }
}

fn assert_round_trip(original: &DecodedHead, now: Instant) {
    let mut client = established_connection(false, now);
    let preface_len = client.output().len();
    client.consume_output(preface_len);
    let copy_fields = |fields: &mut HeaderWriter<'_>| original.fields().for_each(|field| fields.add(field));
    client.send_request(&PseudoHeaders::from(original), copy_fields, false).unwrap();
    let mut server = established_connection(true, now);
    let mut forwarded = DecodedHead::default();
    let event = server.receive(&mut client.output(), &mut forwarded);
    assert!(matches!(event, Ok(Some(Event::Head { .. }))), "{event:?}");
    let pseudo_headers = |head: &DecodedHead| {
        let PseudoHeaders { method, scheme, authority, path, protocol, never_indexed } = head.into();
        let parts = [method, scheme, authority, path, protocol].map(<[u8]>::to_vec);
        (parts, never_indexed && !(authority.is_empty() && path.len() < 2))
    };
    assert_eq!(pseudo_headers(original), pseudo_headers(&forwarded));
    // `host` is dropped when `:authority` is present.
    let has_authority = !original.authority().is_empty();
    let expected =
        original.fields().filter(|field| !has_authority || !field.name.eq_ignore_ascii_case(b"host"));
    assert!(expected.eq(forwarded.fields()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invariants_hold_for_mutated_frames() {
        let mut random = fastrand::Rng::with_seed(7);
        let block = b"\x82\x86\x84\x41\x01a\x40\x01b\x01c\xbe\x10\x01d\x01e";
        for _ in 0..20_000 {
            let mut bytes = vec![random.u8(..)];
            for _ in 0..random.usize(..20) {
                let kind = random.u8(..11);
                let mut payload: Vec<u8> = match kind {
                    frame::HEADERS => block[..random.usize(3..block.len())].to_vec(),
                    frame::WINDOW_UPDATE | frame::RST_STREAM => random.u32(..).to_be_bytes().to_vec(),
                    frame::PING | frame::GOAWAY => vec![random.u8(..3); 8],
                    _ => vec![random.u8(..3); random.usize(..6) * 6],
                };
                if random.u8(..9) == 0 {
                    payload.push(random.u8(..));
                }
                let stream = [0, 1, 1, 1, 3, 3, 5, 7, 2, 9][random.usize(..10)];
                frame::write_header(
                    &mut bytes,
                    payload.len(),
                    kind,
                    [0, 1, 4, 5, 8, 13][random.usize(..6)],
                    stream,
                );
                bytes.extend(payload);
            }
            fuzz_frames(&bytes);
            let mut bytes = block.to_vec();
            for _ in 0..random.usize(..4) {
                let at = random.usize(..bytes.len());
                bytes[at] = random.u8(..);
            }
            fuzz_header_block(&bytes);
        }
    }
}
