//! The names of the mesh's listeners in logs, metrics and `tap`.

use std::fmt;

/// A listener's name, split into its role and the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MeshListenerName<'a> {
    /// Holds `NAMESPACE/SERVICE:PORT`.
    Outbound(&'a str),
    /// Holds the application's port, followed by ` by IPv6` for that family.
    Inbound(&'a str),
}

impl<'a> MeshListenerName<'a> {
    /// Returns `None` for a listener of the configuration.
    pub fn parse(name: &'a str) -> Option<Self> {
        let rest = name.strip_prefix("mesh:")?;
        Some(rest.strip_prefix("inbound:").map_or(Self::Outbound(rest), Self::Inbound))
    }
}

impl fmt::Display for MeshListenerName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Outbound(target) => write!(f, "mesh:{target}"),
            Self::Inbound(port) => write!(f, "mesh:inbound:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{MeshListenerName::*, *};

    #[test]
    fn names_round_trip() {
        for (text, name) in [
            ("mesh:shop/cart:80", Outbound("shop/cart:80")),
            ("mesh:inbound/cart:80", Outbound("inbound/cart:80")),
            ("mesh:inbound:80 by IPv6", Inbound("80 by IPv6")),
        ] {
            assert_eq!(MeshListenerName::parse(text), Some(name));
            assert_eq!(name.to_string(), text);
        }
        assert_eq!(MeshListenerName::parse("mesh"), None);
    }
}
