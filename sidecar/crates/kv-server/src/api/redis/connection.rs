//! Serves one Redis client. Pipelined commands share one request to the primary and one write.

use std::{
    future::poll_fn,
    io,
    rc::Rc,
    task::{Context, Poll, ready},
};

use sidecar_net::{
    AcceptedConnection, DeadlineTimer, Stream,
    buffer::Buffer,
    memory::{self, MemoryLevel},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::SemaphorePermit,
    time::timeout,
};

use super::{
    error::Error,
    parser::MAX_COMMAND_BYTES,
    session::{Next, Role, Session, StoreAccess},
};
use crate::api::{
    ApiServer, input,
    sync_gate::MAX_SYNC_WAIT,
    timeouts::{DRAIN_IDLE_TIMEOUT, LINGER_TIMEOUT, MAX_LINGER_BYTES, READ_TIMEOUT, WRITE_TIMEOUT},
};

/// A connection that holds more input, queued commands and replies than this draws on the upload budget.
const MAX_UNRESERVED_BYTES: usize = 64 * 1024;

/// A client with this many unread replies must read them before it can send more.
const MAX_UNSENT_BYTES: usize = 4 << 20;

struct Connection<'a> {
    api: &'a ApiServer,
    stream: Stream,
    input: Option<Buffer>,
    session: Session,
    reservation: Option<SemaphorePermit<'a>>,
    timer: DeadlineTimer,
}

pub(in crate::api) async fn serve(api: Rc<ApiServer>, accepted: AcceptedConnection) {
    let Ok((stream, permit)) = accepted.open(None).await else { return };
    let _registration = poll_fn(|context| Poll::Ready(api.register_drain_waker(context.waker()))).await;
    let mut session = Session::default();
    session.client.id = fastrand::u32(1..1 << 31);
    let timer = DeadlineTimer::new(READ_TIMEOUT);
    let mut connection = Connection { api: &api, stream, input: None, session, reservation: None, timer };
    let outcome = if permit.check_overload() { Err(Error::Overloaded) } else { connection.run().await };
    if let Err(error) = outcome {
        connection.session.replies.error(&error);
    }
    // An error means that the client is gone.
    drop(Box::pin(connection.close()).await);
}

