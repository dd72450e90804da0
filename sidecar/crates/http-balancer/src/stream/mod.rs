//! Data transfer: buffered connections, body forwarding between them, and HTTP/2 streams.

mod appended_md5;
mod buffered_stream;
mod cached_body;
mod half_close;
pub(super) mod http2;
mod mirror;
mod pump;
mod transport;
mod tunnel_lease;
mod upload;

pub(super) use self::{
    appended_md5::MD5_BYTES,
    buffered_stream::BufferedStream,
    cached_body::CachedBodyStream,
    half_close::{HalfCloseProbe, NextOutput},
    http2::{PeerReset, UnprocessedRequest},
    mirror::{MirrorBufferUsage, MirrorFanout, MirroredBody},
    pump::{BodyPump, BodyTap, ChunkSigner, EMPTY_SHA256, PumpError, SignatureChain, TeeTap},
    transport::Transport,
    tunnel_lease::TunnelLease,
    upload::{RequestUpload, UploadError},
};
