//! Debounces file changes into one reload notification per application, and retries it on failure.
//!
//! A request is never repeated while the application may still be processing it, even if more files change.

use std::{mem, pin::pin, sync::Arc, time::Duration};

use crds::config::{FileSource, Reload};
use sidecar_base::weak_map::WeakMap;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    reload::{HttpContext, ReloadError, ReloadNotification},
    source::FILE_POLL_INTERVAL,
    state::ManagedFile,
};

/// How long to wait for related changes before notifying the application. For a source file, one poll
/// interval is added, because related files may only be seen at the next poll.
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(250);
/// Upper bound on debouncing, so that continuous changes cannot postpone a reload forever.
const MAX_DEBOUNCE_DELAY: Duration = Duration::from_secs(5);
/// Delays before each retry of a failed notification. Retries help when the application is still starting.
const RETRY_DELAYS: [Duration; 6] = [
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
    Duration::from_secs(8),
    Duration::from_secs(15),
    Duration::from_secs(30),
];

/// The applications to notify. Files with the same reload settings share one entry.
#[derive(derive_ctor::ctor)]
pub(super) struct ApplicationRegistry {
    http: HttpContext,
    #[ctor(default)]
    by_reload_config: WeakMap<Reload, Application>,
}

/// Handle for notifying an application of file changes. The notifier task stops when the last handle is
/// dropped.
#[derive(Debug)]
pub(super) struct Application {
    changes: mpsc::UnboundedSender<FileChange>,
    _notifier: AbortOnDropHandle<()>,
}

/// A file replacement to notify the application of.
#[derive(Debug, Clone)]
struct FileChange {
    file: Arc<ManagedFile>,
    /// Whether this is the file's first notification, in which case the application may not be running yet.
    is_first_notification: bool,
}

struct ReloadNotifier {
    reload: Reload,
    http: HttpContext,
    /// Incoming file changes. The notifier keeps reading this unbounded channel, so it never holds more
    /// changes than there are files.
    changes: mpsc::UnboundedReceiver<FileChange>,
    /// Changes that the application has not been notified of yet.
    pending: Vec<FileChange>,
    /// When to notify the application, unless another file changes first.
    notify_at: Instant,
}

impl ApplicationRegistry {
    /// Returns the application to notify about `file`, or `None` if the file has no reload settings.
    pub(super) fn for_file(&self, file: &ManagedFile) -> Option<Arc<Application>> {
        let reload = file.config.settings.reload.as_ref()?;
        let start = || {
            let (sender, changes) = mpsc::unbounded_channel();
            let reload = reload.clone();
            let http = self.http.clone();
            let notifier =
                ReloadNotifier { reload, http, changes, pending: Vec::new(), notify_at: Instant::now() };
            let notifier = AbortOnDropHandle::new(tokio::spawn(notifier.run()));
            Application { changes: sender, _notifier: notifier }
        };
        Some(self.by_reload_config.get_or_insert_with(reload.clone(), start))
    }

    /// Returns the applications whose notifier task is still running.
    pub(super) fn live_applications(&self) -> Vec<Arc<Application>> {
        self.by_reload_config.live_values()
    }
}

impl Application {
    pub(super) fn file_changed(&self, file: &Arc<ManagedFile>, is_initial: bool) {
        // Cannot fail, because the notifier task lives as long as `self`.
        let _ = self.changes.send(FileChange { file: Arc::clone(file), is_first_notification: is_initial });
    }
}

impl ReloadNotifier {
    async fn run(mut self) {
        while let Some(change) = self.changes.recv().await {
            self.enqueue(change);
            while !self.pending.is_empty() {
                match self.debounce().await {
                    Ok(notification) => self.notify(&notification).await,
                    Err(error) => report_failure(&mem::take(&mut self.pending), &error),
                }
            }
        }
    }

    fn enqueue(&mut self, change: FileChange) {
        let debounce = match change.file.config.source() {
            Some(FileSource::Key(_)) => DEBOUNCE_INTERVAL,
            _ => FILE_POLL_INTERVAL + DEBOUNCE_INTERVAL,
        };
        self.notify_at = self.notify_at.max(Instant::now() + debounce);
        match self.pending.iter_mut().find(|queued| Arc::ptr_eq(&queued.file, &change.file)) {
            Some(queued) => queued.is_first_notification |= change.is_first_notification,
            None => self.pending.push(change),
        }
    }

    /// Waits until files stop changing, and returns the notification to send. A signal only targets processes
    /// that were running at the last change.
    async fn debounce(&mut self) -> Result<ReloadNotification, ReloadError> {
        let deadline = Instant::now() + MAX_DEBOUNCE_DELAY;
        loop {
            let notification = ReloadNotification::new(&self.reload, &self.http).await;
            match timeout_at(self.notify_at.min(deadline), self.changes.recv()).await {
                Ok(Some(change)) => self.enqueue(change),
                Ok(None) | Err(_) => return notification,
            }
        }
    }

