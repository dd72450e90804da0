//! The session stored in the browser's cookies: the user's claims, and tokens only if they are needed.

use crds::{
    config::{ClaimHeader, Oidc, RequiredMembership},
    units::Duration,
};
use itertools::Itertools;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sidecar_base::watched_file::sha256_digest;

use super::identity::IssuedIdentity;
use crate::claims::{Claims, GROUPS_HEADER, escape_header_value};

/// The default mapping from claims to identity headers, as in oauth2-proxy.
pub(super) const DEFAULT_CLAIM_HEADERS: [(&str, &str); 4] = [
    ("sub", "X-Forwarded-User"),
    ("email", "X-Forwarded-Email"),
    ("groups", GROUPS_HEADER),
    ("preferred_username", "X-Forwarded-Preferred-Username"),
];
const ACCESS_TOKEN_HEADER: &str = "X-Forwarded-Access-Token";
const ID_TOKEN_HEADER: &str = "Authorization";

/// Delay before refreshing again after a refresh that returned incomplete claims.
const PARTIAL_REFRESH_RETRY_SECS: u64 = 30;

/// A user's session. The serialized field names are short, because the browser sends them with every request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Session {
    /// Start of the lifetime in seconds since the Unix epoch: the login, or the last refresh if sessions slide.
    #[serde(rename = "b")]
    pub(super) created_at: u64,
    /// Time of the last refresh in seconds since the Unix epoch.
    #[serde(rename = "r")]
    pub(super) refreshed_at: u64,
    /// The claims that headers and allow rules use. A claim that the user lacks is null.
    #[serde(rename = "c")]
    pub(super) claims: Map<String, Value>,
    /// Names of the claims that came only from the UserInfo endpoint. A later UserInfo response that omits
    /// one removes it from the session.
    #[serde(rename = "u", default, skip_serializing_if = "Vec::is_empty")]
    pub(super) user_info_claims: Vec<String>,
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    pub(super) refresh_token: Option<String>,
    #[serde(rename = "a", default, skip_serializing_if = "Option::is_none")]
    pub(super) access_token: Option<String>,
    #[serde(rename = "i", default, skip_serializing_if = "Option::is_none")]
    pub(super) id_token: Option<String>,
    /// ID of the cookie that this session was refreshed from.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub(super) previous_cookie_id: Option<String>,
    /// See [`IssuedIdentity::user_name`].
    #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
    pub(super) provider_user_name: Option<String>,
    /// See [`IssuedIdentity::extra_groups`].
    #[serde(rename = "g", default, skip_serializing_if = "Vec::is_empty")]
    pub(super) extra_groups: Vec<String>,
    /// Expiry of the ID token. In oauth2-proxy mode, a session that cannot be refreshed lasts until then.
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    pub(super) token_expires_at: Option<u64>,
    /// See [`SessionPolicy::fingerprint`].
    #[serde(rename = "m", default, skip_serializing_if = "Option::is_none")]
    pub(super) fingerprint: Option<String>,
}

