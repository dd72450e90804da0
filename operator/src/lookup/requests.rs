//! Splits a request body into lines, and parses them.

use std::mem;

use crds::mesh::lookup::{LookupKey, LookupRequest};

use super::error::LookupError;

/// The longest valid request has about 160 bytes.
const MAX_LINE_BYTES: usize = 512;

#[derive(Default)]
pub(crate) struct RequestReader {
    partial_line: Vec<u8>,
}

impl RequestReader {
    /// Returns the requests that `chunk` completes. Blank lines are ignored.
    pub(crate) fn read(&mut self, chunk: &[u8]) -> Result<Vec<LookupRequest>, LookupError> {
        let mut requests = Vec::new();
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            if self.partial_line.len() + part.len() > MAX_LINE_BYTES {
                return Err(LookupError::Malformed(format!("a line is longer than {MAX_LINE_BYTES} bytes")));
            }
            self.partial_line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                let line = mem::take(&mut self.partial_line);
                if !line.trim_ascii().is_empty() {
                    requests.push(parse_line(&line).map_err(LookupError::Malformed)?);
                }
            }
        }
        Ok(requests)
    }
}

fn parse_line(line: &[u8]) -> Result<LookupRequest, String> {
    let request = serde_json::from_slice(line).map_err(|error| error.to_string())?;
    let (LookupRequest::Subscribe(key) | LookupRequest::Unsubscribe(key)) = &request;
    match key {
        // Answering `Unknown` would let the sidecar call a meshed pod in plaintext.
        LookupKey::Address(ip) if *ip != ip.to_canonical() => {
            Err(format!("{ip} must be written as {}", ip.to_canonical()))
        }
        LookupKey::Endpoints(name) if !is_qualified_name(name) => {
            Err(format!("{name:?} is not NAMESPACE/NAME"))
        }
        _ => Ok(request),
    }
}

fn is_qualified_name(name: &str) -> bool {
    name.split('/').count() == 2 && name.split('/').all(|part| (1..=63).contains(&part.len()))
}
