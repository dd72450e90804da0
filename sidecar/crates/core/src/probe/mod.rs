//! Runs a single health check against one backend: connects, sends the protocol's request if it has one, and
//! validates the response. Probes hold no state and do no scheduling.
//!
//! With TLS, a connection counts only once the handshake completes, so every TCP-based check verifies the
//! server. Each protocol has its own module.

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod grpc;
mod http;
mod mysql;
mod password;
mod postgres;
mod redis;
mod session;
mod udp;

use std::{io, time::Duration};

use ::http::StatusCode;
use crds::config::{
    BackendProtocol, GrpcCheck, HealthCheck, HttpCheck, MysqlCheck, PostgresCheck, PostgresRole, RedisCheck,
    RedisRole, ServerCheck,
};
use sidecar_base::problem::Problem;
use sidecar_net as net;
use sidecar_net::{ConnectTarget, Socket, remote::describe_hyper_error};
use tokio::time::timeout;

pub use self::grpc::{GrpcProbe, GrpcProbeError};
pub use self::http::{HttpProbe, USER_AGENT};
pub use self::mysql::MysqlProbeError;
pub use self::password::Password;
pub use self::postgres::PostgresProbeError;
pub use self::redis::RedisProbeError;
pub use self::udp::UdpProbe;

/// Maximum number of redirects that an HTTP check follows. Go's HTTP client has the same limit.
const MAX_REDIRECTS: u32 = 10;

/// The type of a health check, with its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Probe {
    /// Only connects, including the TLS handshake if the backend uses TLS.
    Tcp,
    Http(HttpProbe),
    Grpc(GrpcProbe),
    Postgres(PostgresCheck),
    Mysql(MysqlCheck),
    Redis(RedisCheck),
    Udp(UdpProbe),
}

/// The replication role that a server is required to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicationRole {
    Postgres(PostgresRole),
    Redis(RedisRole),
}