/// Defines the contents and lifetime of a listener's sessions.
#[derive(Debug)]
pub(super) struct SessionPolicy {
    /// Names of the claims to store in the session.
    pub(super) claims: Vec<String>,
    pub(super) headers: Vec<ClaimHeader>,
    pub(super) forward_access_token: bool,
    pub(super) forward_id_token: bool,
    /// Whether the ID token is needed for more than a logout hint.
    pub(super) requires_id_token: bool,
    /// Whether the sidecar replaces the request's `Authorization` header.
    pub(super) sets_authorization: bool,
    /// Whether each refresh restarts the lifetime, as in oauth2-proxy.
    is_sliding: bool,
    /// Identifies the settings that are applied only at login, so that changing them ends existing sessions.
    /// `None` if all of them have their defaults.
    fingerprint: Option<String>,
    pub(super) lifetime_secs: u64,
    pub(super) refresh_interval_secs: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionStatus {
    Valid,
    /// The session must be refreshed with the issuer.
    NeedsRefresh,
    /// The user has to log in again.
    Expired,
}

impl SessionPolicy {
    /// Creates the session settings of a listener. `rule_claims` lists the claims that the allow rules use,
    /// which sessions must therefore store.
    pub(super) fn new(settings: &Oidc, rule_claims: &[String]) -> Self {
        let header = |(claim, header): (&str, &str)| ClaimHeader {
            claim: claim.to_owned(),
            header: header.to_owned(),
        };
        let headers: Vec<_> = DEFAULT_CLAIM_HEADERS
            .map(header)
            .into_iter()
            .chain(settings.claim_headers.iter().cloned())
            .collect();
        let claims = headers.iter().map(|header| header.claim.clone()).chain(rule_claims.iter().cloned());
        let claims: Vec<_> = claims.sorted_unstable().dedup().collect();
        let seconds = |time: Duration| time.as_std().as_secs();
        let proxy = settings.oauth2_proxy();
        let provider = settings.provider();
        let uses_id_token = settings.forward_id_token
            || provider.logout_url.is_some()
            || proxy.is_some_and(|proxy| proxy.headers.id_token_response);
        Self {
            claims,
            headers,
            requires_id_token: uses_id_token && provider.kind.issues_id_tokens(),
            sets_authorization: settings.forward_id_token
                || proxy.is_some_and(|proxy| proxy.headers.basic_request),
            is_sliding: proxy.is_some(),
            fingerprint: login_fingerprint(settings),
            forward_access_token: settings.forward_access_token,
            forward_id_token: settings.forward_id_token,
            lifetime_secs: seconds(settings.session_lifetime),
            refresh_interval_secs: settings.refresh.map(seconds),
        }
    }

    /// Returns the headers that only the sidecar may set.
    pub(super) fn identity_headers(&self) -> impl Iterator<Item = String> {
        let claims = self.headers.iter().map(|header| header.header.clone());
        // Always include the access token header, even if no token is forwarded. Otherwise the backend could
        // mistake a client-supplied value for the user's token.
        claims
            .chain([ACCESS_TOKEN_HEADER.to_owned()])
            .chain(self.sets_authorization.then(|| ID_TOKEN_HEADER.to_owned()))
    }

    /// Selects the claims to store in the session. An unverified email address is dropped, because it could
    /// belong to another user.
    pub(super) fn select_claims(&self, claims: &Claims) -> Map<String, Value> {
        let is_unverified = is_email_unverified(claims);
        let selected = self.claims.iter().map(|name| {
            let value = claims.find(name).filter(|_| name != "email" || !is_unverified);
            (name.clone(), value.cloned().unwrap_or_default())
        });
        selected.collect()
    }

    /// Creates the session for a user who has just logged in.
    pub(super) fn new_session(&self, user: IssuedIdentity, now: u64) -> Session {
        self.update_session(Session { created_at: now, ..Session::default() }, user, now)
    }

    /// Updates a session with the claims and tokens that the issuer returned.
    pub(super) fn update_session(&self, mut session: Session, user: IssuedIdentity, now: u64) -> Session {
        self.update_claims(&mut session, &user);
        let tokens = user.tokens;
        let refresh_token =
            tokens.refresh_token.or(session.refresh_token).filter(|_| self.refresh_interval_secs.is_some());
        let backdate_secs = self
            .refresh_interval_secs
            .filter(|_| user.has_incomplete_claims && refresh_token.is_some())
            .map_or(0, |refresh| refresh.saturating_sub(PARTIAL_REFRESH_RETRY_SECS));
        let outlasts_refresh =
            self.is_sliding && self.refresh_interval_secs.is_some() && refresh_token.is_none();
        // oauth2-proxy can insert the ID token into any logout URL.
        let keeps_id_token = self.requires_id_token || user.needs_logout_hint || self.is_sliding;
        Session {
            created_at: if self.is_sliding { now } else { session.created_at },
            refreshed_at: now.saturating_sub(backdate_secs),
            refresh_token,
            access_token: tokens.access_token.filter(|_| self.forward_access_token),
            id_token: tokens.id_token.or(session.id_token).filter(|_| keeps_id_token),
            provider_user_name: user.user_name.or(session.provider_user_name),
            extra_groups: user.extra_groups.unwrap_or(session.extra_groups),
            token_expires_at: user
                .id_token_claims
                .filter(|_| outlasts_refresh)
                .map(|claims| claims.expires_at()),
            fingerprint: self.fingerprint.clone(),
            ..session
        }
    }

