//! The pages that people see: sign-in, access denied and login errors. Clients that do not ask for HTML get
//! one line of text.

use crds::config::SignInPage;
use http::StatusCode;
use sidecar_http_types::reply::{HTML_CONTENT_TYPE, LocalReply, Rejection, TEXT_CONTENT_TYPE, escape_xml};

use super::{api::encode_component, request::BrowserRequest};

pub(super) const JSON_CONTENT_TYPE: &str = "application/json";

/// The pages need no scripts, so none can run even if a message were not escaped.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; img-src * data:";

const STYLE: &str = ":root{color-scheme:light dark}\
    body{font:1rem/1.5 system-ui,sans-serif;max-width:34rem;margin:15vh auto;padding:0 1rem}\
    h1{font-size:1.5rem}p{overflow-wrap:anywhere}\
    .button{display:inline-block;margin:.5rem .5rem 0 0;padding:.5rem 1rem;border-radius:.375rem;\
    background:#1d5fd1;color:#fff;text-decoration:none}";

const PAGE_HEADERS: &str = "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n";

/// Renders errors in the format that one request asks for. It can outlive the request.
pub(super) struct ErrorPages {
    is_html: bool,
    start_path: String,
    sign_out_path: String,
}

impl ErrorPages {
    pub(super) fn new(request: BrowserRequest<'_>) -> Self {
        let forces_json = request.settings.oauth2_proxy().is_some_and(|settings| settings.json_errors);
        Self {
            is_html: request.accepts("text/html") && !forces_json,
            start_path: request.endpoint_path("start"),
            sign_out_path: request.endpoint_path("sign_out"),
        }
    }

    /// Explains why a login failed, and offers to start another one that returns to `target`.
    pub(super) fn login_error(
        &self,
        status: StatusCode,
        message: &str,
        target: &str,
        cookies: &str,
    ) -> LocalReply {
        let html = self.is_html.then(|| self.error_html(message, target));
        page_reply(status, html, message, cookies)
    }

    /// Tells a user who has just logged in that access is denied. `sign_out_query` is appended to the sign-out
    /// link.
    pub(super) fn login_denied(
        &self,
        account: &str,
        reason: &str,
        sign_out_query: &str,
        cookies: &str,
    ) -> LocalReply {
        let html = self.is_html.then(|| self.denied_html(account, reason, sign_out_query));
        let text = format!("{reason}; to log in as another user, open {} first", self.sign_out_path);
        page_reply(StatusCode::FORBIDDEN, html, &text, cookies)
    }

    /// Reports that the session could not be ended on the server.
    pub(super) fn sign_out_error(&self, reason: &str, cookies: &str) -> LocalReply {
        let text = format!("This browser is signed out, but its session was not revoked: {reason}");
        let html =
            self.is_html.then(|| document("Sign-out incomplete", &format!("<p>{}</p>", escape(&text))));
        page_reply(StatusCode::SERVICE_UNAVAILABLE, html, &text, cookies)
    }

    /// Rejects a request of a user whom no rule allows.
    pub(super) fn forbidden(&self, account: &str) -> Rejection {
        let html = self.is_html.then(|| self.denied_html(account, "this account may not open this page", ""));
        with_html(Rejection::Forbidden { has_token: false }, html)
    }

    /// Rejects a request because no login can be started.
    pub(super) fn unavailable(&self, reason: String, target: &str) -> Rejection {
        let html = self.is_html.then(|| self.error_html(&reason, target));
        with_html(Rejection::AuthUnavailable(reason), html)
    }

    fn error_html(&self, message: &str, target: &str) -> String {
        let retry = link(&format!("{}?rd={}", self.start_path, encode_component(target)), "Try again");
        let sign_out = link(&self.sign_out_path, "Sign out");
        document("Sign-in failed", &format!("<p>Reason: {}</p>\n<p>{retry}{sign_out}</p>", escape(message)))
    }

    fn denied_html(&self, account: &str, reason: &str, sign_out_query: &str) -> String {
        let sign_out = link(&format!("{}{sign_out_query}", self.sign_out_path), "Sign out");
        let body = format!(
            "<p>You are signed in as <strong>{}</strong>, but {}.</p>\n\
             <p>Ask the site's administrator for access, or sign out to use another account.</p>\n<p>{sign_out}</p>",
            escape(account),
            escape(reason)
        );
        document("Access denied", &body)
    }
}

/// Builds the page whose button starts a login that returns to `target`.
pub(super) fn sign_in_page(
    request: BrowserRequest<'_>,
    page: &SignInPage,
    status: StatusCode,
    target: &str,
) -> LocalReply {
    let url = format!("{}?rd={}", request.endpoint_path("start"), encode_component(target));
    let label = page
        .provider_name
        .as_ref()
        .map_or_else(|| "Sign in".to_owned(), |name| format!("Sign in with {name}"));
    let [banner, footer] = [&page.banner, &page.footer].map(|html| html.as_deref().unwrap_or_default());
    let body = format!("<div>{banner}</div>\n<p>{}</p>\n<footer>{footer}</footer>", link(&url, &label));
    page_reply(status, Some(document("Sign in", &body)), "", "")
}

/// Adds a link to a redirect. A proxy that uses it as an error page keeps its own status, so the browser does
/// not follow it.
pub(super) fn with_sign_in_link(redirect: LocalReply, url: &str) -> LocalReply {
    let page =
        LocalReply::ok(HTML_CONTENT_TYPE, document("Sign in", &format!("<p>{}</p>", link(url, "Sign in"))));
    LocalReply { status: redirect.status, extra_headers: redirect.extra_headers, ..page }
}

/// Gives a rejection the empty JSON object that oauth2-proxy sends to API clients.
pub(super) fn with_json(rejection: Rejection) -> Rejection {
    Rejection::WithBody {
        rejection: Box::new(rejection),
        content_type: JSON_CONTENT_TYPE,
        body: "{}".to_owned(),
    }
}

fn with_html(rejection: Rejection, html: Option<String>) -> Rejection {
    match html {
        Some(body) => {
            Rejection::WithBody { rejection: Box::new(rejection), content_type: HTML_CONTENT_TYPE, body }
        }
        None => rejection,
    }
}

fn page_reply(status: StatusCode, html: Option<String>, text: &str, cookies: &str) -> LocalReply {
    let reply = match html {
        Some(html) => LocalReply::ok(HTML_CONTENT_TYPE, html),
        None => LocalReply::ok(TEXT_CONTENT_TYPE, format!("{text}\n")),
    };
    LocalReply { status, extra_headers: format!("{PAGE_HEADERS}{cookies}"), ..reply }
}

fn document(title: &str, body: &str) -> String {
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{CONTENT_SECURITY_POLICY}\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta name=\"referrer\" content=\"no-referrer\">\n<title>{title}</title>\n<style>{STYLE}</style>\n</head>\n\
         <body>\n<main>\n<h1>{title}</h1>\n{body}\n</main>\n</body>\n</html>\n"
    )
}

fn link(url: &str, label: &str) -> String {
    format!("<a class=\"button\" href=\"{}\">{}</a>", escape(url), escape(label))
}

fn escape(text: &str) -> String {
    let mut escaped = String::new();
    escape_xml(text, &mut escaped);
    escaped
}
