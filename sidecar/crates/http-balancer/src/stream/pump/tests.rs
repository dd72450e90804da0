use std::{future::poll_fn, task::Waker};

use sidecar_http_types::message::ChunkSegment;
use testkit::wait_until;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

use super::*;

fn stream_pair() -> (BufferedStream, UnixStream) {
    let (ours, theirs) = UnixStream::pair().unwrap();
    (BufferedStream::new(sidecar_net::Stream::from(ours).into()), theirs)
}

/// Polls the pump once, and returns `true` if it is pending.
fn is_pending(pump: &mut BodyPump, source: &mut BufferedStream, sink: &mut BufferedStream) -> bool {
    pump.poll(&mut Context::from_waker(Waker::noop()), source, sink).is_pending()
}

#[tokio::test]
async fn repairs_legacy_chunk_framing() {
    const REPAIRED: &str = "3\r\nabc\r\n02;x=y\r\nde\r\n0\r\nX: 1\r\n\r\n";
    for (text, framing, expected) in [
        ("3 \r\nabc\r\n02  ;x=y\r\nde\r\n0 \t\r\nX: 1\r\n\r\n", Framing::Chunked, REPAIRED),
        ("3\nabc\n02 ;x=y\nde\n0\nX: 1\n\n", Framing::Chunked, REPAIRED),
        ("3 \nabc\n02;x=y\r\nde\n0\nX: 1\n\n", Framing::UntilClose, "abcde"),
        ("3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n", Framing::UntilClose, "abcde"),
    ] {
        for step in [1, 5, text.len()] {
            let (mut source, mut sender) = stream_pair();
            let (mut sink, mut receiver) = stream_pair();
            let mut pump = BodyPump::new(Framing::Chunked, &source).with_sink(framing, &sink);
            let sending = tokio::spawn(async move {
                for piece in text.as_bytes().chunks(step) {
                    sender.write_all(piece).await.unwrap();
                    tokio::task::yield_now().await;
                }
                sender
            });
            poll_fn(|context| pump.poll(context, &mut source, &mut sink)).await.unwrap();
            let _open = sending.await.unwrap();
            poll_fn(|context| pump.poll_flush_tail(context, &mut sink)).await.unwrap();
            drop(sink);
            let mut received = String::new();
            receiver.read_to_string(&mut received).await.unwrap();
            assert_eq!(received, expected, "{text:?} by {step}");
        }
    }
}

#[tokio::test]
async fn close_delimited_body_is_chunked() {
    let (mut source, mut sender) = stream_pair();
    let (mut sink, mut receiver) = stream_pair();
    let mut pump = BodyPump::new(Framing::UntilClose, &source).with_sink(Framing::Chunked, &sink);
    let sending = tokio::spawn(async move { sender.write_all(b"abcde").await });
    poll_fn(|context| pump.poll(context, &mut source, &mut sink)).await.unwrap();
    sending.await.unwrap().unwrap();
    poll_fn(|context| pump.poll_flush_tail(context, &mut sink)).await.unwrap();
    drop(sink);
    let mut received = String::new();
    receiver.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "5\r\nabcde\r\n0\r\n\r\n");
}

#[tokio::test]
async fn chunked_body_restarts_from_any_byte() {
    const TEXT: &[u8] = b"5;x=y\r\nabcde\r\n2\r\nfg\r\n0\r\nX: 1\r\n\r\n";
    for sent_len in 0..=TEXT.len() {
        let (mut source, mut sender) = stream_pair();
        let (mut sink, mut receiver) = stream_pair();
        let mut pump = BodyPump::new(Framing::Chunked, &source).for_request_body();
        sender.write_all(&TEXT[..sent_len]).await.unwrap();
        while source.input().len() < sent_len {
            poll_fn(|context| source.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE)).await.unwrap();
        }
        // Simulate two failed attempts, each of which received everything sent so far.
        for _ in 0..2 {
            let (mut failed, _open) = stream_pair();
            pump.restart(Framing::Chunked, &failed);
            wait_until("the attempt has received the input", || {
                !is_pending(&mut pump, &mut source, &mut failed) || !pump.is_blocked_on_sink(&failed)
            })
            .await;
        }
        sender.write_all(&TEXT[sent_len..]).await.unwrap();
        assert!(pump.can_rewind());
        pump.restart(Framing::Chunked, &sink);
        poll_fn(|context| pump.poll(context, &mut source, &mut sink)).await.unwrap();
        drop(sink);
        let mut received = Vec::new();
        receiver.read_to_end(&mut received).await.unwrap();
        let mut chunks = ChunkParser::default();
        let mut body = Vec::new();
        let mut rest = &received[..];
        while !rest.is_empty() {
            let (ChunkSegment::Data(length) | ChunkSegment::Framing(length) | ChunkSegment::End(length)) =
                chunks.clone().parse_segment(rest).unwrap();
            if matches!(chunks.parse_segment(rest), Ok(ChunkSegment::Data(_))) {
                body.extend_from_slice(&rest[..length]);
            }
            rest = &rest[length..];
        }
        assert_eq!(body, b"abcdefg", "{sent_len}");
        assert!(received.ends_with(b"0\r\nX: 1\r\n\r\n"), "{sent_len}");
    }
}

