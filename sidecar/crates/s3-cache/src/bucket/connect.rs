//! Builds the cache's S3 clients, selects their credentials and intercepts their responses.

use aws_sdk_s3::{
    Client, Config,
    config::{
        ConfigBag, Credentials, Intercept, Region, RequestChecksumCalculation, ResponseChecksumValidation,
        RuntimeComponents, SharedCredentialsProvider, StalledStreamProtectionConfig, http::HttpResponse,
        interceptors::BeforeDeserializationInterceptorContextMut, retry::RetryConfig, timeout::TimeoutConfig,
    },
    error::BoxError,
};
use crds::{
    config::{AddressingStyle, Cache, InlineCacheKeys},
    units::HttpUrl,
};

use super::keys::StoreSecrets;
use crate::credentials::{
    EnvironmentCredentials,
    http::{self, TrustRoots},
};

/// Builds the S3 client for the cache's store. Retries are disabled, and body timeouts are left to the
/// caller. Checksums are off, because the cache's own encryption already detects corruption.
pub(super) fn store_client(settings: &Cache, keys: &StoreSecrets) -> Client {
    let region = Region::new(settings.settings.region.clone());
    let timeouts = TimeoutConfig::builder().connect_timeout(settings.settings.timeout.as_std()).build();
    let endpoint = settings.settings.endpoint.as_ref().map(HttpUrl::as_str);
    let mut config = Config::builder();
    config.set_endpoint_url(endpoint.map(str::to_owned));
    let config = config
        .force_path_style(endpoint.is_some() && settings.settings.addressing == AddressingStyle::Path)
        .credentials_provider(credentials_provider(keys, &region))
        .region(region)
        .http_client(http::proxy_aware_client(TrustRoots::BundleOrSystem(keys.ca_bundle.clone())))
        .retry_config(RetryConfig::disabled())
        .timeout_config(timeouts)
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
        .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
        .response_checksum_validation(ResponseChecksumValidation::WhenRequired)
        .build();
    Client::from_conf(config)
}

/// Builds a client for one of the sidecar's own listeners. It takes credentials from the AWS environment and
/// never uses a proxy.
pub fn s3_client_for_local_listener(endpoint: &str, region: &str) -> Client {
    let region = Region::new(region.to_owned());
    let environment = EnvironmentCredentials::new(
        region.clone(),
        http::proxy_aware_client(TrustRoots::SystemAndBundle(None)),
    );
    let config = Config::builder()
        .endpoint_url(endpoint)
        .force_path_style(true)
        .credentials_provider(SharedCredentialsProvider::new(environment))
        .region(region)
        .http_client(http::direct_client(TrustRoots::SystemAndBundle(None)))
        .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
        .response_checksum_validation(ResponseChecksumValidation::WhenRequired)
        .build();
    Client::from_conf(config)
}

fn credentials_provider(keys: &StoreSecrets, region: &Region) -> SharedCredentialsProvider {
    match &keys.credentials {
        Some(InlineCacheKeys { access_key, secret_key, .. }) => {
            SharedCredentialsProvider::new(Credentials::new(access_key, secret_key, None, None, "sidecar"))
        }
        None => SharedCredentialsProvider::new(EnvironmentCredentials::new(
            region.clone(),
            http::proxy_aware_client(TrustRoots::SystemAndBundle(keys.ca_bundle.clone())),
        )),
    }
}

/// An SDK interceptor that calls a function on each response before it is deserialized.
#[derive(derive_more::Debug)]
#[debug("ResponseInterceptor")]
pub struct ResponseInterceptor<F>(pub F);

impl<F: Fn(&mut HttpResponse) + Send + Sync> Intercept for ResponseInterceptor<F> {
    fn name(&self) -> &'static str {
        "OnResponse"
    }

    fn modify_before_deserialization(
        &self,
        context: &mut BeforeDeserializationInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        (self.0)(context.response_mut());
        Ok(())
    }
}