    /// Updates the claims stored in the session. Each claim comes from the ID token or from UserInfo. It is
    /// removed only if a new response from that same source omits it.
    fn update_claims(&self, session: &mut Session, user: &IssuedIdentity) {
        let merged = user.all_claims();
        let previous = std::mem::take(&mut session.user_info_claims);
        for (name, value) in self.select_claims(&merged) {
            let was_from_user_info = previous.contains(&name);
            let source_is_missing =
                if was_from_user_info { user.user_info.is_none() } else { user.id_token_claims.is_none() };
            let is_from_user_info = if source_is_missing && !can_overwrite_claim(&merged, &name) {
                was_from_user_info
            } else {
                let is_from_id_token =
                    user.id_token_claims.as_ref().is_some_and(|token| contains_claim(token, &name));
                let is_from_user_info = !is_from_id_token && !value.is_null();
                session.claims.insert(name.clone(), value);
                is_from_user_info
            };
            if is_from_user_info {
                session.user_info_claims.push(name);
            }
        }
    }

    /// Returns the session's status at `now`. A session that lacks a required claim or token counts as
    /// expired, because it was created under an older configuration.
    pub(super) fn status(&self, session: &Session, now: u64) -> SessionStatus {
        let since = |then: u64| now.saturating_sub(then);
        let is_complete = self.claims.iter().all(|claim| session.claims.contains_key(claim))
            && (!self.forward_access_token || session.access_token.is_some())
            && (!self.requires_id_token || session.id_token.is_some())
            && session.fingerprint == self.fingerprint;
        let needs_refresh =
            self.refresh_interval_secs.is_some_and(|refresh| since(session.refreshed_at) >= refresh);
        match (is_complete && since(session.created_at) < self.lifetime_secs, needs_refresh) {
            (false, _) => SessionStatus::Expired,
            (true, true) if session.token_expires_at.is_some_and(|expiry| now < expiry) => {
                SessionStatus::Valid
            }
            // Without a refresh token, the user has to log in again.
            (true, true) if session.refresh_token.is_none() => SessionStatus::Expired,
            (true, true) => SessionStatus::NeedsRefresh,
            (true, false) => SessionStatus::Valid,
        }
    }

    pub(super) fn remaining_lifetime_secs(&self, session: &Session, now: u64) -> u64 {
        self.lifetime_secs.saturating_sub(now.saturating_sub(session.created_at))
    }

    /// Returns the header lines that pass the user's identity to the backend.
    pub(super) fn header_lines(&self, session: &Session) -> Vec<u8> {
        let mut lines = session.identity_claims().header_lines(&self.headers);
        let access_token = session.access_token.as_ref().filter(|_| self.forward_access_token);
        let id_token = session.id_token.as_ref().filter(|_| self.forward_id_token);
        for (name, scheme, token) in
            [(ACCESS_TOKEN_HEADER, "", access_token), (ID_TOKEN_HEADER, "Bearer ", id_token)]
        {
            if let Some(token) = token {
                let token = escape_header_value(token, false);
                lines.extend_from_slice(format!("{name}: {scheme}{token}\r\n").as_bytes());
            }
        }
        lines
    }
}

fn login_fingerprint(settings: &Oidc) -> Option<String> {
    let custom_claims = [(&settings.email_claim, "email"), (&settings.groups_claim, "groups")]
        .map(|(claim, default)| claim.as_deref().filter(|claim| *claim != default));
    let membership = &settings.provider().membership;
    if custom_claims == [None, None] && *membership == RequiredMembership::default() {
        return None;
    }
    let digest = sha256_digest(&serde_json::to_vec(&(custom_claims, membership)).ok()?);
    Some(hex::encode(&digest[..8]))
}

pub(super) fn is_email_unverified(claims: &Claims) -> bool {
    claims.values("email_verified").iter().any(|verified| verified == "false")
}

/// Returns `true` if `claims` contains `name`. For `email`, `email_verified` also counts.
fn contains_claim(claims: &Claims, name: &str) -> bool {
    claims.find(name).is_some() || name == "email" && claims.find("email_verified").is_some()
}

/// Returns `true` if `claims` may overwrite the stored claim `name`. Overwriting `email` requires
/// `email_verified`, because the ID token may have marked the address as unverified.
fn can_overwrite_claim(claims: &Claims, name: &str) -> bool {
    if name == "email" {
        return is_email_unverified(claims)
            || claims.find("email").is_some() && claims.find("email_verified").is_some();
    }
    claims.find(name).is_some()
}

impl Session {
    pub(super) fn for_password_user(name: &str, email: Option<&str>, groups: &[String]) -> Self {
        let claims = Map::from_iter([("sub".to_owned(), name.into()), ("email".to_owned(), email.into())]);
        Self { claims, extra_groups: groups.to_vec(), ..Self::default() }
    }

    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        serde_json::from_slice(text).ok()
    }

