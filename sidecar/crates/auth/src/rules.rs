//! Allow rules, which match a client by any of its names and by its token's claims.

use std::borrow::Cow;

use crds::config::{AllowRule, ClaimRule};

use super::{claims::Claims, pattern::NamePattern};

/// The allow rules of a listener. If there are none, every authenticated client is allowed.
#[derive(Debug)]
pub(super) struct AllowRules(Vec<CompiledRule>);

#[derive(Debug)]
struct CompiledRule {
    names: Vec<NamePattern>,
    claims: Vec<ClaimMatch>,
}

/// Matches if the claim has a value that matches one of the patterns.
#[derive(Debug)]
struct ClaimMatch {
    claim: String,
    patterns: Vec<NamePattern>,
}

impl AllowRules {
    pub(super) fn new(rules: &[AllowRule]) -> Self {
        let claim_match = |rule: &ClaimRule| ClaimMatch {
            claim: rule.claim.clone(),
            patterns: rule
                .values
                .iter()
                .map(|value| NamePattern::new(&normalize_case(&rule.claim, value)))
                .collect(),
        };
        let rule = |rule: &AllowRule| CompiledRule {
            names: rule.names.iter().map(|name| NamePattern::new(name)).collect(),
            claims: rule.claims.iter().map(claim_match).collect(),
        };
        Self(rules.iter().map(rule).collect())
    }

    /// Returns `true` if the client is allowed. `claims` come from its token or session, if it has one.
    pub(super) fn allows(&self, names: &[&str], claims: Option<&Claims>) -> bool {
        self.0.is_empty() || self.0.iter().any(|rule| rule.allows(names, claims))
    }
}

impl CompiledRule {
    fn allows(&self, names: &[&str], claims: Option<&Claims>) -> bool {
        let name_matches = self.names.is_empty()
            || names.iter().any(|name| self.names.iter().any(|pattern| pattern.matches(name)));
        let claim_matches =
            |claim_match: &ClaimMatch| claims.is_some_and(|claims| claim_match.matches(claims));
        name_matches && self.claims.iter().all(claim_matches)
    }
}

impl ClaimMatch {
    fn matches(&self, claims: &Claims) -> bool {
        let is_match = |value: &str| self.patterns.iter().any(|pattern| pattern.matches(value));
        claims.values(&self.claim).iter().any(|value| is_match(&normalize_case(&self.claim, value)))
    }
}

/// Lowercases email addresses, because issuers keep whatever capitalization the user typed.
fn normalize_case<'a>(claim: &str, value: &'a str) -> Cow<'a, str> {
    if claim == "email" { Cow::Owned(value.to_lowercase()) } else { Cow::Borrowed(value) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_email_matching_ignores_case() {
        let allows = |rule: &str, value: &str, claim: &str| {
            let claims = vec![ClaimRule { claim: claim.to_owned(), values: vec![rule.to_owned()] }];
            let rules = AllowRules::new(&[AllowRule { names: Vec::new(), claims }]);
            let serde_json::Value::Object(claims) = json!({ claim: value }) else { return false };
            rules.allows(&[], Some(&Claims::new(claims)))
        };
        assert!(allows("*@example.com", "Ada@Example.com", "email"));
        assert!(allows("Ada@Example.com", "ada@example.com", "email"));
        assert!(!allows("*@example.com", "ada@example.org", "email"));
        assert!(!allows("staff", "Staff", "groups"));
    }
}
