//! Determines the directory and the limits of a listener's disk tier.

use std::{path::PathBuf, time::Duration};

use crds::{config, names::volumes};
use sidecar_base::problem::Problem;

const MAX_DIRECTORY_NAME_LEN: usize = 200;

/// The resolved settings of a disk tier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskSettings {
    /// The listener's own directory, `DIRECTORY/NAME/LISTENER`.
    pub directory: PathBuf,
    pub capacity: u64,
    pub(super) fill_memory: u64,
    pub(super) timeout: Duration,
    /// Whether the directory is in the emptyDir that the injector added.
    pub(super) is_injected_volume: bool,
}

impl DiskSettings {
    /// Returns the settings for a listener's cache, or `None` if it has no disk tier.
    pub fn resolve(cache: &config::Cache, listener: &str) -> Result<Option<Self>, Problem> {
        Self::resolve_with_env(cache, listener, |name| {
            std::env::var(name).ok().filter(|text| !text.is_empty())
        })
    }

    pub(super) fn resolve_with_env(
        cache: &config::Cache,
        listener: &str,
        get_env: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, Problem> {
        let Some(local) = cache.settings.disk_tier() else { return Ok(None) };
        // systemd separates several directories with colons.
        let from_systemd = || Some(get_env("CACHE_DIRECTORY")?.split(':').next()?.to_owned());
        let from_xdg = || get_env("XDG_CACHE_HOME").map(|cache| format!("{cache}/sidecar"));
        let from_home = || get_env("HOME").map(|home| format!("{home}/.cache/sidecar"));
        let root =
            local.directory.or_else(from_systemd).or_else(from_xdg).or_else(from_home).ok_or_else(|| {
                let message = "there is no default directory, because HOME is not set";
                Problem::for_field("local.directory", message, "set a directory, or CACHE_DIRECTORY")
            })?;
        let shares = get_env(volumes::CACHE_SHARES_VARIABLE).filter(|_| root == volumes::CACHE_PATH);
        let mut capacity = local.capacity.bytes();
        if let Some(shares) = &shares {
            let share = find_share(shares, listener).ok_or_else(|| {
                Problem::new("the pod's cache volume has no space for this listener", "recreate the pod")
            })?;
            capacity = capacity.min(share);
        }
        Ok(Some(Self {
            directory: [root, directory_name(&cache.name), directory_name(listener)].iter().collect(),
            capacity,
            fill_memory: cache.settings.fill_memory.bytes(),
            timeout: cache.settings.timeout.as_std(),
            is_injected_volume: shares.is_some(),
        }))
    }
}

/// Returns a listener's share from the value of [`volumes::CACHE_SHARES_VARIABLE`].
fn find_share(shares: &str, listener: &str) -> Option<u64> {
    let (_, bytes) =
        shares.split(',').filter_map(|share| share.split_once('=')).find(|(name, _)| *name == listener)?;
    bytes.parse().ok()
}

/// Turns a name into a single path component.
fn directory_name(name: &str) -> String {
    let characters = name.chars().take(MAX_DIRECTORY_NAME_LEN).enumerate();
    let is_safe = |index, c: char| c.is_ascii_alphanumeric() || c == '-' || c == '.' && index > 0;
    characters.map(|(index, c)| if is_safe(index, c) { c } else { '_' }).collect()
}