    pub(super) fn subject(&self) -> &str {
        self.claims.get("sub").and_then(Value::as_str).unwrap_or_default()
    }

    pub(super) fn user_name(&self) -> &str {
        self.provider_user_name.as_deref().unwrap_or(self.subject())
    }

    pub(super) fn email(&self) -> Option<&str> {
        self.claims.get("email").and_then(Value::as_str)
    }

    /// Returns the name by which the user recognizes the account.
    pub(super) fn account_name(&self) -> &str {
        self.email()
            .or(self.claims.get("preferred_username").and_then(Value::as_str))
            .unwrap_or(self.user_name())
    }

    /// Returns the claims for headers and rules, including the provider's user name and groups.
    pub(super) fn identity_claims(&self) -> Claims {
        let mut claims = Claims::new(self.claims.clone());
        if let Some(name) = &self.provider_user_name {
            claims.set("sub", Some(name.as_str().into()));
        }
        if !self.extra_groups.is_empty() {
            let mut groups: Vec<_> = claims.values("groups").into_iter().map(String::from).collect();
            let extra: Vec<_> =
                self.extra_groups.iter().filter(|group| !groups.contains(group)).cloned().collect();
            groups.extend(extra);
            claims.set("groups", Some(groups.into()));
        }
        claims
    }

    /// Returns the body for `/oauth2/userinfo`, in oauth2-proxy's format.
    pub(super) fn user_info_json(&self) -> String {
        let claims = self.identity_claims();
        let claim = |name: &str| match claims.find(name) {
            // Clients expect an `email` field, so return an empty string if the claim is missing.
            None | Some(Value::Null) if name == "email" => Some(Value::from("")),
            claim => claim.filter(|value| !value.is_null()).cloned(),
        };
        let fields = [
            ("user", "sub"),
            ("email", "email"),
            ("groups", "groups"),
            ("preferredUsername", "preferred_username"),
        ];
        let fields = fields.into_iter().filter_map(|(field, name)| Some((field.to_owned(), claim(name)?)));
        Value::Object(fields.collect()).to_string()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::identity::TokenResponse, *};

    fn session_policy(overrides: Value, rule_claims: &[&str]) -> SessionPolicy {
        let mut settings = json!({
            "issuer": "https://a", "clientIdFile": "a", "clientSecretFile": "b", "cookieSecretFile": "c", "sessionLifetime": "1000s",
        });
        settings.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
        let rule_claims: Vec<_> = rule_claims.iter().map(|claim| (*claim).to_owned()).collect();
        SessionPolicy::new(&serde_json::from_value(settings).unwrap(), &rule_claims)
    }

    fn session(policy: &SessionPolicy, claims: Value) -> Session {
        let Value::Object(claims) = claims else { panic!("{claims}") };
        policy.new_session(user(Some(Value::Object(claims)), None), 1000)
    }

    /// Builds an identity from ID token and UserInfo claims.
    fn user(token: Option<Value>, user_info: Option<Value>) -> IssuedIdentity {
        let [claims, user_info] = [token, user_info]
            .map(|claims| claims.map(|claims| Claims::new(serde_json::from_value(claims).unwrap())));
        IssuedIdentity { id_token_claims: claims, user_info, ..IssuedIdentity::default() }
    }

