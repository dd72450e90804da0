//! A body that is generated while sending and verified while receiving, so that gigabytes need no buffering.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

use anyhow::{Context as _, Result, ensure};
use aws_sdk_s3::primitives::ByteStream;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

/// 1 GiB, which is over a hundred times the sidecar's memory usage.
pub(crate) const BODY_LEN: u64 = 1 << 30;

/// Length of the repeating block. It is prime, so that a misplaced power-of-two chunk is detected.
const BLOCK_LEN: usize = 65_521;

/// A body that repeats one pseudo-random block up to a given length.
pub(crate) struct PatternBody {
    block: Bytes,
    offset: u64,
    length: u64,
}

impl PatternBody {
    pub(crate) fn new(length: u64) -> Self {
        Self { block: pattern_block(), offset: 0, length }
    }
}

impl Body for PatternBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let remaining = self.length - self.offset;
        if remaining == 0 {
            return Poll::Ready(None);
        }
        let chunk = self.block.slice(..remaining.min(BLOCK_LEN as u64) as usize);
        self.offset += chunk.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.length - self.offset)
    }
}

fn pattern_block() -> Bytes {
    (0..BLOCK_LEN as u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect()
}

/// Reads the body to the end, checks that it matches the pattern, and returns its length.
pub(crate) async fn verify_pattern(mut body: ByteStream) -> Result<u64> {
    let block = pattern_block();
    let twice = [&block[..], &block[..]].concat();
    let mut length = 0_u64;
    while let Some(part) = body.try_next().await? {
        let mut rest = &part[..];
        while !rest.is_empty() {
            let from = (length % BLOCK_LEN as u64) as usize;
            let (head, tail) = rest.split_at(rest.len().min(BLOCK_LEN));
            ensure!(head == &twice[from..from + head.len()], "data mismatch after offset {length}");
            length += head.len() as u64;
            rest = tail;
        }
    }
    Ok(length)
}

/// Fetches a URL with a plain HTTP client, and returns the status and body.
pub(crate) async fn fetch(url: &str) -> Result<(u16, Vec<u8>)> {
    let url: http::Uri = url.parse()?;
    let authority = url.authority().context("the URL has no host")?.to_string();
    let stream = TcpStream::connect(&authority).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let path = url.path_and_query().context("the URL has no path")?.as_str();
    let request = http::Request::get(path).header("host", authority).body(Empty::<Bytes>::new())?;
    let response = sender.send_request(request).await?;
    let status = response.status().as_u16();
    Ok((status, response.into_body().collect().await?.to_bytes().to_vec()))
}
