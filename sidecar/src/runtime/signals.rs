//! Shutdown triggers: SIGTERM, SIGINT, the caller's stop token, or the application exiting.
//!
//! SIGTERM and SIGINT need handlers, because the kernel drops unhandled signals sent to PID 1. SIGHUP,
//! SIGUSR1 and SIGUSR2 are caught and ignored. Tools send them to reload configuration or reopen logs, and
//! they would otherwise kill the process.

use std::{future::poll_fn, io, task::Poll};

use futures::future::OptionFuture;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

pub(super) struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
    ignored_signals: [(&'static str, Signal); 3],
    /// The token with which the caller requests shutdown. Set to `None` once `next` has reported its
    /// cancellation.
    stop: Option<CancellationToken>,
    /// The token that is canceled when the application exits. Set to `None` once `next` has reported its
    /// cancellation.
    app_exited: Option<CancellationToken>,
}

impl ShutdownSignals {
    /// Installs the signal handlers. The caller cancels `stop` to request shutdown, and `app_exited` is
    /// canceled when the application exits.
    pub(super) fn install(stop: CancellationToken, app_exited: CancellationToken) -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            ignored_signals: [
                ("SIGHUP", signal(SignalKind::hangup())?),
                ("SIGUSR1", signal(SignalKind::user_defined1())?),
                ("SIGUSR2", signal(SignalKind::user_defined2())?),
            ],
            stop: Some(stop),
            app_exited: Some(app_exited),
        })
    }

    /// Waits for the next shutdown trigger and returns its name.
    pub(super) async fn next(&mut self) -> &'static str {
        loop {
            let ignored = poll_fn(|context| {
                let received =
                    |(name, signal): &mut (_, Signal)| signal.poll_recv(context).is_ready().then_some(*name);
                self.ignored_signals.iter_mut().find_map(received).map_or(Poll::Pending, Poll::Ready)
            });
            tokio::select! {
                Some(()) = self.terminate.recv() => return "SIGTERM",
                Some(()) = self.interrupt.recv() => return "SIGINT",
                name = ignored => tracing::info!("ignoring {name}: changes are picked up automatically"),
                Some(()) = OptionFuture::from(self.stop.as_ref().map(CancellationToken::cancelled)) => {
                    self.stop = None;
                    return "the user";
                }
                Some(()) = OptionFuture::from(self.app_exited.as_ref().map(CancellationToken::cancelled)) => {
                    self.app_exited = None;
                    return "the end of the application";
                }
            }
        }
    }
}
