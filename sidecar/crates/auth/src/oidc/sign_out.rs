//! Ends a session. Also logs out at the issuer if it supports that, because the next login would otherwise
//! succeed without a password.

use std::{sync::Arc, time::Duration};

use crds::units::HttpUrl;
use form_urlencoded::Serializer;
use http::StatusCode;

use super::{
    OidcClient, PREFERRED_SESSION_LEN,
    api::{append_query, encode_component, origin},
    discovery::IssuerEndpoints,
    pages::ErrorPages,
    redirect::{redirect_response, shorten_target},
    request::BrowserRequest,
    store::{SessionEntry, StoreUnavailable},
};
use crate::{AuthCheck, AuthDecision};

const ID_TOKEN_PLACEHOLDER: &str = "{id_token}";
/// The placeholder in a sanitized redirect target.
const ENCODED_ID_TOKEN_PLACEHOLDER: &str = "%7Bid_token%7D";

/// The query parameter that carries the encrypted ID token of a user who got no session.
const HINT_PARAMETER: &str = "hint";
const HINT_KEY_LABEL: &str = "logout";
/// Maximum length of that parameter. Proxies limit the request line to about 8 KB.
const MAX_HINT_LEN: usize = 4096;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn sign_out(
    oidc: &Arc<OidcClient>,
    request: BrowserRequest<'_>,
    target: Option<String>,
) -> AuthCheck<'static> {
    let cookies = request.cookie_jar().clear(request.context.request);
    // The issuer's logout URL holds the target twice.
    let target = target.as_deref().map(shorten_target);
    let redirect = log_out_at_issuer(oidc, request, target, cookies.clone());
    let Some(entry) = SessionEntry::for_request(oidc, request.context) else { return redirect };
    let pages = ErrorPages::new(request);
    let deletion = oidc.control_runtime.spawn(async move { entry.delete().await });
    AuthCheck::Pending(Box::pin(async move {
        match (deletion.await.unwrap_or(Err(StoreUnavailable)), redirect) {
            (Err(error), _) => {
                Some(AuthDecision::Respond(pages.sign_out_error(&error.to_string(), &cookies)))
            }
            (Ok(()), AuthCheck::Ready(decision)) => Some(decision),
            (Ok(()), AuthCheck::Pending(decision)) => decision.await,
        }
    }))
}

/// Redirects to `target`, through the issuer's logout page if there is one.
fn log_out_at_issuer(
    oidc: &Arc<OidcClient>,
    request: BrowserRequest<'_>,
    target: Option<String>,
    cookies: String,
) -> AuthCheck<'static> {
    let token = find_id_token(oidc, request);
    let target = target.map(|target| {
        let has_placeholder =
            oidc.settings.oauth2_proxy().is_some() && target.contains(ENCODED_ID_TOKEN_PLACEHOLDER);
        (target, has_placeholder)
    });
    let encoded_token = encode_component(token.as_deref().unwrap_or_default());
    let local_url = match &target {
        // A local page could be any application's, so only an allowed host gets the token.
        Some((url, true)) if !url.starts_with('/') => {
            url.replace(ENCODED_ID_TOKEN_PLACEHOLDER, &encoded_token)
        }
        Some((url, _)) => url.clone(),
        None => "/".to_owned(),
    };
    if let Some(url) = &oidc.settings.provider().logout_url {
        let url = token.is_some().then(|| url.replace(ID_TOKEN_PLACEHOLDER, &encoded_token));
        let task_oidc = Arc::clone(oidc);
        return redirect_after(oidc, cookies, local_url, async move {
            call_logout_url(&task_oidc, url?).await;
            None
        });
    }
    let endpoints = oidc.issuer.cached_endpoints();
    let site = oidc.settings.redirect_url.as_ref().map_or_else(|| request.origin(), origin);
    // A target at the issuer is its logout page, which is how users of oauth2-proxy end the session there.
    let is_logout_page = |end_session: &HttpUrl| {
        let issuer = origin(end_session);
        let is_at_issuer = local_url.starts_with(end_session.without_query())
            || issuer != site && local_url.starts_with(&format!("{issuer}/"));
        is_at_issuer || matches!(target, Some((_, true)))
    };
    let end_session = endpoints.as_ref().and_then(|endpoints| endpoints.end_session.as_ref());
    let end_session = end_session.filter(|url| !is_logout_page(url));
    let Some(end_session) = end_session else {
        return AuthCheck::respond(redirect_response(&local_url, &cookies));
    };
    let mut query = Serializer::new(String::new());
    query.append_pair("client_id", &oidc.secrets.client_credentials().id);
    let return_url = if local_url.starts_with('/') { site + &local_url } else { local_url.clone() };
    if target.is_some() {
        query.append_pair("post_logout_redirect_uri", &return_url);
    }
    // Amazon Cognito requires this nonstandard parameter. Other issuers ignore it.
    query.append_pair("logout_uri", &return_url);
    // A stored or compressed session can hold a token that is too long for the proxy's header buffer.
    let token =
        token.filter(|token| oidc.session_policy.requires_id_token || token.len() <= PREFERRED_SESSION_LEN);
    query.extend_pairs(token.as_ref().map(|token| ("id_token_hint", token)));
    let issuer_url = append_query(end_session.as_str(), &query.finish());
    if token.is_some() {
        return AuthCheck::respond(redirect_response(&issuer_url, &cookies));
    }
    let task_oidc = Arc::clone(oidc);
    redirect_after(oidc, cookies, local_url, async move {
        (!requires_hint(&task_oidc, &*endpoints?).await).then_some(issuer_url)
    })
}

