//! Streams tapped requests over a Unix socket. The client sends its filter as one line of
//! JSON. The sidecar responds with JSON access log lines, and with notices, which are plain text.

use std::{io, time::Duration};

use sidecar_core::telemetry::tap::Tap;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::UnixStream,
    task::JoinSet,
    time::timeout,
};

/// Maximum number of concurrent readers.
const MAX_TAPS: usize = 4;
/// The first line of a stream, unless the sidecar rejects the reader.
pub(crate) const STARTED_NOTICE: &str = "tap started\n";

/// Interval at which a reader's queue is emptied. With the queue's capacity, it limits the rate of lines.
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
/// A client that stalls for this long is disconnected.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_FILTER_BYTES: u64 = 16 << 10;

/// The clients that are tapping the sidecar. Dropping this disconnects them.
#[derive(derive_ctor::ctor)]
pub(super) struct TapReaders {
    tap: Tap,
    #[ctor(default)]
    streams: JoinSet<io::Result<()>>,
}

impl TapReaders {
    pub(super) async fn add(&mut self, stream: UnixStream) {
        // A stream's error only means that its client has disconnected or stalled.
        while self.streams.try_join_next().is_some() {}
        if self.streams.len() < MAX_TAPS {
            self.streams.spawn(stream_requests(stream, self.tap.clone()));
        } else {
            reject(stream, &format!("{MAX_TAPS} taps are already running; stop one of them")).await;
        }
    }
}

/// Sends lines until the client disconnects.
async fn stream_requests(mut stream: UnixStream, tap: Tap) -> io::Result<()> {
    let (input, mut output) = stream.split();
    let mut input = BufReader::new(input.take(MAX_FILTER_BYTES));
    let mut filter = String::new();
    timeout(CLIENT_TIMEOUT, input.read_line(&mut filter)).await??;
    let Ok(filter) = serde_json::from_str(&filter) else {
        return send(&mut output, b"the filter is invalid or too long\n").await;
    };
    let mut reader = tap.add_reader(filter);
    tracing::info!("tap started");
    send(&mut output, STARTED_NOTICE.as_bytes()).await?;
    // The client sends nothing more, so the read completes only when it disconnects.
    while timeout(FLUSH_INTERVAL, input.read_u8()).await.is_err() {
        let (mut lines, dropped) = reader.take_lines();
        if dropped > 0 {
            let dropped = crds::pluralize(dropped, "line", "lines");
            let notice = format!("dropped {dropped} that arrived too quickly; use a narrower filter\n");
            lines.extend_from_slice(notice.as_bytes());
        }
        send(&mut output, &lines).await?;
    }
    Ok(())
}

pub(super) async fn reject(mut stream: UnixStream, reason: &str) {
    // An error only means that the client has disconnected.
    let _ = send(&mut stream, format!("{reason}\n").as_bytes()).await;
}

async fn send(output: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    timeout(CLIENT_TIMEOUT, output.write_all(bytes)).await?
}
