//! The names of the mesh's listeners in logs, metrics and `tap`.

/// A listener's name, split into its role and the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum MeshListenerName<'a> {
    /// Holds `NAMESPACE/SERVICE:PORT`.
    #[display("mesh:{_0}")]
    Outbound(&'a str),
    /// Holds the application's port, followed by ` by IPv6` for that family.
    #[display("mesh:inbound:{_0}")]
    Inbound(&'a str),
}

impl<'a> MeshListenerName<'a> {
    /// Returns `None` for a listener of the configuration.
    pub fn parse(name: &'a str) -> Option<Self> {
        let rest = name.strip_prefix("mesh:")?;
        Some(rest.strip_prefix("inbound:").map_or(Self::Outbound(rest), Self::Inbound))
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
