//! Serves `file://` upstreams. Each directory gets a Unix socket, which the listener uses like any other
//! application. The sockets require no login, so they are in a directory that only this user can open.

use std::{
    convert::Infallible,
    env,
    fs::{self, DirBuilder},
    io,
    os::unix::{fs::DirBuilderExt, net},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use anyhow::Context;
use http::{Request, Response, StatusCode, header::LOCATION};
use hyper::{
    body::Incoming,
    server::conn::http1,
    service::{Service, service_fn},
};
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use tokio::{net::UnixListener, runtime, time::sleep};
use tower_http::services::fs::{ServeDir, ServeFileSystemResponseBody};
use url::Url;

/// Containers can write here even if their root file system is read-only.
const FALLBACK_SOCKET_PARENT: &str = "/dev/shm";
const MAX_BLOCKING_THREADS: usize = 16;
const ACCEPT_ERROR_DELAY: Duration = Duration::from_millis(100);

/// An upstream of the form `file:///DIRECTORY/#/PREFIX/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileUpstream {
    directory: PathBuf,
    /// The request path of the directory, without a trailing slash. It defaults to the directory's own path.
    prefix: String,
}

/// Serves the file upstreams until the process exits. Dropping it removes the sockets.
pub(super) struct FileServer {
    socket_directory: PathBuf,
}

impl FileUpstream {
    /// Returns `None` for other upstreams, including the placeholder `file:///dev/null`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        // Without the slashes, `file:www` would be read as `/www`.
        let url =
            Url::parse(text).ok().filter(|_| text.starts_with("file://") && text != "file:///dev/null")?;
        let prefix = url.fragment().filter(|fragment| !fragment.is_empty()).unwrap_or(url.path());
        let directory = url.to_file_path().ok().filter(|_| prefix.starts_with('/'))?;
        Some(Self { directory, prefix: prefix.trim_end_matches('/').to_owned() })
    }

    pub(super) fn route_prefix(&self) -> String {
        format!("{}/", self.prefix)
    }

    async fn serve(self, listener: UnixListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let upstream = self.clone();
                    tokio::spawn(async move {
                        let service = service_fn(|request| upstream.respond(request));
                        let connection =
                            http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                        if let Err(error) = connection.await {
                            tracing::debug!(%error, "file connection closed with an error");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept file connection");
                    sleep(ACCEPT_ERROR_DELAY).await;
                }
            }
        }
    }

    async fn respond(
        &self,
        mut request: Request<Incoming>,
    ) -> Result<Response<ServeFileSystemResponseBody>, Infallible> {
        let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut response = Response::default();
        match request.uri().path().strip_prefix(&self.prefix) {
            Some("") => {
                *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
                let location = format!("{}/{query}", self.prefix).parse().ok();
                response.headers_mut().extend(location.map(|location| (LOCATION, location)));
                return Ok(response);
            }
            // A redirect to a path with two leading slashes would leave this host.
            Some(path) if path.starts_with('/') => {
                if let Ok(uri) = format!("/{}{query}", path.trim_start_matches('/')).parse() {
                    *request.uri_mut() = uri;
                    let files = ServeDir::new(&self.directory).redirect_path_prefix(&self.prefix);
                    return TowerToHyperService::new(files).call(request).await;
                }
            }
            _ => {}
        }
        *response.status_mut() = StatusCode::NOT_FOUND;
        Ok(response)
    }
}

impl FileServer {
    /// Starts to serve the file upstreams among `upstreams`. Returns `None` if there are none.
    pub(super) fn start(upstreams: &[String]) -> anyhow::Result<Option<Self>> {
        let parse = |(index, text): (usize, &String)| Some((index, FileUpstream::parse(text)?));
        let upstreams: Vec<_> = upstreams.iter().enumerate().filter_map(parse).collect();
        if upstreams.is_empty() {
            return Ok(None);
        }
        let socket_directory = create_private_directory(&env::temp_dir())
            .or_else(|_| create_private_directory(FALLBACK_SOCKET_PARENT.as_ref()))
            .context("--upstream: serving files needs a writable directory for a socket; set TMPDIR")?;
        let server = Self { socket_directory };
        server.spawn(upstreams).context("--upstream: failed to start the file server")?;
        Ok(Some(server))
    }

    /// Returns the socket of the upstream at `index`.
    pub(super) fn socket_path(&self, index: usize) -> PathBuf {
        self.socket_directory.join(index.to_string())
    }

    fn spawn(&self, upstreams: Vec<(usize, FileUpstream)>) -> io::Result<()> {
        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(MAX_BLOCKING_THREADS)
            .build()?;
        for (index, upstream) in upstreams {
            let listener = net::UnixListener::bind(self.socket_path(index))?;
            listener.set_nonblocking(true)?;
            let _context = runtime.enter();
            runtime.spawn(upstream.serve(UnixListener::from_std(listener)?));
        }
        let serve = move || runtime.block_on(std::future::pending::<()>());
        thread::Builder::new().name("files".to_owned()).spawn(serve).map(drop)
    }
}

impl Drop for FileServer {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.socket_directory) {
            tracing::debug!(%error, "failed to remove the file server's sockets");
        }
    }
}

/// Creates a new directory that only this user can open.
fn create_private_directory(parent: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(parent)?.join(format!("sidecar-{:016x}", fastrand::u64(..)));
    DirBuilder::new().mode(0o700).create(&path)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        os::unix::fs::PermissionsExt,
    };

    use super::*;

    #[test]
    fn prefix_defaults_to_directory() {
        for (text, expected) in [
            ("file:///var/www/", Some(("/var/www", "/var/www/"))),
            ("file:///var/my%20site/#/static/", Some(("/var/my site", "/static/"))),
            ("file:///var/www#/", Some(("/var/www", "/"))),
            ("file:///var/www#static", None),
            ("file://www/site", None),
            ("file:///dev/null", None),
        ] {
            let upstream =
                FileUpstream::parse(text).map(|upstream| (upstream.route_prefix(), upstream.directory));
            assert_eq!(upstream, expected.map(|(path, prefix)| (prefix.to_owned(), path.into())), "{text}");
        }
    }

    #[test]
    fn serves_only_files_in_directory() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("site/docs")).unwrap();
        fs::write(root.path().join("site/docs/index.html"), "manual").unwrap();
        fs::write(root.path().join("secret"), "secret").unwrap();
        let upstreams =
            ["static://200".to_owned(), format!("file://{}/site/#/static/", root.path().display())];
        let server = FileServer::start(&upstreams).unwrap().unwrap();
        assert_eq!(fs::metadata(&server.socket_directory).unwrap().permissions().mode() & 0o077, 0);
        for (path, status, expected) in [
            ("/static/docs/", 200, "\r\n\r\nmanual"),
            ("/static/docs/index.html?a", 200, "content-type: text/html"),
            ("/static//docs?a", 307, "location: /static/docs/?a\r\n"),
            ("/static?a", 301, "location: /static/?a\r\n"),
            ("/static/missing", 404, ""),
            ("/staticdocs/", 404, ""),
            ("/static/../secret", 404, ""),
            ("/static/%2e%2e%2fsecret", 404, ""),
        ] {
            let mut stream = net::UnixStream::connect(server.socket_path(1)).unwrap();
            stream.set_read_timeout(Some(testkit::STEP_TIMEOUT)).unwrap();
            let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).unwrap();
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {response}");
            assert!(response.contains(expected), "{path}: {response}");
        }
    }
}
