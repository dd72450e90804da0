//! Encrypts snapshots and journals in chunks. A chunk is its length, a random nonce, and its AES-256-GCM ciphertext.

use std::io::{self, ErrorKind, Read};

use gossip::ChunkReader;
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Salt},
    rand::{SystemRandom, generate},
};

const MAX_CHUNK_BYTES: usize = 32 << 20;

#[derive(Debug, Clone)]
pub(super) struct SealKey(LessSafeKey);

impl SealKey {
    pub(super) fn derive(secret: &[u8]) -> io::Result<Self> {
        let secret = Salt::new(HKDF_SHA256, b"sidecar kv 1").extract(secret);
        let key = secret.expand(&[b"snapshots"], &AES_256_GCM).map_err(|_| ErrorKind::InvalidInput)?;
        Ok(Self(LessSafeKey::new(UnboundKey::from(key))))
    }

    /// Encrypts a chunk that is not empty.
    pub(super) fn seal(&self, mut chunk: Vec<u8>) -> io::Result<Vec<u8>> {
        let nonce: [u8; NONCE_LEN] = generate(&SystemRandom::new()).map_err(|_| ErrorKind::Other)?.expose();
        chunk.reserve_exact(4 + NONCE_LEN + MAX_TAG_LEN);
        let sealed =
            self.0.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut chunk);
        sealed.map_err(|_| ErrorKind::InvalidInput)?;
        chunk.splice(..0, (chunk.len() as u32).to_le_bytes().into_iter().chain(nonce));
        Ok(chunk)
    }

    /// Reads and decrypts one chunk. Fails with [`ErrorKind::UnexpectedEof`] if there is no complete one.
    pub(super) fn open(&self, input: &mut impl Read) -> io::Result<Vec<u8>> {
        let invalid = || io::Error::new(ErrorKind::InvalidData, "it is damaged, or has another key");
        let (mut length, mut nonce) = ([0; 4], [0; NONCE_LEN]);
        input.read_exact(&mut length)?;
        input.read_exact(&mut nonce)?;
        let length = Some(u32::from_le_bytes(length) as usize).filter(|length| *length <= MAX_CHUNK_BYTES);
        let mut chunk = vec![0; length.ok_or_else(invalid)?];
        input.read_exact(&mut chunk)?;
        let opened = self.0.open_in_place(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut chunk);
        let length = opened.map_err(|_| invalid())?.len();
        chunk.truncate(length);
        Ok(chunk)
    }

    pub(super) fn reader(self, mut input: impl Read) -> impl Read {
        ChunkReader::new(move || self.open(&mut input))
    }
}

/// Encrypts a chunk if there is a key.
pub(super) fn seal(key: Option<&SealKey>, chunk: Vec<u8>) -> io::Result<Vec<u8>> {
    match key {
        Some(key) if !chunk.is_empty() => key.seal(chunk),
        _ => Ok(chunk),
    }
}