#[tokio::test]
async fn reports_when_blocked_on_sink() {
    let (mut source, mut sender) = stream_pair();
    let (mut sink, mut receiver) = stream_pair();
    let length = Framing::Length(1 << 30);
    let mut pump = BodyPump::new(length, &source).with_sink(length, &sink).for_request_body();
    assert!(is_pending(&mut pump, &mut source, &mut sink));
    assert!(!pump.is_blocked_on_sink(&sink), "no input has arrived yet");
    let body = vec![0; 1 << 20];
    let sending = tokio::spawn(async move { sender.write_all(&body).await.map(|()| sender) });
    wait_until("the unread sink is full", || {
        is_pending(&mut pump, &mut source, &mut sink) && pump.is_blocked_on_sink(&sink)
    })
    .await;
    let reading =
        tokio::spawn(async move { receiver.read_exact(&mut vec![0; 1 << 20]).await.map(|_| receiver) });
    wait_until("all input has been forwarded", || {
        is_pending(&mut pump, &mut source, &mut sink) && pump.bytes_sent() == 1 << 20
    })
    .await;
    assert!(!pump.is_blocked_on_sink(&sink));
    let _open = (sending.await.unwrap().unwrap(), reading.await.unwrap().unwrap());
}

#[tokio::test]
async fn discard_stops_at_body_end() {
    const NEXT: &str = "GET / HTTP/1.1\r\n";
    let chunks = "3\r\nabc\r\n2;x=y\r\nde\r\n0\r\nX: 1\r\n\r\n";
    for (framing, text) in [(Framing::Length(5), "abcde"), (Framing::Chunked, chunks)] {
        for decodes in [false, true] {
            // `sent` bytes of the body have arrived, of which `scanned` were parsed before the discard.
            for (sent, scanned) in
                (0..=text.len()).flat_map(|sent| [(sent, 0), (sent, sent / 2), (sent, sent)])
            {
                let (mut source, mut sender) = stream_pair();
                let (mut sink, _receiver) = stream_pair();
                let sink_framing = if decodes { Framing::Length(5) } else { framing };
                let mut pump =
                    BodyPump::new(framing, &source).with_sink(sink_framing, &sink).for_request_body();
                let is_complete = sent == text.len();
                let next = if is_complete { NEXT } else { "" };
                sender.write_all(&text.as_bytes()[..scanned]).await.unwrap();
                while source.input().len() < scanned {
                    poll_fn(|context| source.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE))
                        .await
                        .unwrap();
                }
                let _ = pump.update_sendable_input_len(&mut source, &mut sink);
                let rest = [&text[scanned..sent], next].concat();
                sender.write_all(rest.as_bytes()).await.unwrap();
                drop(sender);
                while poll_fn(|context| source.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE))
                    .await
                    .unwrap()
                    > 0
                {}
                assert_eq!(pump.discard(&mut source), is_complete, "{text:?} up to {sent}");
                assert!(!is_complete || source.input() == NEXT.as_bytes(), "{text:?} up to {scanned}");
            }
        }
    }
}

#[tokio::test]
async fn discard_fails_on_malformed_body() {
    for text in ["x\r\n", "3\r\nabcGET / HTTP/1.1\r\n"] {
        let (mut source, mut sender) = stream_pair();
        let (sink, _receiver) = stream_pair();
        let mut pump =
            BodyPump::new(Framing::Chunked, &source).with_sink(Framing::Chunked, &sink).for_request_body();
        sender.write_all(text.as_bytes()).await.unwrap();
        poll_fn(|context| source.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE)).await.unwrap();
        assert!(!pump.discard(&mut source), "{text:?}");
    }
}

#[tokio::test]
async fn buffered_body_includes_replayed_bytes() {
    for (framing, rest) in [(Framing::Length(5), "cde"), (Framing::Chunked, "3\r\ncde\r\n0\r\n\r\n")] {
        let (mut source, mut sender) = stream_pair();
        let mut pump = BodyPump::new(framing, &source).for_request_body();
        if framing == Framing::Length(5) {
            pump.read_state = BodyReadState::Length(3);
        }
        replay::append_for_replay(&mut pump.replay, b"ab");
        pump.chunking.decodes_chunks = true;
        sender.write_all(rest.as_bytes()).await.unwrap();
        let buffered = poll_fn(|context| {
            pump.poll_buffer_body(context, &mut source, 5).map(|body| body.unwrap().to_vec())
        });
        assert_eq!(buffered.await, b"abcde", "{framing:?}");
    }
}