    #[test]
    fn claim_persists_until_its_source_changes() {
        let policy = session_policy(json!({}), &[]);
        let admins = json!({"groups": ["admins"]});
        let none = json!({});
        let verified = json!({"email": "a@b", "email_verified": true});
        let unverified = json!({"email": "a@b", "email_verified": false});
        let address = json!({"email": "c@d"});
        for (case, [token, user_info], [new_token, new_user_info], claim, expected) in [
            ("userinfo never had it", [&admins, &none], [None, Some(&none)], "groups", json!(["admins"])),
            ("userinfo is unavailable", [&none, &admins], [None, None], "groups", json!(["admins"])),
            ("userinfo fails", [&none, &admins], [Some(&none), None], "groups", json!(["admins"])),
            ("userinfo removes it", [&none, &admins], [None, Some(&none)], "groups", Value::Null),
            ("the ID token removes it", [&admins, &none], [Some(&none), None], "groups", Value::Null),
            ("userinfo adds it", [&none, &none], [None, Some(&admins)], "groups", json!(["admins"])),
            (
                "email is never verified",
                [&unverified, &address],
                [None, Some(&address)],
                "email",
                Value::Null,
            ),
            (
                "previous email was verified",
                [&verified, &none],
                [None, Some(&address)],
                "email",
                json!("a@b"),
            ),
            (
                "email is no longer verified",
                [&verified, &none],
                [None, Some(&unverified)],
                "email",
                Value::Null,
            ),
            (
                "email_verified is never sent",
                [&none, &address],
                [None, Some(&address)],
                "email",
                json!("c@d"),
            ),
        ] {
            let first = policy.new_session(user(Some(token.clone()), Some(user_info.clone())), 1000);
            let next = user(new_token.cloned(), new_user_info.cloned());
            assert_eq!(policy.update_session(first, next, 1100).claims[claim], expected, "{case}");
        }
    }

    #[test]
    fn partial_refresh_is_repeated_soon() {
        let policy = session_policy(json!({"refresh": "100s"}), &[]);
        let token = Some("a".to_owned());
        let refreshed = |is_partial| {
            let user =
                IssuedIdentity { has_incomplete_claims: is_partial, ..user(Some(json!({"sub": "7"})), None) };
            policy.update_session(
                Session { created_at: 1000, refresh_token: token.clone(), ..Session::default() },
                user,
                1100,
            )
        };
        for (is_partial, due) in [(false, 1200), (true, 1130)] {
            let session = refreshed(is_partial);
            let statuses = [due - 1, due].map(|now| policy.status(&session, now));
            assert_eq!(statuses, [SessionStatus::Valid, SessionStatus::NeedsRefresh], "{is_partial}");
        }
    }

