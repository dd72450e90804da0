//! Service references in a policy. The operator resolves them into [`config`](crate::config) types.

use serde::{Deserialize, Serialize};

use super::form::NAME_PATTERN;
use crate::{schema, settings::is_default};

/// A Service in the policy's namespace, or in a namespace that allows access with the `sidecar.io/export-to`
/// annotation.
#[apply(api_object)]
pub struct ServiceReference {
    /// Name of the Service, such as `api`, without its namespace or domain.
    #[schemars(length(min = 1, max = 63), regex(pattern = NAME_PATTERN))]
    pub name: String,

    /// Namespace of the Service. Defaults to the policy's namespace. A namespace other than the policy's must
    /// allow access with the `sidecar.io/export-to` annotation.
    #[schemars(length(min = 1, max = 63), regex(pattern = NAME_PATTERN))]
    pub namespace: Option<String>,

    /// Number or name of the Service port (not the target port). Defaults to the Service's only port.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: ServicePort,
}

/// A Service port, by number or name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display)]
#[serde(untagged)]
pub enum ServicePort {
    Number(u16),
    Name(String),
    /// The Service's only port.
    #[default]
    #[serde(skip)]
    #[display("*")]
    Omitted,
}

impl ServicePort {
    /// Returns the port number, or `None` for a named port. A string of digits counts as a number, since port
    /// names must contain a letter.
    pub fn number(&self) -> Option<u16> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Name(name) => name.parse().ok().filter(|number| *number != 0),
            Self::Omitted => None,
        }
    }

    /// Returns `true` if this may refer to the Service's port with this number and name.
    pub fn matches(&self, number: u16, name: &str) -> bool {
        match self {
            Self::Omitted => true,
            Self::Name(own) if own == name => true,
            _ => self.number() == Some(number),
        }
    }
}

unit_schema!(
    ServicePort,
    schema::string_or_integer_schema(
        NAME_PATTERN,
        63,
        1..=65535,
        Some("Number or name of the Service port (not the target port).")
    )
);
