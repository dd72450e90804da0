//! Sends a request body upstream, and restarts it if the request is retried.

use std::{
    future::poll_fn,
    io,
    task::{Context, Poll, ready},
    time::Duration,
};

use sidecar_http_types::message::{BadRequest, ChunkError, Framing, RequestHead};
use sidecar_net::memory::{self, BUDGET, Reservation};
use tokio::time::timeout;

use super::{
    buffered_stream::BufferedStream,
    pump::{BodyPump, BodyTap, ChunkSigner, MAX_REPLAY_BYTES, PumpError},
};

/// A larger body is buffered only once the memory budget has room for all of it.
const MAX_UNRESERVED_BYTES: usize = 32 * 1024;

/// The size of the Java SDK's signed chunks. Larger ones are charged to the memory budget when they start.
const USUAL_CHUNK_BYTES: usize = 128 * 1024;

/// The reason why the client's request body could not be forwarded.
#[derive(Debug)]
pub(crate) enum UploadError {
    /// The body is malformed or truncated.
    InvalidBody(BadRequest),
    /// The body exceeds the listener's limit of this many bytes.
    TooLarge(u64),
    /// There is no memory for the body.
    Overloaded,
}

impl From<PumpError> for UploadError {
    fn from(error: PumpError) -> Self {
        match error {
            PumpError::TooLarge(max_bytes) => Self::TooLarge(max_bytes),
            PumpError::InvalidChunks(ChunkError::Malformed) => Self::InvalidBody(BadRequest::MalformedChunks),
            PumpError::InvalidChunks(ChunkError::TooLarge) => {
                Self::InvalidBody(BadRequest::ChunkMetadataTooLarge)
            }
            PumpError::InvalidChunks(ChunkError::WrongSignature) => {
                Self::InvalidBody(BadRequest::WrongChunkSignature)
            }
            PumpError::Source(error) if error.kind() == io::ErrorKind::OutOfMemory => Self::Overloaded,
            _ => Self::InvalidBody(BadRequest::TruncatedBody),
        }
    }
}

/// The transfer of a request body to a backend.
#[derive(getset::CopyGetters)]
pub(crate) struct RequestUpload {
    framing: Framing,
    pump: BodyPump,
    /// Whether the body is held back until a `100 Continue`.
    #[getset(get_copy = "pub(crate)")]
    is_awaiting_continue: bool,
    /// Whether the whole body has been sent.
    #[getset(get_copy = "pub(crate)")]
    is_complete: bool,
    /// Whether the backend has stopped accepting the body. It may still respond.
    #[getset(get_copy = "pub(crate)")]
    is_stopped: bool,
    /// Covers a body that is buffered whole, or one signed chunk.
    reservation: Option<Reservation>,
}

impl RequestUpload {
    /// Creates the upload for `request`. `max_bytes` limits the body size.
    pub(crate) fn new(request: &RequestHead, client: &BufferedStream, max_bytes: u64) -> Self {
        let framing = request.framing;
        let is_complete = framing == Framing::None;
        let is_awaiting_continue = request.expects_continue && !is_complete;
        let pump = BodyPump::new(framing, client).for_request_body().with_max_bytes(max_bytes);
        Self { framing, pump, is_awaiting_continue, is_complete, is_stopped: false, reservation: None }
    }

    /// Adds a tap that receives the whole body. Must be called before the first attempt.
    pub(crate) fn add_tap(&mut self, tap: Box<dyn BodyTap>) {
        if self.is_complete { tap.finish() } else { self.pump.add_tap(tap) }
    }

    /// Prepares a new attempt, which sends the body from its first byte.
    pub(crate) fn start_attempt(&mut self, backend: &BufferedStream) {
        self.is_stopped = false;
        self.is_complete = self.framing == Framing::None;
        if !self.is_complete {
            self.pump.restart(self.framing, backend);
        }
    }

    /// Returns `true` if the whole body is still available for a retry.
    pub(crate) fn can_replay(&self) -> bool {
        self.framing == Framing::None || self.pump.can_rewind()
    }

    pub(crate) fn fits_replay_buffer(&self) -> bool {
        match self.framing {
            Framing::None => true,
            Framing::Length(length) => length <= MAX_REPLAY_BYTES as u64,
            Framing::Chunked | Framing::UntilClose => false,
        }
    }

    /// Frees the bytes retained for a retry.
    pub(crate) fn release_replay_buffer(&mut self) {
        self.pump.release_replay_buffer();
    }