    #[test]
    fn forwards_oauth2_proxy_headers() {
        let policy =
            session_policy(json!({"claimHeaders": [{"claim": "realm.role", "header": "X-Role"}]}), &["acr"]);
        let claims = json!({
            "sub": "7", "email": "a@b", "email_verified": true, "groups": ["x", "y"], "realm": {"role": "r"}, "acr": "1", "other": 1,
        });
        let session = session(&policy, claims);
        assert_eq!(session.claims.len(), 6);
        let parsed = Session::parse(serde_json::to_string(&session).unwrap().as_bytes()).unwrap();
        assert_eq!(
            String::from_utf8(policy.header_lines(&parsed)).unwrap(),
            "X-Forwarded-User: 7\r\nX-Forwarded-Email: a@b\r\nX-Forwarded-Groups: x,y\r\nX-Role: r\r\n"
        );
        assert_eq!(parsed.user_info_json(), r#"{"email":"a@b","groups":["x","y"],"user":"7"}"#);
    }

    #[test]
    fn drops_unverified_email() {
        let policy = session_policy(json!({}), &[]);
        for verified in [json!(false), json!("false")] {
            let session =
                session(&policy, json!({"sub": "7", "email": "root@b", "email_verified": verified}));
            assert_eq!(String::from_utf8(policy.header_lines(&session)).unwrap(), "X-Forwarded-User: 7\r\n");
        }
    }

    #[test]
    fn status_follows_lifetime_and_refresh_interval() {
        let short = session_policy(json!({"refresh": "100s"}), &[]);
        let no_token = session(&short, json!({"sub": "7"}));
        let refreshable = Session { refresh_token: Some("a".to_owned()), ..no_token.clone() };
        for (session, now, expected) in [
            (&refreshable, 900, SessionStatus::Valid),
            (&refreshable, 1099, SessionStatus::Valid),
            (&refreshable, 1100, SessionStatus::NeedsRefresh),
            (&no_token, 1099, SessionStatus::Valid),
            (&no_token, 1100, SessionStatus::Expired),
            (&refreshable, 2000, SessionStatus::Expired),
        ] {
            assert_eq!(short.status(session, now), expected, "{now}");
        }
        assert_eq!(
            (
                short.remaining_lifetime_secs(&refreshable, 1500),
                short.remaining_lifetime_secs(&refreshable, 3000)
            ),
            (500, 0)
        );
        let changed_policies =
            [session_policy(json!({}), &["acr"]), session_policy(json!({"forwardAccessToken": true}), &[])];
        assert!(
            changed_policies.iter().all(|policy| policy.status(&refreshable, 1000) == SessionStatus::Expired)
        );
        assert_eq!(session_policy(json!({}), &[]).status(&no_token, 1999), SessionStatus::Valid);
    }

    #[test]
    fn refresh_keeps_expiry_and_omitted_tokens() {
        let policy = session_policy(json!({"refresh": "100s", "forwardIdToken": true}), &[]);
        let token = |text: &str| Some(text.to_owned());
        let first = Session {
            refresh_token: token("a"),
            id_token: token("b"),
            ..session(&policy, json!({"sub": "7"}))
        };
        let next = policy.update_session(first.clone(), user(None, None), 1900);
        assert_eq!((&next.refresh_token, &next.id_token), (&first.refresh_token, &first.id_token));
        assert_eq!(
            [1999, 2000].map(|now| policy.status(&next, now)),
            [SessionStatus::Valid, SessionStatus::Expired]
        );
        let tokens = TokenResponse { id_token: token("c"), access_token: None, refresh_token: token("d") };
        let next = policy.update_session(first, IssuedIdentity { tokens, ..user(None, None) }, 1100);
        assert_eq!((next.refresh_token, next.id_token), (token("d"), token("c")));
    }

    #[test]
    fn refresh_extends_oauth2_proxy_session() {
        let policy = session_policy(json!({"refresh": "100s", "oauth2Proxy": {}}), &[]);
        let first = Session { refresh_token: Some("a".to_owned()), ..session(&policy, json!({"sub": "7"})) };
        let next = policy.update_session(first, user(None, None), 1900);
        assert_eq!(
            [2899, 2900].map(|now| policy.status(&next, now)),
            [SessionStatus::NeedsRefresh, SessionStatus::Expired]
        );
    }

    #[test]
    fn oauth2_proxy_session_without_refresh_token_lasts_as_long_as_id_token() {
        let policy = session_policy(json!({"refresh": "100s", "oauth2Proxy": {}}), &[]);
        let session = session(&policy, json!({"sub": "7", "exp": 1500}));
        assert_eq!(
            [1499, 1500].map(|now| policy.status(&session, now)),
            [SessionStatus::Valid, SessionStatus::Expired]
        );
    }

    #[test]
    fn changed_login_settings_end_session() {
        let session = session(&session_policy(json!({}), &[]), json!({"sub": "7"}));
        for (settings, expected) in [
            (json!({"groupsClaim": "groups"}), SessionStatus::Valid),
            (json!({"groupsClaim": "roles"}), SessionStatus::Expired),
            (
                json!({"oauth2Proxy": {"provider": {"membership": {"organization": "a"}}}}),
                SessionStatus::Expired,
            ),
        ] {
            assert_eq!(session_policy(settings.clone(), &[]).status(&session, 1000), expected, "{settings}");
        }
    }

    #[test]
    fn forwards_tokens_only_when_enabled() {
        let forwarding = session_policy(json!({"forwardAccessToken": true, "forwardIdToken": true}), &[]);
        let tokens = |text: &str| Some(text.to_owned());
        let session = Session {
            access_token: tokens("x"),
            id_token: tokens("y\nz"),
            ..session(&forwarding, json!({"sub": "7"}))
        };
        assert_eq!(
            String::from_utf8(forwarding.header_lines(&session)).unwrap(),
            "X-Forwarded-User: 7\r\nX-Forwarded-Access-Token: x\r\nAuthorization: Bearer y%0Az\r\n"
        );
        assert_eq!(
            String::from_utf8(session_policy(json!({}), &[]).header_lines(&session)).unwrap(),
            "X-Forwarded-User: 7\r\n"
        );
        assert!(forwarding.identity_headers().any(|name| name == "Authorization"));
    }
}
