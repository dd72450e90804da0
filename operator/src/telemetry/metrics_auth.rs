//! Serves `/metrics` over TLS to authorized clients only. Like the API server, it authenticates the bearer
//! token with a TokenReview and authorizes it with a SubjectAccessReview.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use k8s_openapi::api::{
    authentication::v1::{TokenReview, TokenReviewSpec, UserInfo},
    authorization::v1::{NonResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec},
};
use kube::{Api, Client, api::PostParams};
use operator_diagnosis::errors::format_error_chain;
use prometheus_client::registry::Registry;
use tokio::{sync::Semaphore, time::timeout};
use tracing::warn;

use super::admin;
use crate::identity::bearer_token;

const METRICS_PATH: &str = "/metrics";
/// Maximum number of clients being checked with the API server concurrently. Others wait.
const MAX_CONCURRENT_REVIEWS: usize = 4;
/// Time allowed for acquiring a permit and completing both reviews. Prometheus times out after 10 s.
const AUTH_TIMEOUT: Duration = Duration::from_secs(5);

struct MetricsAuthorizer {
    registry: Arc<Registry>,
    client: Client,
    review_permits: Semaphore,
}

/// Why a metrics request is rejected.
#[derive(Debug, thiserror::Error)]
enum MetricsAuthError {
    #[error("a valid token for this cluster is required: send it as Authorization: Bearer TOKEN")]
    Unauthenticated,
    #[error(
        "{0} may not read the metrics: grant it `get` on the nonResourceURL /metrics, as the chart's reader ClusterRole does"
    )]
    Forbidden(String),
    #[error("timed out waiting for the API server to authorize the request; try again")]
    TimedOut,
    #[error("failed to authorize the request with the API server; see the operator's log")]
    ApiServer(#[from] kube::Error),
}

/// Returns the authenticated `/metrics` router. Serve it only over TLS, because clients send a bearer token.
pub fn authenticated_metrics_router(registry: Arc<Registry>, client: Client) -> Router {
    let authorizer =
        MetricsAuthorizer { registry, client, review_permits: Semaphore::new(MAX_CONCURRENT_REVIEWS) };
    Router::new().route(METRICS_PATH, get(handle_metrics)).with_state(Arc::new(authorizer))
}

async fn handle_metrics(State(authorizer): State<Arc<MetricsAuthorizer>>, headers: HeaderMap) -> Response {
    let result = match bearer_token(&headers) {
        Some(token) => timeout(AUTH_TIMEOUT, authorizer.authorize(token))
            .await
            .unwrap_or(Err(MetricsAuthError::TimedOut)),
        None => Err(MetricsAuthError::Unauthenticated),
    };
    match result {
        Ok(()) => admin::metrics_response(&authorizer.registry),
        Err(error) => error.into_response(),
    }
}

impl MetricsAuthorizer {
    async fn authorize(&self, token: &str) -> Result<(), MetricsAuthError> {
        // The semaphore is never closed.
        let _permit = self.review_permits.acquire().await;
        let user = self.authenticate(token).await?.ok_or(MetricsAuthError::Unauthenticated)?;
        let name = user.username.clone().unwrap_or_default();
        if self.may_read_metrics(user).await? { Ok(()) } else { Err(MetricsAuthError::Forbidden(name)) }
    }

    /// Resolves the token to a user with a TokenReview. Returns `None` if the token is invalid.
    async fn authenticate(&self, token: &str) -> kube::Result<Option<UserInfo>> {
        let spec = TokenReviewSpec { token: Some(token.to_owned()), audiences: None };
        let review = TokenReview { spec, ..TokenReview::default() };
        let reviewed =
            Api::<TokenReview>::all(self.client.clone()).create(&PostParams::default(), &review).await?;
        Ok(reviewed.status.filter(|status| status.authenticated == Some(true)).and_then(|status| status.user))
    }

    async fn may_read_metrics(&self, user: UserInfo) -> kube::Result<bool> {
        let attributes =
            NonResourceAttributes { path: Some(METRICS_PATH.to_owned()), verb: Some("get".to_owned()) };
        let UserInfo { username, groups, uid, extra } = user;
        let spec = SubjectAccessReviewSpec {
            user: username,
            groups,
            uid,
            extra,
            non_resource_attributes: Some(attributes),
            resource_attributes: None,
        };
        let review = SubjectAccessReview { spec, ..SubjectAccessReview::default() };
        let reviewed = Api::<SubjectAccessReview>::all(self.client.clone())
            .create(&PostParams::default(), &review)
            .await?;
        Ok(reviewed.status.is_some_and(|status| status.allowed))
    }
}

impl IntoResponse for MetricsAuthError {
    fn into_response(self) -> Response {
        let text = format!("{self}\n");
        match &self {
            Self::Unauthenticated => {
                (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], text).into_response()
            }
            Self::Forbidden(_) => (StatusCode::FORBIDDEN, text).into_response(),
            Self::TimedOut => (StatusCode::SERVICE_UNAVAILABLE, text).into_response(),
            Self::ApiServer(error) => {
                warn!(error = format_error_chain(error), "failed to authorize metrics request");
                (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
            }
        }
    }
}
