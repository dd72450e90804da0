//! Fetches `/metrics` with a timeout and a size limit.

use std::{io, sync::Arc, time::Duration};

use http::Method;
use sidecar_net::{
    dns::SystemDns,
    remote::{self, RemoteEndpoint, RemoteError, RequestSpec},
};
use top_view::{MetricsSource, SourceError};

use super::address::AdminAddress;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a metrics response. It is enough for sixteen listeners with a thousand backends each.
const MAX_RESPONSE_BYTES: usize = 64 * 1024 * 1024;

/// Scrapes the metrics of one sidecar.
pub(super) struct Scraper(RemoteEndpoint);

impl Scraper {
    pub(super) fn new(address: AdminAddress) -> Self {
        Self(RemoteEndpoint::new(address.0, None, Arc::new(SystemDns::default())))
    }
}

impl MetricsSource for Scraper {
    async fn scrape(&self) -> Result<String, SourceError> {
        let spec = RequestSpec::new(Method::GET, SCRAPE_TIMEOUT, MAX_RESPONSE_BYTES);
        let page = self.0.fetch(spec).await.map_err(|error| describe_error(&error))?;
        Ok(String::from_utf8(page.into())?)
    }
}

/// Describes a failed scrape. The caller adds the remedy, which is the same for all errors.
fn describe_error(error: &RemoteError) -> String {
    match error {
        RemoteError::Connect(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            "connection refused".to_owned()
        }
        RemoteError::Connect(error) => format!("cannot connect ({error})"),
        RemoteError::Status { status, .. } => format!("the server returned {status}"),
        RemoteError::Http(error) => {
            format!("the response was interrupted ({})", remote::describe_hyper_error(error))
        }
        RemoteError::TooLong(max_bytes) => format!("the response is larger than {} MiB", max_bytes >> 20),
        RemoteError::Lookup(_)
        | RemoteError::Body(_)
        | RemoteError::TimedOut(_)
        | RemoteError::Request(_) => error.to_string(),
    }
}