/// Returns the query of a sign-out link that works without a session.
pub(super) fn sign_out_query(oidc: &OidcClient, id_token: Option<&str>) -> String {
    let hint = id_token.and_then(|token| oidc.encrypt(HINT_KEY_LABEL, token.as_bytes()));
    let hint = hint.filter(|hint| hint.len() <= MAX_HINT_LEN);
    hint.map(|hint| format!("?{HINT_PARAMETER}={}", encode_component(&hint))).unwrap_or_default()
}

fn find_id_token(oidc: &OidcClient, request: BrowserRequest<'_>) -> Option<String> {
    let hint = request
        .query_parameter(HINT_PARAMETER)
        .and_then(|hint| oidc.decrypt(HINT_KEY_LABEL, hint.as_bytes()));
    // Read the cookie directly, because a session that is ending must not be refreshed.
    let from_session = || oidc.authenticated_user(request.context, None)?.session.id_token;
    hint.and_then(|token| String::from_utf8(token).ok()).or_else(from_session)
}

/// Runs `task` on the control runtime, then redirects to the URL that it returns, or else to `default_url`.
fn redirect_after(
    oidc: &OidcClient,
    cookies: String,
    default_url: String,
    task: impl Future<Output = Option<String>> + Send + 'static,
) -> AuthCheck<'static> {
    let task = oidc.control_runtime.spawn(task);
    AuthCheck::Pending(Box::pin(async move {
        let url = task.await.ok().flatten().unwrap_or(default_url);
        Some(AuthDecision::Respond(redirect_response(&url, &cookies)))
    }))
}

async fn call_logout_url(oidc: &OidcClient, url: String) {
    let error = match oidc.issuer.api.get(&url).await {
        Ok(response) if response.status().as_u16() < 400 => return,
        Ok(response) => format!("the server returned {}", response.status()),
        Err(error) => error.to_string(),
    };
    tracing::warn!(error, "failed to log out at the provider; ending only the local session");
}

/// Returns `true` if the logout endpoint would show an error without `id_token_hint`, as Okta's does.
/// Discovery does not reveal that, so this sends one request without cookies, which ends no session.
async fn requires_hint(oidc: &OidcClient, endpoints: &IssuerEndpoints) -> bool {
    let probe = || async {
        let Some(url) = &endpoints.end_session else { return false };
        let client_id = encode_component(&oidc.secrets.client_credentials().id);
        let url = append_query(url.as_str(), &format!("client_id={client_id}"));
        let api = oidc.issuer.api.clone().with_timeout(PROBE_TIMEOUT);
        let is_required =
            api.get(&url).await.is_ok_and(|response| response.status() == StatusCode::BAD_REQUEST);
        if is_required {
            tracing::warn!(
                "the provider rejects a logout without an ID token, so users with a large token stay logged in \
                 there; put fewer groups in the token"
            );
        }
        is_required
    };
    *endpoints.requires_logout_hint.get_or_init(probe).await
}
