//! oauth2-proxy's access rules: allowed email addresses and groups, and the allowlists in the query of an auth
//! subrequest.

use std::{any::Any, collections::HashSet, sync::Arc};

use crds::config::Oauth2Proxy;
use sidecar_base::{
    problem::Problem,
    watched_file::{FileContent, WatchedFile, entry_lines},
};

use super::list::split_list;
use crate::claims::Claims;

/// The query parameters that restrict `/oauth2/auth`, and the claim that each one checks.
const ALLOWLIST_PARAMS: [(&str, &str); 3] =
    [("allowed_groups", "groups"), ("allowed_emails", "email"), ("allowed_email_domains", "email")];

/// The default value allows every user.
#[derive(Default)]
pub(in crate::oidc) struct AccessList {
    /// Lowercase endings of the allowed addresses. `None` if addresses are not restricted.
    email_suffixes: Option<Vec<String>>,
    email_file: Option<WatchedFile<EmailList>>,
    groups: Vec<String>,
}

/// Lowercase email addresses.
struct EmailList(HashSet<String>);

impl FileContent for EmailList {
    const MAX_BYTES: u64 = 16 << 20;

    fn parse(path: &str, bytes: &[u8]) -> Result<Self, Problem> {
        entry_lines(path, bytes).try_for_each(|line| line.map(drop))?;
        Ok(Self::from_valid_lines(bytes))
    }

    fn salvage(bytes: &[u8]) -> Option<Self> {
        Some(Self::from_valid_lines(bytes))
    }
}

impl EmailList {
    /// Reads the first comma-separated field of each line.
    fn from_valid_lines(bytes: &[u8]) -> Self {
        let fields = entry_lines("", bytes).flatten().filter_map(|(_, line)| line.split(',').next());
        let fields = fields.map(|field| field.trim().trim_matches('"'));
        Self(fields.filter(|field| !field.is_empty()).map(str::to_lowercase).collect())
    }
}

impl AccessList {
    pub(in crate::oidc) fn new(settings: &Oauth2Proxy) -> Result<Self, Problem> {
        let suffix = |domain: &String| match domain.strip_prefix("*.").or(domain.strip_prefix('.')) {
            Some(parent) => format!(".{parent}").to_lowercase(),
            None => format!("@{domain}").to_lowercase(),
        };
        let emails = settings.allowed_emails.as_ref();
        let file = emails.and_then(|emails| emails.file.as_deref()).map(WatchedFile::load).transpose();
        Ok(Self {
            email_suffixes: emails.map(|emails| emails.domains.iter().map(suffix).collect()),
            email_file: file.map_err(|problem| problem.with_path_prefix("oauth2Proxy.allowedEmails.file"))?,
            groups: settings.allowed_groups.clone(),
        })
    }

    pub(in crate::oidc) fn allows_email(&self, email: Option<&str>) -> bool {
        let Some(suffixes) = &self.email_suffixes else { return true };
        let Some(email) = email.map(str::to_lowercase) else { return false };
        email.matches('@').count() == 1 && suffixes.iter().any(|suffix| email.ends_with(suffix))
            || self.email_file.as_ref().is_some_and(|file| file.current().0.contains(&email))
    }

    pub(in crate::oidc) fn allows_groups(&self, claims: &Claims) -> bool {
        self.groups.is_empty()
            || claims.values("groups").iter().any(|group| self.groups.iter().any(|allowed| allowed == group))
    }

    /// Returns the current contents of the email file. Callers compare the pointer to detect a change.
    pub(in crate::oidc) fn snapshot(&self) -> Option<Arc<dyn Any>> {
        Some(Arc::<EmailList>::clone(&self.email_file.as_ref()?.current()))
    }

    pub(in crate::oidc) fn email_path(&self) -> Option<&str> {
        self.email_file.as_ref().map(WatchedFile::path)
    }

    /// Checks the email file for changes now.
    pub(in crate::oidc) fn refresh(&self) {
        let Some(file) = &self.email_file else { return };
        match file.refresh() {
            None => {}
            Some(Ok(_)) => tracing::info!(file = file.path(), "reloaded allowed email addresses"),
            Some(Err(error)) => {
                tracing::error!(%error, "the email file is broken; only its valid lines count")
            }
        }
    }
}

/// Returns `true` if the claims satisfy every `allowed_*` parameter in the query.
pub(in crate::oidc) fn claims_match_query_allowlists(query: &[u8], claims: &Claims) -> bool {
    form_urlencoded::parse(query).all(|(name, list)| {
        let Some((_, claim)) = ALLOWLIST_PARAMS.iter().find(|(parameter, _)| name == *parameter) else {
            return true;
        };
        let is_match = |value: &str, entry: &str| match &*name {
            "allowed_email_domains" => {
                value.rsplit_once('@').is_some_and(|(_, domain)| domain_matches(domain, entry))
            }
            _ => value == entry,
        };
        // A malformed list allows no one.
        let allowed = split_list(&list).unwrap_or_default();
        claims.values(claim).iter().any(|value| allowed.iter().any(|entry| is_match(value, entry.trim())))
    })
}

/// Joins the lists of a repeated `allowed_*` parameter, because oauth2-proxy accepts a match in any of them.
pub(in crate::oidc) fn merge_repeated_allowlists(query: &[u8]) -> String {
    let mut merged = form_urlencoded::Serializer::new(String::new());
    for (parameter, _) in ALLOWLIST_PARAMS {
        let lists: Vec<_> = form_urlencoded::parse(query).filter(|(name, _)| name == parameter).collect();
        // Quoting keeps adjacent LDAP names apart.
        let items = lists.iter().flat_map(|(_, list)| split_list(list).unwrap_or_default());
        let items: Vec<_> = items.map(|item| format!("\"{}\"", item.replace('"', "\"\""))).collect();
        if !lists.is_empty() {
            merged.append_pair(parameter, &items.join(","));
        }
    }
    merged.finish()
}

/// Returns `true` if `domain` equals `pattern`. A pattern that starts with `.` or `*.` also matches
/// subdomains.
pub(in crate::oidc) fn domain_matches(domain: &str, pattern: &str) -> bool {
    let parent_domain = pattern.trim_start_matches('*').strip_prefix('.');
    let rest = domain.len().checked_sub(parent_domain.unwrap_or(pattern).len());
    let Some((rest, end)) = rest.and_then(|rest| domain.split_at_checked(rest)) else { return false };
    end.eq_ignore_ascii_case(parent_domain.unwrap_or(pattern))
        && (rest.is_empty() || parent_domain.is_some() && rest.ends_with('.'))
}
