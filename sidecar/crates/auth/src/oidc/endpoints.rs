//! The endpoints that a listener with a login serves itself, compatible with oauth2-proxy, and the responses
//! to requests that are not allowed.

use std::sync::Arc;

use crds::config::{Oauth2Proxy, Oidc};
use futures::future::LocalBoxFuture;
use http::StatusCode;
use sidecar_http_types::reply::{LocalReply, Rejection, TEXT_CONTENT_TYPE};

use super::{
    OidcClient, SessionLookup, SessionUser, WWW_AUTHENTICATE_CHALLENGE, login,
    oauth2_proxy::access::{claims_match_query_allowlists, merge_repeated_allowlists},
    pages::{ErrorPages, JSON_CONTENT_TYPE, sign_in_page, with_json},
    redirect::redirect_response,
    request::{
        BrowserRequest, CALLBACK_SUFFIX, endpoint_name, redirect_path, split_path_and_query, without_port,
    },
    sign_out::sign_out,
    store::SessionEntry,
};
use crate::{AuthCheck, AuthContext, AuthDecision, AuthMethod, StoredSession, rules::AllowRules};

const DEFAULT_HEALTH_PATHS: [&[u8]; 2] = [b"/ping", b"/ready"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OidcEndpoint {
    Start,
    SignIn,
    Callback,
    SignOut,
    /// Returns the logged-in user as JSON.
    UserInfo,
    /// Tells a reverse proxy whether a request is authenticated.
    Auth,
    /// Tells a reverse proxy whether a request is authenticated, and redirects unauthenticated browsers to
    /// the login. It serves all non-OIDC paths when there is no upstream application.
    ForwardAuth,
    /// A public static page.
    StaticPage(&'static str),
    /// Redirects to HTTPS on this port.
    HttpsRedirect(u16),
}

pub(crate) fn match_endpoint(oidc: &OidcClient, context: &AuthContext<'_>) -> Option<OidcEndpoint> {
    let settings = &oidc.settings;
    let (path, _) = split_path_and_query(context.request);
    if let Some(proxy) = settings.oauth2_proxy() {
        let https_port = || proxy.https_redirect_port.filter(|_| !context.original_client.is_tls);
        let endpoint = static_page(proxy, path).map(OidcEndpoint::StaticPage);
        if let Some(endpoint) = endpoint.or_else(|| https_port().map(OidcEndpoint::HttpsRedirect)) {
            return Some(endpoint);
        }
    }
    // A callback path of `/` is also the application's home page. In that case, only a request with a `state`
    // parameter is a callback.
    let has_state =
        || oidc.browser_request(context).query_parameter("state").is_some_and(|state| !state.is_empty());
    if redirect_path(settings).is_some_and(|callback| path == callback.as_bytes())
        && (path != b"/" || has_state())
    {
        return Some(OidcEndpoint::Callback);
    }
    match endpoint_name(settings, path) {
        Some(b"callback") if serves_default_callback(settings) => Some(OidcEndpoint::Callback),
        Some(b"start") => Some(OidcEndpoint::Start),
        Some(b"sign_in") => Some(OidcEndpoint::SignIn),
        Some(b"sign_out") => Some(OidcEndpoint::SignOut),
        Some(b"userinfo") => Some(OidcEndpoint::UserInfo),
        Some(b"auth") => Some(OidcEndpoint::Auth),
        _ => settings.oauth2_proxy()?.status.map(|_| OidcEndpoint::ForwardAuth),
    }
}

/// Starts loading the request's session from the store, if it has one there and needs it.
pub(crate) fn load_session(
    oidc: &Arc<OidcClient>,
    context: &AuthContext<'_>,
) -> Option<LocalBoxFuture<'static, StoredSession>> {
    let entry = SessionEntry::for_request(oidc, context)?;
    let may_refresh = match match_endpoint(oidc, context) {
        None | Some(OidcEndpoint::UserInfo | OidcEndpoint::Auth | OidcEndpoint::ForwardAuth) => true,
        Some(OidcEndpoint::Callback | OidcEndpoint::SignOut) => false,
        Some(_) => return None,
    };
    Some(Box::pin(entry.load(may_refresh)))
}

/// Returns `true` if callbacks may arrive below the prefix, because a proxy rewrites the redirect URL's path.
fn serves_default_callback(settings: &Oidc) -> bool {
    let is_default = |path: &str| {
        path.strip_suffix(CALLBACK_SUFFIX).is_some_and(|path| path.ends_with(settings.path_prefix()))
    };
    settings.oauth2_proxy().is_some() || redirect_path(settings).is_none_or(is_default)
}

/// Returns the body of the public static page at `path`, if there is one.
pub(super) fn static_page(settings: &Oauth2Proxy, path: &[u8]) -> Option<&'static str> {
    let is_health_check = match settings.health_paths.is_empty() {
        true => DEFAULT_HEALTH_PATHS.contains(&path),
        false => settings.health_paths.iter().any(|health| health.as_bytes() == path),
    };
    if is_health_check {
        Some("OK")
    } else {
        (path == b"/robots.txt").then_some("User-agent: *\nDisallow: /\n")
    }
}

