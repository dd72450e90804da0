//! Exchanges the pod's service account token for temporary credentials through STS
//! (`AssumeRoleWithWebIdentity`).

use std::{
    env,
    time::{Duration, SystemTime},
};

use aws_credential_types::{Credentials, provider::error::CredentialsError};
use aws_sdk_sts::{
    Client,
    config::{BehaviorVersion, Config, Region, retry::RetryConfig, timeout::TimeoutConfig},
    error::{ProvideErrorMetadata, SdkError},
};
use crds::config::{AwsCredentials, AwsCredentialsSettings};
use sidecar_base::{backoff::Backoff, problem::Problem, watched_file};
use tokio::time::{Instant, sleep};

use super::{
    Principal,
    clock::ClockSkewTracker,
    http::{self, TrustRoots},
    keys::{self, ConsistentFileReader},
    sts_endpoint,
};

/// The SDK requires a region, but it has no effect when the endpoint is explicit.
const PLACEHOLDER_REGION: &str = "us-east-1";
/// Timeout for the first STS request. It is short, so that a retry can succeed before the application's SDK
/// gives up.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of STS requests per token exchange. The backoff between them adds up to 3 to 6 seconds.
const MAX_ATTEMPTS: u32 = 6;
/// No STS request is retried after this time, so that the last one ends before the whole credentials fetch
/// times out.
const RETRY_WINDOW: Duration = Duration::from_secs(12);
/// Error codes with a 4xx status that the AWS SDKs retry. STS also reports `InvalidIdentityToken` if it
/// could not fetch the issuer's keys.
const TRANSIENT_ERROR_CODES: [&str; 6] = [
    "IDPCommunicationError",
    "InvalidIdentityToken",
    "RequestLimitExceeded",
    "RequestTimeout",
    "Throttling",
    "ThrottlingException",
];
/// Maximum length of a role session name, which appears in the cloud's audit logs.
const MAX_SESSION_NAME_LEN: usize = 64;
const MAX_CA_BUNDLE_BYTES: u64 = 1 << 20;

/// Provides credentials by exchanging a web identity token with STS.
#[derive(derive_more::Debug)]
#[debug("WebIdentityProvider({:?})", self.display_endpoint())]
pub(super) struct WebIdentityProvider {
    settings: AwsCredentials,
    /// The STS URL. Its query string may contain secrets.
    endpoint: String,
    file_reader: ConsistentFileReader,
    clock_skew: ClockSkewTracker,
    session_name: String,
}

/// Why one attempt to exchange the token failed.
struct TokenExchangeError {
    message: String,
    is_transient: bool,
}

impl TokenExchangeError {
    fn permanent(message: impl ToString) -> Self {
        Self { message: message.to_string(), is_transient: false }
    }
}

impl WebIdentityProvider {
    pub(super) fn new(settings: &AwsCredentials) -> Result<Self, Problem> {
        read_ca_bundle(settings)?;
        Ok(Self::with_endpoint(settings.clone(), sts_endpoint::resolve_sts_url(&settings.settings), None))
    }

    /// Creates a provider for the variables of IRSA. The SDK's own rejects MinIO's answers, which lack an ARN.
    pub(super) fn for_role(role: String, token_file: String, endpoint: String) -> Self {
        let settings = AwsCredentials {
            settings: AwsCredentialsSettings { role_arn: Some(role), ..AwsCredentialsSettings::default() },
            token_file,
            authorization_file: String::new(),
            authorization_mode: None,
            ca_file: None,
        };
        let chosen_name = env::var("AWS_ROLE_SESSION_NAME").ok().filter(|name| !name.is_empty());
        Self::with_endpoint(settings, endpoint, chosen_name)
    }

    fn with_endpoint(settings: AwsCredentials, endpoint: String, chosen_name: Option<String>) -> Self {
        Self {
            settings,
            endpoint,
            file_reader: ConsistentFileReader::default(),
            clock_skew: ClockSkewTracker::default(),
            session_name: chosen_name
                .unwrap_or_else(|| session_name(&env::var("POD_NAME").unwrap_or_default())),
        }
    }

