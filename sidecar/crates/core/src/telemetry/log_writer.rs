//! Writes the access log to stdout. Worker threads send batches of lines through a bounded queue to one
//! writer thread.
//!
//! Workers never block: if the output is not being read, batches are dropped and their lines are counted.

use std::{
    io::{self, Write},
    sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel},
    thread,
    time::Duration,
};

use prometheus_client::{metrics::counter::Counter, registry::Registry};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::tap::Tap;

/// Maximum number of queued batches (4 MiB), enough for all threads and listeners to flush at the same time.
const QUEUE_CAPACITY: usize = 64;
/// How often shutdown checks for space in a full queue.
const FULL_QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(10);

crds::metrics! {
    pub DROPPED: Counter = "sidecar_access_log_dropped_lines", &[],
        "Access log lines dropped because the output was read too slowly",
        "When lines are missing: the node's log collector is falling behind, or `sampleOneIn` should be increased";
}

/// A cloneable handle to the access log writer thread.
#[derive(Debug, Clone)]
pub struct AccessLogWriter {
    queue: SyncSender<WriterCommand>,
    dropped_lines: Counter,
    /// The tap, which is the other destination of access log lines.
    pub tap: Tap,
}

/// A buffer of complete lines.
#[derive(Debug, Default)]
pub struct LogBatch {
    pub bytes: Vec<u8>,
    pub line_count: u64,
}

#[derive(Debug)]
enum WriterCommand {
    Batch(LogBatch),
    Shutdown(oneshot::Sender<()>),
}

impl AccessLogWriter {
    /// Starts the writer thread, which runs until [`finish`](Self::finish) is called or the last handle is
    /// dropped.
    pub fn start(out: impl Write + Send + 'static, registry: &mut Registry) -> io::Result<Self> {
        let (queue, batches) = sync_channel(QUEUE_CAPACITY);
        let dropped = Counter::default();
        DROPPED.register(registry, dropped.clone());
        let writer = Self { queue, dropped_lines: dropped.clone(), tap: Tap::default() };
        thread::Builder::new().name("lines".to_owned()).spawn(move || run_writer(out, batches, &dropped))?;
        Ok(writer)
    }

    /// Queues a batch without blocking. The batch is dropped if the queue is full or closed.
    pub fn send_or_drop(&self, batch: LogBatch) {
        let (Err(TrySendError::Full(message)) | Err(TrySendError::Disconnected(message))) =
            self.queue.try_send(WriterCommand::Batch(batch))
        else {
            return;
        };
        if let WriterCommand::Batch(batch) = message {
            self.dropped_lines.inc_by(batch.line_count);
        }
    }

    /// Stops the writer, waiting up to `limit` for the queued batches to be written.
    pub async fn finish(&self, limit: Duration) {
        let (done_tx, done_rx) = oneshot::channel();
        let finished = async {
            let mut command = WriterCommand::Shutdown(done_tx);
            while let Err(TrySendError::Full(unsent)) = self.queue.try_send(command) {
                command = unsent;
                sleep(FULL_QUEUE_POLL_INTERVAL).await;
            }
            // This fails only if the writer has already stopped.
            let _ = done_rx.await;
        };
        if timeout(limit, finished).await.is_err() {
            tracing::warn!("failed to flush the last access log lines: the output is not being read");
        }
    }
}

fn run_writer(mut out: impl Write, batches: Receiver<WriterCommand>, dropped: &Counter) {
    while let Ok(message) = batches.recv() {
        match message {
            WriterCommand::Batch(batch) => {
                if out.write_all(&batch.bytes).and_then(|()| out.flush()).is_err() {
                    dropped.inc_by(batch.line_count);
                }
            }
            WriterCommand::Shutdown(done_tx) => {
                // Close the queue first, so that later batches are counted as dropped.
                drop(batches);
                // The caller may have stopped waiting.
                let _ = done_tx.send(());
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    /// An output that blocks each write until the test allows it.
    struct GatedOutput {
        permits: Receiver<()>,
        written: Sender<Vec<u8>>,
    }

    impl Write for GatedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.permits.recv().map_err(io::Error::other)?;
            self.written.send(bytes.to_vec()).map_err(io::Error::other)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn batch(text: &str) -> LogBatch {
        LogBatch { bytes: text.as_bytes().to_vec(), line_count: 2 }
    }

    #[tokio::test]
    async fn finish_waits_for_full_queue() {
        let (permit_tx, permits) = channel();
        let (written, read) = channel();
        let writer =
            AccessLogWriter::start(GatedOutput { permits, written }, &mut Registry::default()).unwrap();
        // The writer thread holds one more batch than the queue.
        for _ in 0..=QUEUE_CAPACITY {
            writer.queue.send(WriterCommand::Batch(batch("line\n"))).unwrap();
        }
        let mut finished = std::pin::pin!(writer.finish(Duration::from_secs(60)));
        assert!(timeout(Duration::ZERO, &mut finished).await.is_err());
        (0..=QUEUE_CAPACITY).for_each(|_| permit_tx.send(()).unwrap());
        finished.await;
        assert_eq!(read.try_iter().count(), QUEUE_CAPACITY + 1);
    }

    #[tokio::test]
    async fn blocked_output_drops_lines_without_blocking() {
        let (permit_tx, permits) = channel();
        let (written, read) = channel();
        let writer =
            AccessLogWriter::start(GatedOutput { permits, written }, &mut Registry::default()).unwrap();
        let total = QUEUE_CAPACITY * 2;
        for number in 0..total {
            writer.send_or_drop(batch(&format!("{number}\n")));
        }
        let dropped = writer.dropped_lines.get();
        assert!((1..=2 * (total - QUEUE_CAPACITY) as u64).contains(&dropped), "{dropped}");
        let queued = total - usize::try_from(dropped / 2).unwrap();
        (0..queued).for_each(|_| permit_tx.send(()).unwrap());
        let text: Vec<u8> = (0..queued).flat_map(|_| read.recv().unwrap()).collect();
        assert!(text.starts_with(b"0\n1\n2\n"));
        writer.finish(Duration::from_secs(20)).await;
        writer.send_or_drop(batch("late\n"));
        assert_eq!(writer.dropped_lines.get(), dropped + 2, "the writer has stopped");
    }
}