    /// Reads the whole body, up to `max_bytes`, before an attempt so that it can be hashed.
    /// `time_limit` applies to each wait, for the client and for memory.
    pub(crate) async fn buffer_body(
        &mut self,
        client: &mut BufferedStream,
        max_bytes: usize,
        time_limit: Duration,
    ) -> Result<&[u8], UploadError> {
        if self.reservation.is_none() {
            match self.buffer_up_to(client, MAX_UNRESERVED_BYTES, time_limit).await {
                Err(_) if self.pump.buffered_body().len() > MAX_UNRESERVED_BYTES => {}
                result => return result.map(|()| self.pump.buffered_body()),
            }
            let size = match self.framing {
                Framing::Length(length) => length.min(max_bytes as u64) as usize,
                _ => max_bytes,
            };
            self.reserve(size, time_limit).await?;
        }
        self.buffer_up_to(client, max_bytes, time_limit).await?;
        if let Some(reservation) = &mut self.reservation {
            reservation.set(self.pump.buffered_body().len());
        }
        Ok(self.pump.buffered_body())
    }

    /// Replaces the body's chunk signatures in the next attempt, or keeps them. `time_limit` applies to the wait
    /// for memory.
    pub(crate) async fn set_chunk_signer(
        &mut self,
        signer: Option<ChunkSigner>,
        time_limit: Duration,
    ) -> Result<(), UploadError> {
        let is_small =
            matches!(self.framing, Framing::Length(length) if length <= MAX_UNRESERVED_BYTES as u64);
        if signer.is_some() && !is_small && self.reservation.is_none() {
            self.reserve(USUAL_CHUNK_BYTES, time_limit).await?;
        }
        self.pump.set_chunk_signer(signer);
        Ok(())
    }

    async fn reserve(&mut self, size: usize, time_limit: Duration) -> Result<(), UploadError> {
        let Ok(reservation) = timeout(time_limit, BUDGET.reserve_whole(size)).await else {
            memory::record_rejection();
            return Err(UploadError::Overloaded);
        };
        self.reservation = Some(reservation);
        Ok(())
    }

    async fn buffer_up_to(
        &mut self,
        client: &mut BufferedStream,
        max_bytes: usize,
        time_limit: Duration,
    ) -> Result<(), UploadError> {
        let buffering = poll_fn(|context| {
            if !client.is_flushed() && ready!(client.poll_send(context, &[])).is_err() {
                return Poll::Ready(Err(UploadError::InvalidBody(BadRequest::TruncatedBody)));
            }
            self.pump.poll_buffer_body(context, client, max_bytes).map_ok(drop).map_err(UploadError::from)
        });
        timeout(time_limit, buffering).await.unwrap_or(Err(UploadError::InvalidBody(BadRequest::BodyTimeout)))
    }

    /// Discards buffered body bytes that were not forwarded, so that they are not parsed as the next request.
    /// Returns `true` if the body is complete.
    pub(crate) fn discard(&mut self, client: &mut BufferedStream) -> bool {
        self.pump.discard(client)
    }

    pub(crate) fn bytes_sent(&self) -> u64 {
        self.pump.bytes_sent()
    }

    /// Stops sending the body.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Starts forwarding the body after the client has received `100 Continue`.
    pub(crate) fn record_continue_sent(&mut self) {
        self.is_awaiting_continue = false;
    }

    /// Returns `true` while the upload is reading from the client. No other code may read from the client
    /// during that time.
    pub(crate) fn is_in_progress(&self) -> bool {
        !(self.is_complete || self.is_awaiting_continue || self.is_stopped)
    }

    /// Returns `true` if everything received has been forwarded and the rest of the body is outstanding.
    pub(crate) fn is_waiting_for_client(&self, backend: &BufferedStream) -> bool {
        self.is_in_progress() && !self.pump.is_blocked_on_sink(backend)
    }

    /// Forwards the head and the body. Only client errors are returned. If the backend stops accepting data,
    /// the upload stops so that its response can still be read.
    pub(crate) fn poll(
        &mut self,
        context: &mut Context<'_>,
        client: &mut BufferedStream,
        backend: &mut BufferedStream,
    ) -> Poll<Result<(), UploadError>> {
        if self.is_stopped {
            return Poll::Pending;
        }
        if self.is_awaiting_continue || self.is_complete {
            if !backend.is_flushed() && ready!(backend.poll_send(context, &[])).is_err() {
                self.is_stopped = true;
            }
            return Poll::Pending;
        }
        let polled = self.pump.poll(context, client, backend);
        if let Some(reservation) = &mut self.reservation
            && let Some(held @ USUAL_CHUNK_BYTES..) = self.pump.held_chunk_bytes()
        {
            reservation.set(held);
        }
        match ready!(polled) {
            Ok(()) => {
                self.is_complete = true;
                self.pump.finish_tap();
            }
            Err(PumpError::Sink(_)) => self.is_stopped = true,
            Err(error) => return Poll::Ready(Err(error.into())),
        }
        Poll::Ready(Ok(()))
    }
}