    /// Builds an STS client that trusts `ca_bundle`, or the system roots if there is none.
    fn sts_client(&self, ca_bundle: Option<Vec<u8>>, timeout: Duration) -> Client {
        let config = Config::builder()
            .behavior_version(BehaviorVersion::latest())
            .endpoint_url(&self.endpoint)
            .region(Region::from_static(PLACEHOLDER_REGION))
            .http_client(
                self.clock_skew.wrap_client(http::proxy_aware_client(TrustRoots::BundleOrSystem(ca_bundle))),
            )
            .retry_config(RetryConfig::disabled())
            .timeout_config(TimeoutConfig::builder().operation_timeout(timeout).build())
            .build();
        Client::from_conf(config)
    }

    /// Returns the endpoint without its query, for messages.
    fn display_endpoint(&self) -> &str {
        self.endpoint.split('?').next().unwrap_or_default()
    }

    pub(super) async fn credentials(&self) -> Result<Credentials, CredentialsError> {
        self.exchange_token().await.map_err(CredentialsError::provider_error)
    }

    /// Exchanges the token, and retries after transient errors.
    async fn exchange_token(&self) -> Result<Credentials, String> {
        let retry_until = Instant::now() + RETRY_WINDOW;
        let mut backoff = Backoff::default();
        let mut result = self.try_exchange_token(FIRST_REQUEST_TIMEOUT).await;
        for _ in 1..MAX_ATTEMPTS {
            match &result {
                Err(error) if error.is_transient && Instant::now() < retry_until => {
                    tracing::debug!(error = error.message, "STS request failed; retrying");
                }
                _ => break,
            }
            sleep(backoff.next_delay()).await;
            result = self.try_exchange_token(REQUEST_TIMEOUT).await;
        }
        result.map_err(|error| error.message)
    }

    async fn try_exchange_token(&self, timeout: Duration) -> Result<Credentials, TokenExchangeError> {
        let sts = self.display_endpoint();
        let files = self.settings.clone();
        let settings = &self.settings.settings;
        let paths = [Some(files.token_file.clone()), files.ca_file.clone()].into_iter().flatten().collect();
        let read =
            move || Ok::<_, Problem>((keys::read_key_string(&files.token_file)?, read_ca_bundle(&files)?));
        let read = self.file_reader.read(paths, read).await.map_err(TokenExchangeError::permanent)?;
        let (token, ca_bundle) = read.map_err(TokenExchangeError::permanent)?;
        let seconds = i32::try_from(settings.duration.as_std().as_secs()).unwrap_or(i32::MAX);
        let request = self.sts_client(ca_bundle, timeout).assume_role_with_web_identity();
        let request = request.web_identity_token(token).role_session_name(&self.session_name);
        let request = request.set_role_arn(settings.role_arn.clone()).duration_seconds(seconds);
        let response = request.set_policy(settings.session_policy.clone()).send().await;
        let response = response.map_err(|error| TokenExchangeError {
            message: format!("{sts}: {}", describe_sts_error(&error)),
            is_transient: is_transient(&error),
        })?;
        let credentials = response.credentials;
        let credentials = credentials
            .ok_or_else(|| TokenExchangeError::permanent(format!("{sts} returned no credentials")))?;
        let expiry = SystemTime::try_from(credentials.expiration);
        let expiry = expiry.map_err(|error| TokenExchangeError::permanent(format!("{sts}: {error}")))?;
        let key = credentials.access_key_id;
        let secret = credentials.secret_access_key;
        let mut credentials =
            Credentials::new(key, secret, Some(credentials.session_token), Some(expiry), "sidecar");
        let role = settings.role_arn.as_deref().unwrap_or_default();
        let session_policy = settings.session_policy.as_deref().unwrap_or_default();
        credentials.set_property(Principal::for_role(&self.endpoint, role, session_policy));
        Ok(self.clock_skew.adjust_expiry(credentials))
    }
}

fn read_ca_bundle(settings: &AwsCredentials) -> Result<Option<Vec<u8>>, Problem> {
    let read = settings.ca_file.as_deref().map(|path| watched_file::read(path, MAX_CA_BUNDLE_BYTES));
    read.transpose().map_err(|problem| problem.with_path_prefix("caFile"))
}

/// Returns `false` if STS rejected the request and would reject it again.
fn is_transient<E: ProvideErrorMetadata>(error: &SdkError<E>) -> bool {
    let status = error.raw_response().map(|response| response.status().as_u16());
    let code = error.as_service_error().and_then(ProvideErrorMetadata::code);
    let is_rejected =
        status.is_some_and(|status| (300..500).contains(&status) && !matches!(status, 408 | 429));
    !is_rejected || code.is_some_and(|code| TRANSIENT_ERROR_CODES.contains(&code))
}

