//! Patterns that match the callers in a mesh's access rules.

use super::{AccountPattern, ValueError, account::MAX_ACCOUNT_PATTERN_LEN};
use crate::schema;

const PATTERN: &str =
    r"^(\*/\*|((\.|[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)/)?(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*))$";

#[derive(Debug, Clone, PartialEq, Eq, Hash, derive_more::Display)]
pub enum CallerPattern {
    /// `NAMESPACE/NAME` or `NAMESPACE/*`.
    Account(AccountPattern),
    /// `./NAME` or `./*`, in the called pod's namespace. Holds the part after `./`, which users may omit.
    #[display("./{_0}")]
    Local(String),
    /// `*/*`.
    #[display("*/*")]
    Any,
}

impl CallerPattern {
    /// Returns `true` if the pattern admits `namespace/name` to a pod in `local_namespace`.
    pub fn matches(&self, namespace: &str, name: &str, local_namespace: &str) -> bool {
        match self {
            Self::Account(pattern) => pattern.matches(namespace, name),
            Self::Local(pattern) => namespace == local_namespace && (pattern == "*" || pattern == name),
            Self::Any => true,
        }
    }

    /// Returns the pattern as it applies to a pod in `local_namespace`, or `None` for `*/*`.
    pub fn resolve(&self, local_namespace: &str) -> Option<AccountPattern> {
        match self {
            Self::Account(pattern) => Some(pattern.clone()),
            Self::Local(name) => format!("{local_namespace}/{name}").parse().ok(),
            Self::Any => None,
        }
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        let parsed = match text.strip_prefix("./").or((!text.contains('/')).then_some(text)) {
            Some(name) => Some(Self::Local(name.to_owned())).filter(|local| local.resolve("a").is_some()),
            None if text == "*/*" => Some(Self::Any),
            None => text.parse().ok().map(Self::Account),
        };
        parsed.ok_or_else(|| {
            let remedy = "use NAME or NAMESPACE/NAME, such as shop/web, shop/* for a whole namespace, ./* for the pod's own, or */*";
            ValueError::not(text, "a valid ServiceAccount", remedy)
        })
    }
}

text_unit!(
    CallerPattern,
    schema::string_schema(
        PATTERN,
        MAX_ACCOUNT_PATTERN_LEN,
        "A ServiceAccount as NAME, NAMESPACE/NAME or NAMESPACE/*. The default namespace, ., is the called pod's own, and */* is every identity.",
    )
);