/// Serves an endpoint. `find_password_user` is called if it requires a user and the request has no session.
pub(crate) fn serve<'a>(
    oidc: &Arc<OidcClient>,
    endpoint: OidcEndpoint,
    context: &AuthContext<'_>,
    rules: &Arc<AllowRules>,
    find_password_user: impl FnOnce() -> Option<Result<SessionUser, AuthCheck<'a>>>,
) -> AuthCheck<'a> {
    let request = oidc.browser_request(context);
    match endpoint {
        OidcEndpoint::StaticPage(text) => serve_static_page(oidc, context, text),
        OidcEndpoint::HttpsRedirect(port) => AuthCheck::respond(https_redirect(request, port)),
        OidcEndpoint::Callback => login::handle_callback(oidc, request, rules),
        OidcEndpoint::Start | OidcEndpoint::SignIn | OidcEndpoint::SignOut => {
            serve_redirect(oidc, endpoint, request)
        }
        OidcEndpoint::UserInfo | OidcEndpoint::Auth | OidcEndpoint::ForwardAuth => {
            let is_exempt = match endpoint {
                OidcEndpoint::ForwardAuth => context.is_public,
                // The auth endpoint's own path says nothing about the page that is being authorized.
                OidcEndpoint::Auth => {
                    let is_preflight = oidc.is_oauth2_proxy() && context.request.method() == b"OPTIONS";
                    context.is_public && (is_preflight || oidc.is_exempt(context))
                }
                _ => false,
            };
            let user = oidc.lookup_bearer(context).or_else(|| match oidc.lookup_session(context) {
                SessionLookup::Unauthenticated(_) => None,
                SessionLookup::Refreshing(refresh) => Some(Err(AuthCheck::Pending(refresh))),
                SessionLookup::Unavailable(rejection) => Some(Err(AuthCheck::deny(rejection))),
                SessionLookup::Authenticated(user) => Some(Ok(user)),
            });
            let check_rules = |user: SessionUser| match oidc.allows(&user.session, rules) {
                true => Ok(user),
                false => Err(deny_user(oidc, context, &user)),
            };
            let user = user.map_or_else(find_password_user, |user| Some(user.and_then(check_rules)));
            match user {
                Some(Ok(user)) => identify_user(oidc, endpoint, context, &user),
                Some(Err(pending @ AuthCheck::Pending(_))) => pending,
                _ if is_exempt => AuthCheck::respond(auth_success_response(oidc, endpoint, "")),
                Some(Err(check)) => check,
                None if endpoint == OidcEndpoint::ForwardAuth => {
                    challenge(oidc, context, || unauthorized(oidc, context))
                }
                None => AuthCheck::deny(unauthorized(oidc, context)),
            }
        }
    }
}

/// Responds to a request without credentials: starts a login if the client can complete one, and otherwise
/// returns the 401 that `rejection` builds.
pub(crate) fn challenge(
    oidc: &Arc<OidcClient>,
    context: &AuthContext<'_>,
    rejection: impl FnOnce() -> Rejection,
) -> AuthCheck<'static> {
    let request = oidc.browser_request(context);
    let is_api_request = oidc.routes.is_api_request(request);
    match oidc.settings.oauth2_proxy() {
        None if is_api_request || !request.is_page_load() => AuthCheck::deny(rejection()),
        Some(proxy) if is_api_request || proxy.json_errors || request.accepts(JSON_CONTENT_TYPE) => {
            AuthCheck::deny(with_json(rejection()))
        }
        Some(_) if context.request.is_grpc() => AuthCheck::deny(rejection()),
        Some(Oauth2Proxy { sign_in_page: Some(page), .. }) if !page.endpoint_only => {
            AuthCheck::respond(sign_in_page(request, page, StatusCode::FORBIDDEN, &request.current_page()))
        }
        _ => login::start(oidc, request, request.current_page()),
    }
}

/// Responds to an authenticated user whom the rules do not allow.
pub(crate) fn deny_user(
    oidc: &OidcClient,
    context: &AuthContext<'_>,
    user: &SessionUser,
) -> AuthCheck<'static> {
    let has_token = matches!(user.method, AuthMethod::OidcToken);
    AuthCheck::deny(match oidc.settings.oauth2_proxy() {
        Some(proxy) if proxy.json_errors => with_json(Rejection::Forbidden { has_token }),
        _ if has_token => Rejection::Forbidden { has_token },
        _ => ErrorPages::new(oidc.browser_request(context)).forbidden(user.session.account_name()),
    })
}