/// Describes a failed request, preferring the error that STS reported.
fn describe_sts_error<E>(error: &SdkError<E>) -> String
where
    E: ProvideErrorMetadata + std::error::Error + 'static,
{
    let response = error.raw_response();
    let reported = error
        .as_service_error()
        .and_then(|service_error| Some((service_error.code()?, service_error.message()?)));
    match (reported, response) {
        (Some((code, message)), _) => format!("{message} ({code})"),
        (None, Some(response)) => {
            let status = response.status().as_u16();
            format!("received status {status} without an STS error; check the URL")
        }
        (None, None) => crds::format_error_chain(error),
    }
}

/// Derives a role session name from the pod name by dropping disallowed characters.
fn session_name(pod: &str) -> String {
    let name: String =
        pod.chars().filter(|letter| letter.is_ascii_alphanumeric() || "-.".contains(*letter)).collect();
    let name = if name.len() < 2 { "sidecar".to_owned() } else { name };
    // If the name is too long, keep its end, because pod names differ only in their suffix.
    name[name.len().saturating_sub(MAX_SESSION_NAME_LEN)..].to_owned()
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
    };

    use serde_json::json;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[tokio::test]
    async fn error_omits_endpoint_query() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.read_u8().await.unwrap();
            socket.write_all(b"HTTP/1.1 404 No\r\nContent-Length: 0\r\n\r\n").await.unwrap();
            let _ = socket.read_to_end(&mut Vec::new()).await;
        });
        let token = tempfile::NamedTempFile::new().unwrap();
        fs::write(token.path(), "token").unwrap();
        let settings = json!({
            "sts": format!("{url}?key=hush"), "tokenFile": token.path(), "authorizationFile": "unused",
        });
        let identity = WebIdentityProvider::new(&serde_json::from_value(settings).unwrap()).unwrap();
        let error = identity.exchange_token().await.unwrap_err();
        assert!(error.starts_with(&format!("{url}: ")) && !error.contains("hush"), "{error}");
    }

    /// How the mock STS handles one request.
    #[derive(Debug, Clone, Copy)]
    enum Reply {
        Error(u16, &'static str),
        Close,
        Hang,
    }

    /// Exchanges a token with an STS that sends `replies` and then credentials. Also returns the number of
    /// requests.
    async fn exchange_after(replies: Vec<Reply>) -> (Result<Credentials, String>, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let token = tempfile::NamedTempFile::new().unwrap();
        fs::write(token.path(), "token").unwrap();
        let settings = json!({
            "sts": format!("http://{}", listener.local_addr().unwrap()), "tokenFile": token.path(),
            "authorizationFile": "unused",
        });
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(reply(socket, replies.get(counter.fetch_add(1, Relaxed)).copied()));
            }
        });
        let identity = WebIdentityProvider::new(&serde_json::from_value(settings).unwrap()).unwrap();
        (identity.exchange_token().await, requests.load(Relaxed))
    }

    async fn reply(mut socket: TcpStream, reply: Option<Reply>) -> std::io::Result<()> {
        socket.read_u8().await?;
        let (status, body) = match reply {
            Some(Reply::Close) => return Ok(()),
            Some(Reply::Hang) => return socket.read_to_end(&mut Vec::new()).await.map(drop),
            Some(Reply::Error(status, code)) => (
                status,
                format!(
                    "<ErrorResponse><Error><Code>{code}</Code><Message>no</Message></Error></ErrorResponse>"
                ),
            ),
            None => (200, credentials_response(jiff::Timestamp::now() + Duration::from_secs(3600))),
        };
        let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        socket.write_all(response.as_bytes()).await?;
        socket.read_to_end(&mut Vec::new()).await.map(drop)
    }

    fn credentials_response(expiry: jiff::Timestamp) -> String {
        format!(
            "<AssumeRoleWithWebIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><AssumeRoleWithWebIdentityResult>\
             <Credentials><AccessKeyId>key</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>token</SessionToken>\
             <Expiration>{expiry}</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
        )
    }

    #[tokio::test]
    async fn retry_after_transient_errors() {
        let cases = [
            vec![Reply::Error(400, "IDPCommunicationError")],
            vec![Reply::Error(400, "InvalidIdentityToken")],
            vec![Reply::Error(400, "Throttling")],
            vec![Reply::Error(429, "")],
            vec![Reply::Error(200, "")],
            vec![Reply::Hang],
            vec![Reply::Close, Reply::Error(500, "InternalFailure"), Reply::Error(503, "")],
        ];
        let check = async |replies: Vec<Reply>| {
            let (result, _) = exchange_after(replies.clone()).await;
            assert!(result.is_ok(), "{replies:?}: {result:?}");
        };
        futures::future::join_all(cases.map(check)).await;
    }

    #[tokio::test]
    async fn no_retry_after_access_denied() {
        let (result, requests) = exchange_after(vec![Reply::Error(403, "AccessDenied"); 9]).await;
        assert!(result.unwrap_err().ends_with("(AccessDenied)"));
        assert_eq!(requests, 1);
    }

    #[tokio::test]
    async fn reports_error_after_last_retry() {
        let (result, requests) = exchange_after(vec![Reply::Error(400, "Throttling"); 9]).await;
        assert!(result.unwrap_err().ends_with("(Throttling)"));
        assert!(requests <= MAX_ATTEMPTS as usize, "{requests}");
    }

    /// Serves one STS response from a clock that is `skew` behind the local one.
    async fn serve_with_slow_clock(listener: TcpListener, skew: Duration) {
        let now = SystemTime::now() - skew;
        let expiry = jiff::Timestamp::try_from(now + Duration::from_secs(3600)).unwrap();
        let body = credentials_response(expiry);
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        let mut part = [0; 4096];
        while !request.ends_with(b"DurationSeconds=3600") {
            let count = stream.read(&mut part).await.unwrap();
            assert!(count > 0, "{}", String::from_utf8_lossy(&request));
            request.extend_from_slice(&part[..count]);
        }
        assert!(
            String::from_utf8_lossy(&request).contains("&Policy=narrower&"),
            "the session policy should be sent"
        );
        let date = httpdate::fmt_http_date(now);
        let head = format!(
            "HTTP/1.1 200 OK\r\nDate: {date}\r\nContent-Type: text/xml\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all((head + &body).as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn tolerates_clock_skew_beyond_lifetime() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "jwt\n").unwrap();
        let settings = json!({
            "roleArn": "arn:aws:iam::123456789012:role/a", "sessionPolicy": "narrower", "tokenFile": file.path(),
            "authorizationFile": "/nowhere",
            "sts": format!("http://{}", listener.local_addr().unwrap()),
        });
        let identity = WebIdentityProvider::new(&serde_json::from_value(settings).unwrap()).unwrap();
        let service = serve_with_slow_clock(listener, Duration::from_secs(2 * 3600));
        let (credentials, ()) = tokio::join!(identity.exchange_token(), service);
        let remaining = credentials.unwrap().expiry().unwrap().duration_since(SystemTime::now()).unwrap();
        assert!(
            remaining > Duration::from_secs(3500) && remaining <= Duration::from_secs(3601),
            "{remaining:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn rereads_ca_file_on_each_exchange() {
        let token = tempfile::NamedTempFile::new().unwrap();
        let ca_file = tempfile::NamedTempFile::new();
        let ca_file = ca_file.unwrap();
        fs::write(token.path(), "token").unwrap();
        let settings = json!({
            "tokenFile": token.path(), "caFile": ca_file.path(), "authorizationFile": "unused", "sts": "https://127.0.0.1:1",
        });
        let identity = WebIdentityProvider::new(&serde_json::from_value(settings).unwrap()).unwrap();
        fs::write(ca_file.path(), vec![b'a'; MAX_CA_BUNDLE_BYTES as usize + 1]).unwrap();
        let error = identity.exchange_token().await.unwrap_err();
        assert!(error.contains("caFile") && error.contains("more than"), "{error}");
    }

    #[test]
    fn session_name_derives_from_pod_name() {
        assert_eq!(session_name("orders-7d4b9c-x2x9z"), "orders-7d4b9c-x2x9z");
        assert_eq!(session_name(""), "sidecar");
        let long = format!("{}-x2x9z", "a".repeat(100));
        assert_eq!((session_name(&long).len(), session_name(&long).ends_with("a-x2x9z")), (64, true));
    }
}