    /// Sends the notification, retrying for about a minute. If another file changes, requeues the files and
    /// starts over.
    async fn notify(&mut self, notification: &ReloadNotification) {
        let files = mem::take(&mut self.pending);
        for delay in RETRY_DELAYS.map(Some).into_iter().chain([None]) {
            let mut sending = pin!(notification.send());
            let outcome = loop {
                tokio::select! {
                    outcome = &mut sending => break outcome,
                    Some(change) = self.changes.recv() => self.enqueue(change),
                }
            };
            match (outcome, delay) {
                (Ok(()), _) => {
                    for FileChange { file, .. } in files {
                        tracing::info!(file = file.path().as_str(), "notified application");
                    }
                    return;
                }
                (Err(error), Some(delay)) if !error.may_be_in_flight() => {
                    tracing::debug!(%error, "failed to notify application; retrying");
                    if self.pending.is_empty() {
                        tokio::select! {
                            () = sleep(delay) => continue,
                            Some(change) = self.changes.recv() => self.enqueue(change),
                        }
                    }
                    for change in files {
                        self.enqueue(change);
                    }
                    return;
                }
                (Err(error), _) => return report_failure(&files, &error),
            }
        }
    }
}

fn report_failure(files: &[FileChange], error: &ReloadError) {
    for FileChange { file, is_first_notification: is_initial } in files {
        let path = file.path();
        if *is_initial && error.is_not_running() {
            tracing::info!(file = path.as_str(), %error, "skipped notification; application is not running yet");
        } else {
            tracing::error!(file = path.as_str(), %error, "failed to notify application");
            file.state.send_modify(|state| state.reload_failure_count += 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
        sync::watch,
    };

    use super::*;
    use crate::files::target::TargetDirectory;
    use sidecar_net::{dns::SystemDns, tls::TlsStore};

    fn applications() -> ApplicationRegistry {
        ApplicationRegistry::new(HttpContext {
            tls: TlsStore::default(),
            dns: Arc::new(SystemDns::default()),
        })
    }

    fn file(name: &str, reload: &Value) -> Arc<ManagedFile> {
        let item = json!({"key": "/a", "path": name, "reload": reload});
        Arc::new(ManagedFile {
            target: TargetDirectory::new("/nowhere"),
            config: serde_json::from_value(item).unwrap(),
            key_value_source: None,
            state: watch::Sender::default(),
        })
    }

    /// Accepts a connection and reads the request head, without responding.
    async fn accept_request(listener: &TcpListener) -> TcpStream {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        stream
    }

    async fn respond(mut stream: TcpStream, status: &str) {
        let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn coalesces_changes_and_serializes_requests() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let reload = json!({"url": format!("http://{}/", listener.local_addr().unwrap())});
        let applications = applications();
        let files = ["a", "b", "c"].map(|name| file(name, &reload));
        let application = applications.for_file(&files[0]).unwrap();
        assert!(Arc::ptr_eq(&application, &applications.for_file(&files[1]).unwrap()));
        files.iter().for_each(|file| application.file_changed(file, false));
        let first = accept_request(&listener).await;
        application.file_changed(&files[1], false);
        application.file_changed(&files[2], false);
        let early = timeout_at(Instant::now() + 3 * DEBOUNCE_INTERVAL, listener.accept()).await;
        assert!(early.is_err(), "no request expected while a reload is in flight");
        respond(first, "200 OK").await;
        respond(accept_request(&listener).await, "503 Service Unavailable").await;
        respond(accept_request(&listener).await, "200 OK").await;
        let extra = timeout_at(Instant::now() + 3 * DEBOUNCE_INTERVAL, listener.accept()).await;
        assert!(extra.is_err(), "the last request covered all changes");
        assert!(files.iter().all(|file| file.state.borrow().reload_failure_count == 0));
    }

    #[tokio::test]
    async fn no_retry_after_reload_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let reload = json!({"url": format!("http://{}/", listener.local_addr().unwrap()), "timeout": "1s"});
        let applications = applications();
        let file = file("a", &reload);
        let application = applications.for_file(&file).unwrap();
        application.file_changed(&file, false);
        let _loading = accept_request(&listener).await;
        let mut state = file.state.subscribe();
        state.wait_for(|state| state.reload_failure_count == 1).await.unwrap();
        let extra =
            timeout_at(Instant::now() + RETRY_DELAYS[0] + 2 * DEBOUNCE_INTERVAL, listener.accept()).await;
        assert!(extra.is_err(), "no retry expected while the reload may be in flight");
        application.file_changed(&file, false);
        respond(accept_request(&listener).await, "200 OK").await;
    }

    #[tokio::test(start_paused = true)]
    async fn retry_exhaustion_counts_only_after_startup() {
        let reload = json!({"signal": "HUP", "process": format!("r{:x}", fastrand::u64(..))});
        let applications = applications();
        let start = Instant::now();
        let files = [file("a", &reload), file("b", &reload)];
        let application = applications.for_file(&files[0]).unwrap();
        application.file_changed(&files[0], true);
        application.file_changed(&files[1], false);
        let mut state = files[1].state.subscribe();
        state.wait_for(|state| state.reload_failure_count == 1).await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 60);
        assert_eq!(files[0].state.borrow().reload_failure_count, 0);
    }
}
