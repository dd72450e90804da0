//! A strict, minimal HTTP/1.1 message parser for tests.

use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    net::tcp::OwnedReadHalf,
};

/// A request or response. Headers are stored as `name: value` lines, with the name lowercased and the value
/// trimmed.
#[derive(Debug, Clone, Default)]
pub(crate) struct HttpMessage {
    pub(crate) start_line: String,
    pub(crate) headers: Vec<String>,
    /// The body, with chunked framing removed.
    pub(crate) body: Vec<u8>,
    pub(crate) trailers: Vec<String>,
    pub(crate) chunked: bool,
}

impl HttpMessage {
    pub(crate) fn status(&self) -> u16 {
        self.start_line.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0)
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// The reason a message could not be read.
#[derive(Debug)]
pub(crate) enum ReadMessageError {
    /// The connection closed before the first byte.
    Closed,
    /// The connection was closed or reset in the middle of the message.
    Truncated,
}

/// Reads a message head without consuming any of the body.
pub(crate) async fn read_head(
    reader: &mut BufReader<OwnedReadHalf>,
) -> Result<HttpMessage, ReadMessageError> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        match reader.read_until(b'\n', &mut head).await {
            Ok(1..) => {}
            _ if head.is_empty() => return Err(ReadMessageError::Closed),
            _ => return Err(ReadMessageError::Truncated),
        }
    }
    let head = String::from_utf8_lossy(&head).into_owned();
    let mut lines = head.trim_end().split("\r\n");
    let start_line = lines.next().unwrap_or_default().to_owned();
    let headers = lines.map(|line| match line.split_once(':') {
        Some((name, value)) => format!("{}: {}", name.to_ascii_lowercase(), value.trim_matches([' ', '\t'])),
        None => line.to_owned(),
    });
    Ok(HttpMessage { start_line, headers: headers.collect(), ..HttpMessage::default() })
}

/// Reads the body according to the framing headers of `message`.
pub(crate) async fn read_body(
    reader: &mut BufReader<OwnedReadHalf>,
    message: &mut HttpMessage,
) -> Result<(), ReadMessageError> {
    if message.header("transfer-encoding").is_some_and(|coding| coding.eq_ignore_ascii_case("chunked")) {
        message.chunked = true;
        return read_chunks(reader, message).await;
    }
    let length = message.header("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
    message.body = vec![0; length];
    reader.read_exact(&mut message.body).await.map(drop).map_err(|_| ReadMessageError::Truncated)
}

async fn read_chunks(
    reader: &mut BufReader<OwnedReadHalf>,
    message: &mut HttpMessage,
) -> Result<(), ReadMessageError> {
    loop {
        let line = read_line(reader).await?;
        let size = line.split(';').next().unwrap_or_default();
        let size = usize::from_str_radix(size, 16).map_err(|_| ReadMessageError::Truncated)?;
        if size == 0 {
            break;
        }
        let mut chunk = vec![0; size];
        reader.read_exact(&mut chunk).await.map_err(|_| ReadMessageError::Truncated)?;
        message.body.extend(chunk);
        read_line(reader).await?;
    }
    loop {
        match read_line(reader).await? {
            line if line.is_empty() => return Ok(()),
            line => message.trailers.push(line),
        }
    }
}

async fn read_line(reader: &mut BufReader<OwnedReadHalf>) -> Result<String, ReadMessageError> {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        line.push(reader.read_u8().await.map_err(|_| ReadMessageError::Truncated)?);
    }
    Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
}
