//! Sends a probe's request and reads the response.
//!
//! HTTP/1 does not go through hyper, which rejects responses that the kubelet's Go client accepts: those with an
//! unusual status line, and those sent before the request, as by a shell loop around `nc`.

use http::{StatusCode, header::LOCATION};
use http_body_util::LengthLimitError;
use sidecar_net::{Stream, http_client, is_missing_close_notify};
use tokio::io::{self, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Take};

use super::{BoxError, request::ProbeRequest};

/// The kubelet reads this much of a body before it reports success.
const MAX_BODY_BYTES: u16 = 10 * 1024;
/// Go's limit on a response head.
const MAX_RESPONSE_BYTES: u64 = 10 << 20;
const MAX_LINE_BYTES: u64 = 1 << 20;

type Reader = Take<BufReader<Stream>>;

pub(super) struct ProbeResponse {
    pub(super) status: StatusCode,
    location: Option<String>,
    body: Body,
}

enum Body {
    Sized(Reader, u64),
    Chunked(Reader),
    UntilClose(Reader),
    Http2(http_client::ResponseBody),
}

/// The parts of an HTTP/1 response head that affect the outcome.
#[derive(Default)]
struct Head {
    status: StatusCode,
    location: Option<String>,
    length: Option<u64>,
    is_chunked: bool,
}

impl ProbeResponse {
    pub(super) async fn fetch_http1(mut stream: Stream, request: &ProbeRequest) -> Result<Self, BoxError> {
        // A server may respond and close without reading, so only the read decides the outcome.
        let _ = stream.write_all(&request.to_http1()).await;
        let _ = stream.flush().await;
        let mut reader = BufReader::new(stream).take(MAX_RESPONSE_BYTES);
        let mut head = Head::read(&mut reader).await?;
        while head.status.is_informational() && head.status != StatusCode::SWITCHING_PROTOCOLS {
            head = Head::read(&mut reader).await?;
        }
        let body = match head.length {
            _ if matches!(head.status.as_u16(), 101 | 204 | 304) => Body::Sized(reader, 0),
            _ if head.is_chunked => Body::Chunked(reader),
            Some(length) => Body::Sized(reader, length),
            None => Body::UntilClose(reader),
        };
        Ok(Self { status: head.status, location: head.location, body })
    }

    pub(super) async fn fetch_http2(stream: Stream, request: &ProbeRequest) -> Result<Self, BoxError> {
        let request = request.to_http2()?;
        // Reaching the limit must end the read, but the client stops only beyond its own.
        let (head, body) =
            http_client::send(stream, request, usize::from(MAX_BODY_BYTES) - 1).await?.into_parts();
        let location =
            head.headers.get(LOCATION).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        Ok(Self { status: head.status, location, body: Body::Http2(body) })
    }

    pub(super) fn redirect_location(&self) -> Option<&str> {
        let is_redirect = matches!(self.status.as_u16(), 301 | 302 | 303 | 307 | 308);
        self.location.as_deref().filter(|location| is_redirect && !location.is_empty())
    }

    /// Reads as much of the body as the kubelet would.
    pub(super) async fn discard_body(self) -> Result<(), BoxError> {
        let limit = u64::from(MAX_BODY_BYTES);
        match self.body {
            Body::Sized(mut reader, length) => discard_exactly(&mut reader, length.min(limit)).await,
            Body::Chunked(mut reader) => discard_chunks(&mut reader, limit).await,
            Body::UntilClose(reader) => match io::copy_buf(&mut reader.take(limit), &mut io::sink()).await {
                Err(error) if !is_missing_close_notify(&error) => Err(error.into()),
                _ => Ok(()),
            },
            Body::Http2(body) => match body.read().await {
                Err(error) if !error.is::<LengthLimitError>() => Err(error),
                _ => Ok(()),
            },
        }
    }
}

impl Head {
    /// Errors never quote the response, because the caller must not see it.
    async fn read(reader: &mut Reader) -> Result<Self, BoxError> {
        let line = read_line(reader).await?;
        let mut words = line.split(' ').filter(|word| !word.is_empty());
        let version = words.next().and_then(|word| word.strip_prefix("HTTP/"));
        let version =
            version.filter(|version| matches!(version.as_bytes(), [b'0'..=b'9', b'.', b'0'..=b'9']));
        let supports_chunks = version.ok_or("the response is not HTTP")? >= "1.1";
        let mut head = Self { status: words.next().unwrap_or_default().parse()?, ..Self::default() };
        let mut field = read_line(reader).await?;
        while !field.is_empty() {
            let next = read_line(reader).await?;
            if next.starts_with([' ', '\t']) {
                field.push_str(&next);
            } else {
                head.add_field(&field, supports_chunks)?;
                field = next;
            }
        }
        Ok(head)
    }

    fn add_field(&mut self, field: &str, supports_chunks: bool) -> Result<(), BoxError> {
        let (name, value) = field.split_once(':').ok_or("a response header has no colon")?;
        let value = value.trim_ascii();
        match name.to_ascii_lowercase().as_str() {
            "location" if self.location.is_none() => self.location = Some(value.to_owned()),
            "content-length" => {
                let length =
                    value.parse().ok().filter(|length| self.length.is_none_or(|first| first == *length));
                self.length = Some(length.ok_or("the response has an invalid Content-Length")?);
            }
            "transfer-encoding" if supports_chunks => {
                if self.is_chunked || !value.eq_ignore_ascii_case("chunked") {
                    return Err("the response has an unsupported Transfer-Encoding".into());
                }
                self.is_chunked = true;
            }
            _ => {}
        }
        Ok(())
    }
}

async fn discard_chunks(reader: &mut Reader, mut limit: u64) -> Result<(), BoxError> {
    loop {
        let line = read_line(reader).await?;
        let size = u64::from_str_radix(line.split(';').next().unwrap_or_default().trim_ascii(), 16);
        let size = size.map_err(|_| "the response has an invalid chunk size")?.min(limit);
        discard_exactly(reader, size).await?;
        limit -= size;
        if size == 0 || limit == 0 {
            return Ok(());
        }
        read_line(reader).await?;
    }
}

async fn discard_exactly(reader: &mut Reader, length: u64) -> Result<(), BoxError> {
    let count = io::copy_buf(&mut reader.take(length), &mut io::sink()).await?;
    if count == length { Ok(()) } else { Err("the response body is incomplete".into()) }
}

async fn read_line(reader: &mut Reader) -> Result<String, BoxError> {
    let mut line = Vec::new();
    reader.take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await?;
    let line = line.strip_suffix(b"\n").ok_or("the response is incomplete or too large")?;
    Ok(String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line)).into_owned())
}
