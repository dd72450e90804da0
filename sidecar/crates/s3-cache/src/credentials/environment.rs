//! Credentials from the default AWS provider chain.

use std::{sync::Arc, time::SystemTime};

use aws_config::{default_provider::credentials::DefaultCredentialsChain, provider_config::ProviderConfig};
use aws_credential_types::{
    Credentials,
    provider::{ProvideCredentials, error::CredentialsError},
};
use aws_sdk_s3::config::{Region, SharedHttpClient};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::clock::ClockSkewTracker;

/// Provides credentials from the AWS environment: environment variables, web identity or the instance
/// profile.
#[derive(Debug)]
pub(crate) struct EnvironmentCredentials {
    source: Arc<CredentialsSource>,
    /// The fetch in progress. It keeps running even if the request that started it times out.
    in_flight_fetch: Mutex<Option<SharedFetch>>,
}

type SharedFetch = Shared<BoxFuture<'static, Result<Credentials, Arc<CredentialsError>>>>;

#[derive(Debug)]
struct CredentialsSource {
    region: Region,
    http: SharedHttpClient,
    clock_skew: ClockSkewTracker,
    chain: OnceCell<DefaultCredentialsChain>,
}

impl CredentialsSource {
    async fn fetch(self: Arc<Self>) -> Result<Credentials, Arc<CredentialsError>> {
        let build_chain = || {
            let config = ProviderConfig::default().with_http_client(self.http.clone());
            DefaultCredentialsChain::builder().configure(config).region(self.region.clone()).build()
        };
        let credentials = self.chain.get_or_init(build_chain).await.provide_credentials().await;
        credentials.map(|credentials| self.clock_skew.adjust_expiry(credentials)).map_err(Arc::new)
    }
}

impl EnvironmentCredentials {
    pub(crate) fn new(region: Region, http: SharedHttpClient) -> Self {
        let clock = ClockSkewTracker::default();
        let source = CredentialsSource {
            region,
            http: clock.wrap_client(http),
            clock_skew: clock,
            chain: OnceCell::new(),
        };
        Self { source: Arc::new(source), in_flight_fetch: Mutex::default() }
    }

    pub(super) async fn credentials(&self) -> Result<Credentials, CredentialsError> {
        let fetch = self.in_flight_fetch.lock().get_or_insert_with(|| self.start_fetch()).clone();
        let mut fetched = fetch.await;
        if fetched.as_ref().is_ok_and(has_expired) {
            // The credentials have expired, so they came from an old fetch whose caller had stopped waiting.
            // Fetch them again.
            let fetch = self.in_flight_fetch.lock().insert(self.start_fetch()).clone();
            fetched = fetch.await;
        }
        // The next call starts a new fetch.
        self.in_flight_fetch.lock().take();
        fetched.map_err(CredentialsError::provider_error)
    }

    fn start_fetch(&self) -> SharedFetch {
        let fetch = tokio::spawn(Arc::clone(&self.source).fetch());
        let result =
            async { fetch.await.unwrap_or_else(|error| Err(Arc::new(CredentialsError::unhandled(error)))) };
        result.boxed().shared()
    }
}

pub fn has_expired(credentials: &Credentials) -> bool {
    credentials.expiry().is_some_and(|expiry| expiry <= SystemTime::now())
}
