//! Verifies and replaces the signatures in an `aws-chunked` body, which are chained to the request's signature.
//! Performs no I/O.
//!
//! All other bytes stay as they are, and so do the body's length and its trailing checksum. A signature precedes its
//! chunk, so one chunk at a time is held in memory.

use std::mem;

use memchr::memchr;
use ring::{
    digest::{SHA256, digest},
    hmac,
};
use sidecar_http_types::message::{ChunkError, MAX_SIGNED_BODY_BYTES};
use subtle::ConstantTimeEq;

const SIGNATURE_LEN: usize = 64;
/// The limit for a size line, and for all trailers together.
const MAX_METADATA_BYTES: usize = 4096;
pub(crate) const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// Computes the signatures of one signer's chunks, each of which depends on the previous one.
#[derive(Debug, Clone)]
pub(crate) struct SignatureChain {
    pub(crate) key: hmac::Key,
    /// The request's timestamp and credential scope, on two lines.
    pub(crate) time_and_scope: String,
    /// At first, this is the signature of the request.
    pub(crate) previous_signature: String,
}

#[derive(Debug, derive_ctor::ctor)]
pub(crate) struct ChunkSigner {
    own: SignatureChain,
    /// Set if the sidecar holds the caller's secret key.
    caller: Option<SignatureChain>,
    #[ctor(expr(State::SizeLine))]
    state: State,
    /// The incomplete line or chunk.
    #[ctor(default)]
    pending: Vec<u8>,
}

#[derive(Debug)]
enum State {
    SizeLine,
    /// The pending bytes start with the size line, and are complete at `total_len`.
    Data {
        line_len: usize,
        total_len: usize,
    },
    Trailers {
        canonical: String,
    },
}

impl SignatureChain {
    fn next_signature(&mut self, kind: &str, hashes: &str) -> &[u8] {
        let text = format!(
            "AWS4-HMAC-SHA256-{kind}\n{}\n{}\n{hashes}",
            self.time_and_scope, self.previous_signature
        );
        self.previous_signature = hex::encode(hmac::sign(&self.key, text.as_bytes()));
        self.previous_signature.as_bytes()
    }
}

impl ChunkSigner {
    /// Consumes a prefix of `input`. Returns its length, and the bytes that are now ready to send.
    pub(super) fn push(&mut self, input: &[u8]) -> Result<(usize, Vec<u8>), ChunkError> {
        let count = match self.state {
            State::Data { total_len, .. } => input.len().min(total_len - self.pending.len()),
            _ => memchr(b'\n', input).map_or(input.len(), |at| at + 1),
        };
        self.pending.extend_from_slice(&input[..count]);
        let is_ready = self.advance()?;
        Ok((count, if is_ready { mem::take(&mut self.pending) } else { Vec::new() }))
    }

    /// Returns `true` if the body may end here.
    pub(super) fn is_complete(&self) -> bool {
        matches!(self.state, State::Trailers { .. }) && self.pending.is_empty()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.pending.capacity()
    }

    /// Returns `true` if the pending bytes are complete and signed.
    fn advance(&mut self) -> Result<bool, ChunkError> {
        match &mut self.state {
            State::Data { total_len, .. } if self.pending.len() < *total_len => return Ok(false),
            &mut State::Data { line_len, .. } => {
                let data = self.pending[line_len..].strip_suffix(b"\r\n").ok_or(ChunkError::Malformed)?;
                let hashes = format!("{EMPTY_SHA256}\n{}", hex::encode(digest(&SHA256, data)));
                self.sign_line(line_len, "PAYLOAD", &hashes)?;
                self.state = State::SizeLine;
            }
            _ if self.pending.len() > MAX_METADATA_BYTES => return Err(ChunkError::TooLarge),
            _ if !self.pending.ends_with(b"\n") => return Ok(false),
            State::SizeLine => return self.start_chunk(),
            State::Trailers { canonical } => {
                let line =
                    str::from_utf8(self.pending.trim_ascii_end()).map_err(|_| ChunkError::Malformed)?;
                match line.split_once(':') {
                    Some(("x-amz-trailer-signature", signature))
                        if signature.trim().len() == SIGNATURE_LEN =>
                    {
                        let hash = hex::encode(digest(&SHA256, canonical.as_bytes()));
                        self.sign_line(self.pending.len(), "TRAILER", &hash)?;
                    }
                    Some(_) if canonical.len() + line.len() > MAX_METADATA_BYTES => {
                        return Err(ChunkError::TooLarge);
                    }
                    Some((name, value)) => {
                        canonical.extend([&*name.to_ascii_lowercase(), ":", value.trim(), "\n"])
                    }
                    None => {}
                }
            }
        }
        Ok(true)
    }

