//! The UDP proxy. A [`listener`] runs one [`worker`] per thread, each with a table of [`session`]s. The
//! workers share one [`session_limit`] and forward datagrams with [`send`].
//!
//! A session pins a client to one backend until it has been idle for a while. Any number of responses is
//! forwarded, from the address that the client sent to.

mod descriptors;
mod listener;
mod metrics;
mod open_sockets;
mod replies;
mod send;
mod session;
mod session_buffer;
mod session_limit;
mod settings;
mod sockets;
mod spare_buffers;
mod worker;

pub use listener::{UdpListener, UdpListenerParts};
pub(super) use metrics::metric_group;
pub use metrics::{Metrics, has_live_backend};
