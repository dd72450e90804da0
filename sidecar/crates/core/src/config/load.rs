//! Parses and validates raw configuration bytes into a [`RuntimeConfig`].

use std::net::SocketAddr;

use validation::{ValidatedConfig, Validator};

use super::{InvalidConfig, Problem, RuntimeConfig, unknown_fields::BlockedParts};

/// A validated configuration and the warnings found while loading it.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigWithWarnings {
    pub config: RuntimeConfig,
    /// Non-fatal problems such as unknown fields, in file order.
    pub warnings: Vec<Problem>,
}

/// Parses and validates a configuration for the sidecar to run. `admin` is the address of the admin server,
/// which no listener may use.
pub fn load(bytes: &[u8], admin: SocketAddr) -> Result<ConfigWithWarnings, InvalidConfig> {
    // Create a new validator for each load, so that its memory is freed between reloads.
    load_with(&Validator::new(admin).with_template_errors_as_warnings(), bytes)
}

/// Like [`load`], but an error in a template rejects the configuration, as in the operator.
pub fn load_strict(bytes: &[u8], admin: SocketAddr) -> Result<ConfigWithWarnings, InvalidConfig> {
    load_with(&Validator::new(admin), bytes)
}

fn load_with(validator: &Validator, bytes: &[u8]) -> Result<ConfigWithWarnings, InvalidConfig> {
    let ValidatedConfig { config, warnings, unknown_fields } = validator.validate(bytes)?;
    let blocked = BlockedParts::new(&config, unknown_fields);
    Ok(ConfigWithWarnings { config: RuntimeConfig::new(config, blocked), warnings })
}