    /// Returns `true` for the last chunk, which has no data.
    fn start_chunk(&mut self) -> Result<bool, ChunkError> {
        let line_len = self.pending.len();
        let size = parse_size_line(&self.pending).ok_or(ChunkError::Malformed)?;
        (size <= MAX_SIGNED_BODY_BYTES).ok_or(ChunkError::TooLarge)?;
        if size == 0 {
            self.sign_line(line_len, "PAYLOAD", &format!("{EMPTY_SHA256}\n{EMPTY_SHA256}"))?;
            self.state = State::Trailers { canonical: String::new() };
        } else {
            self.pending.reserve_exact(size + 2);
            self.state = State::Data { line_len, total_len: line_len + size + 2 };
        }
        Ok(size == 0)
    }

    /// Verifies and overwrites the signature that the first pending line ends with.
    fn sign_line(&mut self, line_len: usize, kind: &str, hashes: &str) -> Result<(), ChunkError> {
        let end = self.pending[..line_len].trim_ascii_end().len();
        let signature = &mut self.pending[end - SIGNATURE_LEN..end];
        if let Some(caller) = &mut self.caller
            && caller.next_signature(kind, hashes).ct_ne(signature).into()
        {
            return Err(ChunkError::WrongSignature);
        }
        signature.copy_from_slice(self.own.next_signature(kind, hashes));
        Ok(())
    }
}

fn parse_size_line(line: &[u8]) -> Option<usize> {
    let (size, signature) = str::from_utf8(line.trim_ascii_end()).ok()?.split_once(";chunk-signature=")?;
    usize::from_str_radix(size, 16).ok().filter(|_| signature.len() == SIGNATURE_LEN)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    /// Uses the key and the time of the examples in the S3 API reference.
    fn chain(seed: &str) -> SignatureChain {
        let time = UNIX_EPOCH + Duration::from_secs(1_369_353_600);
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        let key = aws_sigv4::sign::v4::generate_signing_key(secret, time, "us-east-1", "s3");
        let scope = "20130524T000000Z\n20130524/us-east-1/s3/aws4_request";
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_ref());
        SignatureChain { key, time_and_scope: scope.to_owned(), previous_signature: seed.to_owned() }
    }

    fn sign(seed: &str, body: &str, read_size: usize) -> Result<String, ChunkError> {
        pump(ChunkSigner::new(chain(seed), None), body, read_size)
    }

    fn pump(mut signer: ChunkSigner, body: &str, read_size: usize) -> Result<String, ChunkError> {
        let mut output = Vec::new();
        let mut rest = body.as_bytes();
        while !rest.is_empty() {
            let (count, signed) = signer.push(&rest[..read_size.min(rest.len())])?;
            output.extend(signed);
            rest = &rest[count..];
        }
        signer.is_complete().then(|| String::from_utf8(output).unwrap()).ok_or(ChunkError::Malformed)
    }

    #[test]
    fn reproduces_the_example_of_aws_in_reads_of_any_size() {
        let body = |[first, second, last, trailer]: [&str; 4]| {
            format!(
                "10000;chunk-signature={first}\r\n{}\r\n400;chunk-signature={second}\r\n{}\r\n\
                 0;chunk-signature={last}\r\nx-amz-checksum-crc32c:sOO8/Q==\r\nx-amz-trailer-signature:{trailer}\r\n\r\n",
                "a".repeat(65536),
                "a".repeat(1024)
            )
        };
        let seed = "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e";
        let expected = body([
            "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
            "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
            "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
            "d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435",
        ]);
        for read_size in [1, 87, 4096, usize::MAX] {
            assert!(sign(seed, &body([EMPTY_SHA256; 4]), read_size).unwrap() == expected, "{read_size}");
        }
        let verify = |body: &str| pump(ChunkSigner::new(chain(""), Some(chain(seed))), body, 4096).map(drop);
        assert_eq!(verify(&expected), Ok(()));
        for (part, altered) in [("aa\r", "ab\r"), ("sOO8", "tOO8"), ("2ca2", "3ca2")] {
            assert_eq!(verify(&expected.replace(part, altered)), Err(ChunkError::WrongSignature), "{part}");
        }
    }

    #[test]
    fn rejects_malformed_and_oversized_chunks() {
        let signature = format!(";chunk-signature={EMPTY_SHA256}\r\n");
        for (body, expected) in [
            ("0\r\n\r\n".to_owned(), ChunkError::Malformed),
            (format!("0;chunk-signature={}\r\n\r\n", " ".repeat(64)), ChunkError::Malformed),
            (format!("1{signature}ab\r\n0{signature}\r\n"), ChunkError::Malformed),
            (format!("1{signature}a\r\n"), ChunkError::Malformed),
            (format!("ffffffffffffffff{signature}"), ChunkError::TooLarge),
            ("0".repeat(5000), ChunkError::TooLarge),
            (format!("0{signature}{}", "a:b\r\n".repeat(2000)), ChunkError::TooLarge),
        ] {
            assert_eq!(sign("", &body, 100), Err(expected), "{body}");
        }
    }
}