impl Connection<'_> {
    async fn run(&mut self) -> Result<(), Error> {
        let mut needed = 1;
        while self.exchange(needed).await? {
            (!self.api.check_overload()).ok_or(Error::Overloaded)?;
            let next = self.process();
            let mailbox = self.session.client.mailbox.clone().filter(|mailbox| mailbox.is_unconfirmed.get());
            let needs_confirmation = mailbox.is_some() && self.api.local_store.node().may_have_peers();
            if let Next::Forward(length) = next {
                Box::pin(self.forward(length)).await;
            } else if needs_confirmation || !self.session.stale_keys.is_empty() {
                Box::pin(self.forward(0)).await;
            }
            mailbox.inspect(|mailbox| mailbox.is_unconfirmed.set(false));
            match next {
                Next::Input(length) => needed = length,
                Next::Sync => {
                    Box::pin(self.wait_for_sync()).await;
                    needed = 1;
                }
                Next::Forward(_) if !self.session.client.has_quit => needed = 1,
                Next::Forward(_) | Next::Close => break,
            }
            if self.input.is_none() {
                self.session.is_sync_overdue = false;
                if self.api.is_draining() && self.session.transaction.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    fn process(&mut self) -> Next {
        let Some(buffer) = &mut self.input else { return Next::Input(1) };
        let local = &self.api.local_store;
        let now = local.now();
        let mut node = local.node();
        let revision = node.revision();
        node.expire_values(now);
        self.session.has_written = node.revision() != revision;
        let role = if node.may_have_peers() { Role::Member } else { Role::Alone };
        let server = &self.api.redis;
        server.client_count.set(self.api.connection_wakers.borrow().len());
        let mut rest = buffer.filled();
        let next = self
            .session
            .process(&mut StoreAccess { node: &mut node, role, now, stats: &local.stats, server }, &mut rest);
        let consumed = buffer.filled().len() - rest.len();
        buffer.consume(consumed);
        self.input.take_if(|buffer| buffer.is_empty());
        drop(node);
        if self.session.has_written {
            local.on_node_changed();
        }
        next
    }

    /// Lets the primary process the next `length` bytes of input.
    async fn forward(&mut self, length: usize) {
        let local = &self.api.local_store;
        let server = &self.api.redis;
        let pipeline = self.input.as_ref().map_or(&[][..], |buffer| &buffer.filled()[..length]);
        let request = self.session.encode_request(server, pipeline);
        let result = local.submit(request, local.redis_waits_for_peers.get()).await;
        let answered = self.session.finish_request(&local.stats, server, pipeline, result);
        if let Some(buffer) = &mut self.input {
            buffer.consume(answered);
        }
        self.input.take_if(|buffer| buffer.is_empty());
    }

    async fn wait_for_sync(&mut self) {
        let local = &self.api.local_store;
        let before = local.node().completeness();
        let progressed = local.wait_for(|node| (node.completeness() != before).then_some(()));
        self.session.is_sync_overdue = timeout(MAX_SYNC_WAIT, progressed).await.is_err();
    }

    /// Sends replies and reads until `needed` bytes are buffered. Returns `false` if the connection has ended.
    ///
    /// It does both at once, because many clients send a whole pipeline before they read anything.
    async fn exchange(&mut self, needed: usize) -> Result<bool, Error> {
        loop {
            let mailbox = self.session.client.mailbox.as_ref();
            if let Some(error) = mailbox.and_then(|mailbox| mailbox.closure()) {
                error.inspect(|error| error.record(&self.api.local_store.stats));
                self.session.replies.output = Default::default();
                return Ok(false);
            }
            let has_messages = mailbox.is_some_and(|mailbox| mailbox.take(&mut self.session.replies));
            if let Poll::Ready(Err(_)) = poll_fn(|context| Poll::Ready(self.poll_flush(context))).await {
                return Ok(false);
            }
            let unsent = self.session.replies.output.bytes.len();
            let capacity = self.input.as_ref().map_or(0, Buffer::capacity).max(needed);
            let held = (capacity + self.session.held_bytes() + unsent).min(MAX_COMMAND_BYTES);
            if held <= MAX_UNRESERVED_BYTES {
                self.reservation = None;
            } else if held > self.max_held_bytes() {
                Box::pin(self.reserve(held.next_power_of_two(), unsent > 0)).await?;
                continue;
            }
            let can_read = unsent < MAX_UNSENT_BYTES && !has_messages;
            if can_read && self.input.as_ref().is_some_and(|buffer| buffer.filled().len() >= needed) {
                return Ok(true);
            }
            if !self.wait_for_progress(can_read).await? {
                return Ok(false);
            }
        }
    }

    fn max_held_bytes(&self) -> usize {
        self.reservation.as_ref().map_or(MAX_UNRESERVED_BYTES, SemaphorePermit::num_permits)
    }

    /// Waits for memory, or until the client has read the replies that take it.
    async fn reserve(&mut self, bytes: usize, has_replies: bool) -> Result<(), Error> {
        // Connections that kept their share while they waited for a larger one could block each other.
        self.reservation = None;
        if !has_replies && memory::refresh_level() >= MemoryLevel::Full {
            memory::record_rejection();
            return Err(Error::Overloaded);
        }
        let budget = &self.api.upload_budget;
        tokio::select! {
            permit = budget.reserve(bytes) => self.reservation = Some(permit.map_err(|_| Error::Overloaded)?),
            _ = poll_fn(|context| self.poll_flush(context)), if has_replies => {}
        }
        Ok(())
    }

    /// Waits for one read or write. Pooled connections may be idle for any time, as with Redis.
    async fn wait_for_progress(&mut self, can_read: bool) -> Result<bool, Error> {
        let has_replies = !self.session.replies.output.is_empty();
        let is_idle = !has_replies && self.input.is_none() && self.reservation.is_none();
        let mut has_deadline = !is_idle;
        if has_deadline {
            self.timer.set_timeout(if has_replies { WRITE_TIMEOUT } else { READ_TIMEOUT });
        }
        let max_buffered = self.max_held_bytes();
        poll_fn(|context| {
            if let Some(mailbox) = &self.session.client.mailbox
                && (mailbox.poll_has_messages(context) && !has_replies || mailbox.closure().is_some())
            {
                return Poll::Ready(Ok(true));
            }
            if has_replies && let Poll::Ready(sent) = self.poll_send(context) {
                return Poll::Ready(Ok(sent.is_ok()));
            }
            if can_read
                && let Poll::Ready(read) =
                    input::poll_fill(context, &mut self.stream, &mut self.input, max_buffered)
            {
                return Poll::Ready(Ok(matches!(read, Ok(1..))));
            }
            if !has_deadline && self.api.is_draining() {
                has_deadline = true;
                self.timer.set_timeout(DRAIN_IDLE_TIMEOUT);
            }
            if !has_deadline || self.timer.poll(context).is_pending() {
                return Poll::Pending;
            }
            // Closing must not wait for the client to read its replies a second time.
            self.session.replies.output = Default::default();
            let stalled = Error::Protocol("the command stalled for 30 s; send it without pausing");
            Poll::Ready(if is_idle || has_replies { Ok(false) } else { Err(stalled) })
        })
        .await
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.session.replies.output.is_empty() {
            ready!(self.poll_send(context))?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.session.replies.output.poll_send(context, &mut self.stream, &self.api.local_store.node())
    }

    fn unsubscribe(&mut self) {
        let (local, client) = (&self.api.local_store, &mut self.session.client);
        let Some(mailbox) = client.mailbox.take() else { return };
        let mut node = local.node();
        client
            .topics
            .iter()
            .for_each(|topic| self.api.redis.subscribers.toggle(&mut node, local.now(), topic, &mailbox));
        local.wake_for_output(&node);
    }

    /// Sends the last replies, and discards further input so that no reset destroys them.
    async fn close(mut self) -> io::Result<u64> {
        self.input = None;
        self.unsubscribe();
        timeout(WRITE_TIMEOUT, poll_fn(|context| self.poll_flush(context))).await??;
        self.stream.shutdown().await?;
        let mut rest = (&mut self.stream).take(MAX_LINGER_BYTES);
        timeout(LINGER_TIMEOUT, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await?
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.unsubscribe();
    }
}
