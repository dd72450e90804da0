//! Connects to the cluster that kubectl would use with the same flags and environment.

mod arguments;
mod error;
mod kubeconfig;
mod proxy;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crds::units::redact_url;
use kube::{
    Client, Config,
    client::{AuthError, ClientBuilder},
    config::{AuthInfo, Kubeconfig},
};
use tower::{
    BoxError, ServiceBuilder,
    timeout::{TimeoutLayer, error::Elapsed},
};

use self::proxy::ProxyEnvironment;
pub use self::{arguments::ConnectionArgs, error::ConnectionError};

/// A client with the caller's credentials, and the selected namespace.
pub(crate) struct Connection {
    pub(crate) client: Client,
    pub(crate) namespace: String,
}

/// A request that got no response.
#[derive(Debug, thiserror::Error)]
#[error("no response from {destination}")]
struct TransportError {
    destination: String,
    source: BoxError,
}

/// Creates a client. Sends no request.
pub(crate) fn connect(args: &ConnectionArgs) -> Result<Connection, ConnectionError> {
    let config = kubeconfig::resolve(&load_kubeconfig(args)?, args, &ProxyEnvironment::from_env())?;
    let namespace = args.namespace().unwrap_or(&config.default_namespace).to_owned();
    let client = build_client(config, args.request_timeout())?;
    Ok(Connection { client, namespace })
}

pub(crate) fn load_kubeconfig(args: &ConnectionArgs) -> Result<Kubeconfig, ConnectionError> {
    kubeconfig::load(args.kubeconfig())
}

/// Builds a client whose errors name the API server and the proxy.
fn build_client(mut config: Config, timeout: Option<Duration>) -> Result<Client, ConnectionError> {
    let command = credential_command(&config.auth_info).unwrap_or_default();
    // The layer below limits the wait for the response head, including retries. This limits a stalled body,
    // and is longer so that the layer's error comes first.
    config.read_timeout = timeout.map(|timeout| timeout * 2);
    config.reset_reader_on_write = true;
    let display = |url: &hyper::Uri| redact_url(url.to_string().trim_end_matches('/'));
    let mut destination = format!("the API server at {}", display(&config.cluster_url));
    destination.extend(config.proxy_url.iter().map(|proxy| format!(" through proxy {}", display(proxy))));
    let builder = ClientBuilder::try_from(config).map_err(|error| {
        let redacted = match &error {
            kube::Error::Auth(error) => ConnectionError::from_plugin(&command, error),
            _ => None,
        };
        redacted.unwrap_or_else(|| ConnectionError::Client(Box::new(error)))
    })?;
    let describe = move |error: BoxError| -> BoxError {
        // A request runs the credential plugin again if the token is about to expire.
        let auth_error = error.downcast_ref::<AuthError>();
        if let Some(redacted) = auth_error.and_then(|error| ConnectionError::from_plugin(&command, error)) {
            return Box::new(redacted);
        }
        let source = if error.is::<Elapsed>() { "timed out (see --request-timeout)".into() } else { error };
        Box::new(TransportError { destination: destination.clone(), source })
    };
    let layers = ServiceBuilder::new().map_err(describe).option_layer(timeout.map(TimeoutLayer::new));
    Ok(builder.with_layer(&layers).build())
}

/// Returns the program that provides the user's credentials, without its arguments.
fn credential_command(user: &AuthInfo) -> Option<String> {
    let provider_command = user.auth_provider.as_ref().and_then(|provider| provider.config.get("cmd-path"));
    provider_command.or_else(|| user.exec.as_ref()?.command.as_ref()).cloned()
}