/// Serves a static page. The readiness check also requires the session store to respond.
fn serve_static_page(oidc: &OidcClient, context: &AuthContext<'_>, text: &str) -> AuthCheck<'static> {
    let page = LocalReply::ok(TEXT_CONTENT_TYPE, text.to_owned());
    let ready_path = oidc.settings.oauth2_proxy().and_then(|proxy| proxy.health_paths.get(1));
    let ready_path = ready_path.map_or(DEFAULT_HEALTH_PATHS[1], String::as_bytes);
    let (path, _) = split_path_and_query(context.request);
    let Some(store) = oidc.store.clone().filter(|_| path == ready_path) else {
        return AuthCheck::respond(page);
    };
    AuthCheck::Pending(Box::pin(async move {
        Some(match store.ping().await {
            Ok(()) => AuthDecision::Respond(page),
            Err(error) => AuthDecision::Deny(Rejection::AuthUnavailable(error.to_string())),
        })
    }))
}

/// Serves an endpoint that ends with a redirect to the requested target.
fn serve_redirect(
    oidc: &Arc<OidcClient>,
    endpoint: OidcEndpoint,
    request: BrowserRequest<'_>,
) -> AuthCheck<'static> {
    let Ok(target) = request.requested_target() else {
        let text = "rd must be a path on this site, or a URL whose host is in redirectHosts";
        return AuthCheck::respond(ErrorPages::new(request).login_error(
            StatusCode::BAD_REQUEST,
            text,
            "/",
            "",
        ));
    };
    if endpoint == OidcEndpoint::SignOut {
        return sign_out(oidc, request, target);
    }
    let target = target.unwrap_or_else(|| "/".to_owned());
    match oidc.settings.oauth2_proxy().and_then(|proxy| proxy.sign_in_page.as_ref()) {
        Some(page) if endpoint == OidcEndpoint::SignIn => {
            AuthCheck::respond(sign_in_page(request, page, StatusCode::OK, &target))
        }
        _ => login::start(oidc, request, target),
    }
}

fn https_redirect(request: BrowserRequest<'_>, port: u16) -> LocalReply {
    let host = request.host();
    let name = without_port(&host);
    let port = if name == host { String::new() } else { format!(":{port}") };
    let location = format!("https://{name}{port}{}", String::from_utf8_lossy(request.context.request.path()));
    LocalReply { status: StatusCode::PERMANENT_REDIRECT, ..redirect_response(&location, "") }
}

/// Builds the userinfo or auth response for an allowed user.
fn identify_user(
    oidc: &OidcClient,
    endpoint: OidcEndpoint,
    context: &AuthContext<'_>,
    user: &SessionUser,
) -> AuthCheck<'static> {
    let session = &user.session;
    let (_, query) = split_path_and_query(context.request);
    let merged = oidc.is_oauth2_proxy().then(|| merge_repeated_allowlists(query));
    if !claims_match_query_allowlists(
        merged.as_ref().map_or(query, String::as_bytes),
        &session.identity_claims(),
    ) {
        return deny_user(oidc, context, user);
    }
    let cookies = user.set_cookies.as_deref().unwrap_or_default();
    if endpoint == OidcEndpoint::UserInfo {
        return AuthCheck::respond(LocalReply {
            extra_headers: format!("Cache-Control: no-store\r\n{cookies}"),
            ..LocalReply::ok(JSON_CONTENT_TYPE, session.user_info_json())
        });
    }
    let identity = oidc.headers.subrequest_lines(&oidc.session_policy.header_lines(session), session);
    AuthCheck::respond(auth_success_response(oidc, endpoint, &format!("{cookies}{identity}")))
}

/// Builds the success response that tells a reverse proxy that the request is authenticated.
fn auth_success_response(oidc: &OidcClient, endpoint: OidcEndpoint, header_lines: &str) -> LocalReply {
    let is_forward_auth = endpoint == OidcEndpoint::ForwardAuth;
    let status =
        oidc.settings.oauth2_proxy().and_then(|settings| settings.status).filter(|_| is_forward_auth);
    LocalReply {
        status: status.and_then(|status| StatusCode::from_u16(status).ok()).unwrap_or(StatusCode::ACCEPTED),
        extra_headers: format!("Cache-Control: no-store\r\n{header_lines}"),
        ..LocalReply::ok(TEXT_CONTENT_TYPE, if is_forward_auth { "Authenticated" } else { "" }.to_owned())
    }
}

fn unauthorized(oidc: &Arc<OidcClient>, context: &AuthContext<'_>) -> Rejection {
    Rejection::Unauthorized {
        expected: oidc.credential_hint(),
        challenge: WWW_AUTHENTICATE_CHALLENGE.to_owned(),
        detail: oidc.session_error(context).unwrap_or_default(),
    }
}
