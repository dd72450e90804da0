//! HPACK header compression (RFC 7541).

mod decoder;
pub(crate) mod encoder;
pub(crate) mod huffman;
mod table;

pub(crate) use decoder::Decoder;
pub(crate) use encoder::Encoder;
