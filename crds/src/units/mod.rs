//! Validated scalar types. Each is parsed from the string that users write. Each also has a schema pattern,
//! so that the API server rejects the same input as the parser.

/// Implements `Serialize` through `Display`, everything that `read_unit` does, and optionally `JsonSchema`.
macro_rules! text_unit {
    ($unit:ident, $schema:expr) => {
        text_unit!($unit);
        unit_schema!($unit, $schema);
    };
    ($unit:ident) => {
        impl serde::Serialize for $unit {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        read_unit!($unit);
    };
}

/// Implements parsing, formatting, serde and `JsonSchema` for a validated `String` newtype. `$what` and
/// `$remedy` make up the parse error.
macro_rules! checked_text {
    ($unit:ident, $is_valid:path, $what:literal, $remedy:expr, $schema:expr $(,)?) => {
        impl $unit {
            pub fn as_str(&self) -> &str {
                &self.0
            }

            fn parse(text: &str) -> Result<Self, crate::units::ValueError> {
                let value = $is_valid(text).then(|| Self(text.to_owned()));
                value.ok_or_else(|| crate::units::ValueError::not(text, $what, $remedy))
            }
        }

        impl std::fmt::Display for $unit {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        text_unit!($unit, $schema);
    };
}

/// Implements `FromStr` and `Deserialize` through the type's `parse` function. With `$expecting`, which describes
/// the value in type errors, an integer is accepted as well as a string.
macro_rules! read_unit {
    ($unit:ident) => {
        read_unit!($unit, deserializer => {
            std::borrow::Cow::<'_, str>::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
        });
    };
    ($unit:ident, $expecting:literal) => {
        read_unit!($unit, deserializer => {
            crate::units::string_or_number::deserialize_string_or_number(deserializer, $expecting)
        });
    };
    ($unit:ident, $deserializer:ident => $deserialize:block) => {
        impl std::str::FromStr for $unit {
            type Err = crate::units::ValueError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                Self::parse(text)
            }
        }

        impl<'de> serde::Deserialize<'de> for $unit {
            fn deserialize<D: serde::Deserializer<'de>>($deserializer: D) -> Result<Self, D::Error> $deserialize
        }
    };
}

mod account;
mod address;
mod addresses;
mod bucket;
mod byte_size;
mod caller;
mod duration;
mod file_mode;
mod file_path;
mod hex;
mod host;
mod listen;
mod network;
mod path_glob;
mod path_prefix;
mod patterns;
mod percent;
mod quantity;
mod redirect_host;
mod server_name;
mod status;
mod string_or_number;
#[cfg(test)]
mod tests;
mod url;

pub use account::AccountPattern;
pub use address::Address;
pub(crate) use addresses::ADDRESS_PATTERN;
pub use addresses::{AddressPattern, MAX_ADDRESSES};
pub use bucket::BucketName;
pub use byte_size::ByteSize;
pub use caller::CallerPattern;
pub use duration::Duration;
pub use file_mode::FileMode;
pub use file_path::FilePath;
pub use hex::HexBytes;
pub use host::DnsName;
pub use listen::ListenAddress;
pub use network::IpNetwork;
pub use path_glob::PathGlob;
pub use path_prefix::PathPrefix;
pub use percent::Percent;
pub use quantity::Quantity;
pub use redirect_host::RedirectHost;
pub use server_name::ServerNamePattern;
pub use status::StatusRange;
pub use url::{HttpUrl, redact_url};

/// An error from parsing or validating a value, with a suggested fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}; {remedy}")]
pub struct ValueError {
    /// Describes the problem, quoting the invalid input.
    pub message: String,
    pub remedy: String,
}

impl ValueError {
    pub(crate) fn new(message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { message: message.into(), remedy: remedy.into() }
    }

    /// Returns the error that `text` is not `expected`, such as "a duration".
    pub fn not(text: &str, expected: &str, remedy: impl Into<String>) -> Self {
        Self::new(format!("{text:?} is not {expected}"), remedy)
    }
}
