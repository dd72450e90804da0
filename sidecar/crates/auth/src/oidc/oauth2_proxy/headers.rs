//! oauth2-proxy's variations of the identity headers, for the application and for responses.

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use crds::config::{LoginHeaders, Oauth2Proxy};
use sidecar_base::{problem::Problem, watched_file};

use crate::{
    claims::escape_header_value,
    credentials::header_values,
    oidc::session::{DEFAULT_CLAIM_HEADERS, Session},
};

const MAX_PASSWORD_BYTES: u64 = 4096;

/// The default value changes nothing.
#[derive(Default)]
pub(in crate::oidc) struct HeaderOptions {
    settings: LoginHeaders,
    identifies_user_in_responses: bool,
    password: String,
}

impl HeaderOptions {
    pub(in crate::oidc) fn new(settings: &Oauth2Proxy) -> Result<Self, Problem> {
        let file = settings.headers.password_file.as_ref();
        let password = file.map(|path| watched_file::read(path, MAX_PASSWORD_BYTES)).transpose();
        let password =
            password.map_err(|problem| problem.with_path_prefix("oauth2Proxy.headers.passwordFile"))?;
        Ok(Self {
            settings: settings.headers.clone(),
            identifies_user_in_responses: settings.response_headers,
            password: String::from_utf8_lossy(&password.unwrap_or_default())
                .trim_end_matches('\n')
                .to_owned(),
        })
    }

    /// Adjusts the standard identity header `lines` for the application.
    pub(in crate::oidc) fn request_lines(&self, lines: Vec<u8>, session: &Session) -> Vec<u8> {
        let LoginHeaders { omit_user, prefer_email, basic_request, .. } = self.settings;
        if !(omit_user || prefer_email || basic_request) {
            return lines;
        }
        let mut adjusted = String::new();
        for line in String::from_utf8_lossy(&lines).split_inclusive("\r\n") {
            let (name, rest) = line.split_once(':').unwrap_or_default();
            match name {
                _ if omit_user && DEFAULT_CLAIM_HEADERS.iter().any(|(_, header)| *header == name) => {}
                "X-Forwarded-User" if prefer_email => {}
                "X-Forwarded-Email" if prefer_email => adjusted.extend(["X-Forwarded-User:", rest]),
                _ => adjusted.push_str(line),
            }
        }
        if basic_request && !has_authorization(&lines) {
            adjusted.push_str(&self.basic_line(session));
        }
        adjusted.into_bytes()
    }

    /// Returns the header lines to add to the application's responses.
    pub(in crate::oidc) fn response_lines(&self, lines: &[u8], session: &Session) -> String {
        let identity =
            if self.identifies_user_in_responses { auth_response_headers(lines) } else { String::new() };
        identity + &self.authorization_line(session).unwrap_or_default()
    }

    /// Returns the header lines that identify the user to a reverse proxy.
    pub(in crate::oidc) fn subrequest_lines(&self, lines: &[u8], session: &Session) -> String {
        let authorization = self.authorization_line(session);
        let text = String::from_utf8_lossy(lines);
        let rename = |line: &str| match line.strip_prefix("X-Forwarded-") {
            Some(rest) => format!("X-Auth-Request-{rest}"),
            None if authorization.is_some() && has_authorization(line.as_bytes()) => String::new(),
            None => line.to_owned(),
        };
        let renamed: String = text.split_inclusive("\r\n").map(rename).collect();
        renamed + &authorization.unwrap_or_default()
    }

    fn authorization_line(&self, session: &Session) -> Option<String> {
        let token = session.id_token.as_ref().filter(|_| self.settings.id_token_response);
        let bearer =
            token.map(|token| format!("Authorization: Bearer {}\r\n", escape_header_value(token, false)));
        bearer.or_else(|| self.settings.basic_response.then(|| self.basic_line(session)))
    }

    fn basic_line(&self, session: &Session) -> String {
        let name = session.email().filter(|_| self.settings.prefer_email).unwrap_or(session.user_name());
        format!("Authorization: Basic {}\r\n", BASE64.encode(format!("{name}:{}", self.password)))
    }
}

fn has_authorization(lines: &[u8]) -> bool {
    header_values(lines, "authorization").next().is_some()
}

/// Converts `X-Forwarded-*` identity headers into `X-Auth-Request-*` response headers, and drops all others.
pub(in crate::oidc) fn auth_response_headers(lines: &[u8]) -> String {
    let text = String::from_utf8_lossy(lines);
    let names = text.split_inclusive("\r\n").filter_map(|line| line.strip_prefix("X-Forwarded-"));
    names.map(|rest| format!("X-Auth-Request-{rest}")).collect()
}