/// Why a health check failed. Users see these messages in 503 responses and logs, so they never contain a
/// password.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("connection refused")]
    Refused,
    /// The health-check port refused the connection, but the traffic port did not.
    #[error("connection refused on the health check port")]
    CheckPortRefused,
    /// The mesh's access rules do not admit this pod.
    #[error("{0}")]
    Denied(io::Error),
    /// The mesh's access rules admit this pod to the traffic port, but not to the health-check port.
    #[error("denied on the health check port: {0}")]
    CheckPortDenied(io::Error),
    #[error("socket does not exist")]
    SocketNotFound,
    #[error("no reply within {} ms", .0.as_millis())]
    TimedOut(Duration),
    #[error("cannot connect: {0}")]
    Connect(#[source] io::Error),
    #[error("connection lost: {0}")]
    ConnectionLost(#[source] io::Error),
    #[error("connection closed without a response")]
    NoResponse,
    #[error("response too large; check that health.port is correct")]
    ResponseTooLarge,
    #[error("GET {path} returned {status}, not {expected}")]
    UnexpectedStatus { path: String, status: StatusCode, expected: String },
    #[error("GET {path} failed: {}", describe_hyper_error(.source))]
    Http { path: String, source: hyper::Error },
    #[error("invalid request path {0:?}")]
    InvalidPath(String),
    #[error("server is {actual}, but the listener requires {expected}")]
    WrongRole { actual: &'static str, expected: &'static str },
    #[error("reply starts with \"{reply}\", expected \"{expected}\"")]
    UnexpectedDatagram { reply: String, expected: String },
    #[error("failed to read the health check password: {0}")]
    Password(#[from] Problem),
    #[error(transparent)]
    Grpc(#[from] GrpcProbeError),
    #[error(transparent)]
    Postgres(#[from] PostgresProbeError),
    #[error(transparent)]
    Mysql(#[from] MysqlProbeError),
    #[error(transparent)]
    Redis(#[from] RedisProbeError),
    #[error("GET {0} failed: too many redirects")]
    TooManyRedirects(String),
}

type Result<T, E = ProbeError> = std::result::Result<T, E>;

impl ProbeError {
    fn wrong_role(actual: &'static str, expected: &'static str) -> Self {
        Self::WrongRole { actual, expected }
    }

    /// Returns `true` if the connection may have been reset while the check waited for a reply.
    pub(crate) fn may_be_reset(&self) -> bool {
        matches!(
            self,
            Self::ConnectionLost(_)
                | Self::NoResponse
                | Self::Http { .. }
                | Self::Grpc(GrpcProbeError::Http(_))
        )
    }

    /// Returns `true` if the server reported that it is at its connection limit. It may still be serving its
    /// existing connections.
    pub(crate) fn is_server_full(&self) -> bool {
        matches!(
            self,
            Self::Postgres(PostgresProbeError::TooManyConnections { .. })
                | Self::Mysql(MysqlProbeError::TooManyConnections)
                | Self::Redis(RedisProbeError::TooManyConnections)
        )
    }
}

impl Probe {
    /// Returns the configured probe for a TCP or UDP listener, which defaults to a TCP connect.
    pub(crate) fn for_l4(check: &ServerCheck) -> Self {
        let http = check.http.as_ref().map(|http| Self::Http(http.into()));
        let postgres = || check.postgres.clone().map(Self::Postgres);
        let mysql = || check.mysql.clone().map(Self::Mysql);
        let redis = || check.redis.clone().map(Self::Redis);
        let udp = || check.udp.as_ref().and_then(UdpProbe::from_check).map(Self::Udp);
        http.or_else(postgres).or_else(mysql).or_else(redis).or_else(udp).unwrap_or(Self::Tcp)
    }

    /// Returns the role that a server must have to pass, or `None` if any role is accepted.
    pub(crate) fn required_role(&self) -> Option<ReplicationRole> {
        match self {
            Self::Postgres(postgres) => postgres.role.map(ReplicationRole::Postgres),
            Self::Redis(redis) => redis.role.map(ReplicationRole::Redis),
            Self::Tcp | Self::Http(_) | Self::Grpc(_) | Self::Mysql(_) | Self::Udp(_) => None,
        }
    }

    /// Runs the check within `time_limit`, sending `preface` at the start of each connection. Returns the
    /// response status for HTTP and gRPC checks.
    pub async fn check(
        &self,
        target: ConnectTarget<'_>,
        protocol: Option<BackendProtocol>,
        preface: &[u8],
        time_limit: Duration,
    ) -> Result<Option<StatusCode>> {
        let run = async {
            if let Self::Udp(udp) = self {
                return udp.run(target.address, time_limit).await.map(|()| None);
            }
            let connect_error = |error: io::Error| match error.kind() {
                io::ErrorKind::ConnectionRefused => ProbeError::Refused,
                io::ErrorKind::NotFound => ProbeError::SocketNotFound,
                io::ErrorKind::TimedOut => ProbeError::TimedOut(time_limit),
                _ if net::mesh::is_denial(&error) => ProbeError::Denied(error),
                _ => ProbeError::Connect(error),
            };
            if *self == Self::Tcp && target.tls.is_none() && preface.is_empty() {
                return net::probe_half_open(target, time_limit).await.map(|()| None).map_err(connect_error);
            }
            // gRPC requires HTTP/2, regardless of the site's protocol.
            let protocol =
                if matches!(self, Self::Grpc(_)) { Some(BackendProtocol::Http2) } else { protocol };
            let connect = || async {
                net::connect(target, net::alpn_protocols(protocol), preface, time_limit)
                    .await
                    .map_err(connect_error)
            };
            if let Self::Http(http_probe) = self {
                let connect = || async {
                    let stream = connect().await?;
                    let negotiated = net::negotiated_protocol(&stream, protocol.unwrap_or_default())
                        .map_err(ProbeError::Connect)?;
                    Ok((stream, negotiated))
                };
                return http_probe.run(connect, target).await.map(Some);
            }
            let stream = connect().await?;
            match self {
                Self::Tcp | Self::Udp(_) | Self::Http(_) => Ok(None),
                Self::Grpc(grpc) => {
                    net::negotiated_protocol(&stream, BackendProtocol::Http2).map_err(ProbeError::Connect)?;
                    grpc.run(stream, &http::default_host(target.address)).await.map(Some)
                }
                Self::Postgres(postgres) => {
                    let password = read_password(postgres.password.path.as_deref())?;
                    let is_secure = stream.is_tls() || matches!(stream.socket(), Socket::Unix(_));
                    let mut session = postgres::PostgresSession::new(postgres, password.as_ref(), is_secure);
                    session::run(stream, &mut session).await.map(|()| None)
                }
                Self::Mysql(mysql) => {
                    session::run(stream, &mut mysql::MysqlSession::new(mysql)).await.map(|()| None)
                }
                Self::Redis(redis) => {
                    let password = read_password(redis.password.path.as_deref())?;
                    session::run(stream, &mut redis::RedisSession::new(redis, password.as_ref()))
                        .await
                        .map(|()| None)
                }
            }
        };
        timeout(time_limit, run).await.map_err(|_| ProbeError::TimedOut(time_limit))?
    }

    /// Returns the probe for a site of an HTTP listener. The last site may have its own path.
    pub fn for_site(check: &HealthCheck, is_last_site: bool) -> Self {
        if let Some(GrpcCheck { service }) = &check.grpc {
            let service = service.clone().unwrap_or_default();
            let host = check.host.clone();
            return Self::Grpc(GrpcProbe { service, host });
        }
        let path = check.last_site_path.as_ref().filter(|_| is_last_site).or(check.path.as_ref());
        let http_probe = |path: &String| HttpProbe {
            path: path.clone(),
            host: check.host.clone(),
            host_defaults_to_dns_name: check.host_by_name,
            max_redirects: if check.follow_redirects { MAX_REDIRECTS } else { 0 },
            expected_statuses: check.expected_statuses.clone(),
        };
        path.map_or(Self::Tcp, |path| Self::Http(http_probe(path)))
    }
}

/// Reads the password file, if one is configured. The file is small and in memory, so a blocking read is
/// fine.
fn read_password(file: Option<&str>) -> Result<Option<Password>, Problem> {
    file.map(Password::from_file).transpose()
}

impl From<&HttpCheck> for HttpProbe {
    fn from(check: &HttpCheck) -> Self {
        Self {
            path: check.path.clone(),
            host: check.host.clone(),
            host_defaults_to_dns_name: false,
            max_redirects: 0,
            expected_statuses: check.expected_statuses.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crds::units::Address;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpSocket},
    };

    use super::*;

    const CHECK_TIMEOUT: Duration = Duration::from_millis(500);

    /// Starts a server that sends `reply` on every connection, or stays silent if it is `None`.
    async fn start_server(reply: Option<&'static str>) -> Address {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let mut open_streams = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                if let Some(reply) = reply {
                    // Reply after the first byte of the request. A connect-only check sends none.
                    stream.read_u8().await.ok();
                    stream.write_all(reply.as_bytes()).await.ok();
                }
                open_streams.push(stream);
            }
        });
        address.into()
    }

    fn http_probe(statuses: &[&str]) -> Probe {
        let expected = statuses.iter().map(|range| range.parse().unwrap()).collect();
        Probe::Http(HttpProbe {
            path: "/ready".into(),
            host: None,
            host_defaults_to_dns_name: false,
            max_redirects: 0,
            expected_statuses: expected,
        })
    }

    fn ready_probe() -> Probe {
        http_probe(&["200"])
    }

    #[tokio::test]
    async fn health_check_accepts_only_expected_statuses() {
        let ok = start_server(Some("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")).await;
        ready_probe()
            .check(ConnectTarget::new(&ok, None), Some(BackendProtocol::Http1), &[], CHECK_TIMEOUT)
            .await
            .unwrap();
        let empty = start_server(Some("HTTP/1.1 204 No Content\r\n\r\n")).await;
        let target = ConnectTarget::new(&empty, None);
        let status = http_probe(&["200-299"])
            .check(target, Some(BackendProtocol::Http1), &[], CHECK_TIMEOUT)
            .await
            .unwrap();
        assert_eq!(status, Some(StatusCode::NO_CONTENT));
        for (expected, message) in [
            (&["200"][..], "GET /ready returned 204 No Content, not 200"),
            (&["200-203", "401"], "GET /ready returned 204 No Content, not 200-203 or 401"),
        ] {
            let error = http_probe(expected)
                .check(ConnectTarget::new(&empty, None), Some(BackendProtocol::Http1), &[], CHECK_TIMEOUT)
                .await
                .unwrap_err();
            assert_eq!(error.to_string(), message);
        }
    }

    #[tokio::test]
    async fn health_check_sends_configured_host() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().into();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = vec![0; 512];
            let count = stream.read(&mut head).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            String::from_utf8_lossy(&head[..count]).into_owned()
        };
        let http_probe = HttpProbe {
            path: "/".into(),
            host: Some("s3.example.com".into()),
            host_defaults_to_dns_name: true,
            max_redirects: 0,
            expected_statuses: vec!["200".parse().unwrap()],
        };
        let probe = Probe::Http(http_probe);
        let (head, result) = tokio::join!(
            serve,
            probe.check(ConnectTarget::new(&address, None), Some(BackendProtocol::Http1), &[], CHECK_TIMEOUT)
        );
        result.unwrap();
        assert!(head.contains("host: s3.example.com\r\n"), "{head}");
    }

    #[tokio::test]
    async fn silent_server_fails_with_timeout() {
        let silent = start_server(None).await;
        assert!(matches!(
            ready_probe()
                .check(ConnectTarget::new(&silent, None), Some(BackendProtocol::Http1), &[], CHECK_TIMEOUT)
                .await,
            Err(ProbeError::TimedOut(_))
        ));
        Probe::Tcp
            .check(ConnectTarget::new(&silent, None), Some(BackendProtocol::Http1), &[], CHECK_TIMEOUT)
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn non_http_response_fails() {
        let garbage = start_server(Some("SSH-2.0-OpenSSH_9.9\r\n")).await;
        assert!(matches!(
            ready_probe()
                .check(ConnectTarget::new(&garbage, None), Some(BackendProtocol::Http1), &[], CHECK_TIMEOUT)
                .await,
            Err(ProbeError::Http { .. })
        ));
    }

    #[tokio::test]
    async fn closed_port_reports_refused() {
        // Bound but not listening, so connections are refused.
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = closed.local_addr().unwrap().into();
        for probe in [Probe::Tcp, ready_probe()] {
            assert!(matches!(
                probe
                    .check(
                        ConnectTarget::new(&address, None),
                        Some(BackendProtocol::Http1),
                        &[],
                        CHECK_TIMEOUT
                    )
                    .await,
                Err(ProbeError::Refused)
            ));
        }
    }

    #[test]
    fn selects_configured_probe_type() {
        let probe = |text: &str| Probe::for_l4(&serde_yaml::from_str(text).unwrap());
        assert_eq!(probe("{}"), Probe::Tcp);
        assert!(matches!(probe("{http: {path: /}}"), Probe::Http(http_probe) if http_probe.path == "/"));
        assert!(matches!(probe("{postgres: {user: a}}"), Probe::Postgres(check) if check.user == "a"));
        assert!(matches!(probe("{mysql: {user: a}}"), Probe::Mysql(check) if check.user == "a"));
        assert!(matches!(probe("{redis: {user: a}}"), Probe::Redis(check) if check.user.is_some()));
        let udp = UdpProbe { payload: b"a".to_vec(), expected_prefix: vec![0] };
        assert_eq!(probe("{udp: {send: a, expectHex: '00'}}"), Probe::Udp(udp));
    }

    #[test]
    fn last_site_uses_its_own_path() {
        let check = HealthCheck {
            path: Some("/write".into()),
            last_site_path: Some("/read".into()),
            ..HealthCheck::default()
        };
        for (is_last, expected) in [(false, "/write"), (true, "/read")] {
            let Probe::Http(http_probe) = Probe::for_site(&check, is_last) else {
                panic!("expected an HTTP probe")
            };
            assert_eq!(http_probe.path, expected);
        }
    }
}
