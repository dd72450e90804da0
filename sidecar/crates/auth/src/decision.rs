//! The input and outcome of authenticating a request.

use std::{rc::Rc, sync::Arc};

use crds::config::ExternalAuth;
use futures::future::LocalBoxFuture;
use sidecar_http_types::{
    message::RequestHead,
    peer::{DownstreamPeer, OriginalClient},
    reply::{LocalReply, Rejection},
};

/// The parts of a request that authentication needs.
#[derive(Debug, Clone, Copy)]
pub struct AuthContext<'a> {
    pub request: &'a RequestHead,
    pub peer: &'a DownstreamPeer,
    /// The client's address and scheme, as reported by trusted proxies if there are any.
    pub original_client: OriginalClient,
    pub from_trusted_proxy: bool,
    /// Whether the request is allowed without credentials.
    pub is_public: bool,
    /// Whether the request has already awaited an [`AuthCheck::Pending`] future.
    pub has_awaited_pending_check: bool,
    /// The result of [`Authenticator::load_session`](crate::Authenticator::load_session).
    pub stored_session: Option<&'a StoredSession>,
}

/// The result of loading a request's session from a session store.
#[derive(Debug, Clone)]
pub enum StoredSession {
    /// Holds the encrypted session.
    Found(Rc<str>),
    Missing,
    Unavailable,
}

/// A decision, or a future to await before deciding.
pub enum AuthCheck<'a> {
    Ready(AuthDecision),
    /// The decision depends on asynchronous work. If the future yields `None`, the request is checked again.
    Pending(LocalBoxFuture<'a, Option<AuthDecision>>),
}

#[derive(Debug)]
pub enum AuthDecision {
    Allow(AuthorizedClient),
    Deny(Rejection),
    Respond(LocalReply),
}

/// A client whose request is allowed.
#[derive(Debug, Clone, Default)]
pub struct AuthorizedClient {
    /// The key for per-client rate limits. Empty for an unnamed client, `None` for an anonymous request to a
    /// public path.
    pub name: Option<Rc<str>>,
    /// Header lines to add to the upstream request.
    pub request_headers: Option<Rc<[u8]>>,
    /// Lowercase name of a header that `request_headers` replaces.
    pub replaced_header: Option<&'static str>,
    /// Header lines to add to the response.
    pub response_headers: Option<Rc<str>>,
    pub method: Option<AuthMethod>,
}

/// The method that authenticated a request. When access settings change, the request is rechecked with the
/// same method.
#[derive(Debug, Clone)]
pub enum AuthMethod {
    /// A JWT. Holds the digest of the verified token.
    Token(Rc<[u8; 32]>),
    ApiKey,
    Password,
    /// An OIDC session. Holds the new encrypted session if a refresh has replaced the one in the request's
    /// cookie, or the one from the session store.
    Session(Option<Rc<str>>),
    /// A bearer token that an OIDC client accepted in place of a session.
    OidcToken,
    Certificate,
    /// External authorization. Holds the settings of the service that allowed the request.
    External(Arc<ExternalAuth>),
}

impl AuthorizedClient {
    pub(super) fn new(name: Option<&str>, method: AuthMethod) -> Self {
        Self { name: Some(Rc::from(name.unwrap_or_default())), method: Some(method), ..Self::default() }
    }
}

impl AuthCheck<'_> {
    pub(super) fn allow(client: AuthorizedClient) -> Self {
        Self::Ready(AuthDecision::Allow(client))
    }

    pub(super) fn deny(rejection: Rejection) -> Self {
        Self::Ready(AuthDecision::Deny(rejection))
    }

    pub(super) fn respond(response: LocalReply) -> Self {
        Self::Ready(AuthDecision::Respond(response))
    }
}
