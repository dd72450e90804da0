//! Identifies the settings that an order depends on, so that correcting them can end a backoff.

use std::path::Path;

use crds::config::Acme;
use sidecar_base::watched_file::{read_limited, sha256_digest};

/// Maximum size of a file that settings refer to. A CA bundle is the largest.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// Returns a hash of the settings, of the files that they refer to, and of the addresses at which a CA can reach
/// this sidecar. The directory URLs are not included, because each CA has its own backoff.
pub(super) fn fingerprint(settings: &Acme, public_addresses: &[String]) -> String {
    let Acme { email, external_account, account_key_file, challenge, ca_file, .. } = settings;
    let content = |path: Option<&String>| {
        path.map(|path| read_limited(Path::new(path), MAX_FILE_BYTES).ok().map(|bytes| sha256_digest(&bytes)))
    };
    let key_id = external_account.as_ref().map(|account| &account.key_id);
    let key_file = external_account.as_ref().map(|account| &account.key_file);
    let files = [key_file, account_key_file.as_ref(), ca_file.as_ref()];
    let contents = files.map(|path| content(path).map(|digest| digest.map(hex::encode)));
    let inputs = serde_json::json!([email, key_id, challenge, files, contents, public_addresses]);
    hex::encode(&sha256_digest(inputs.to_string().as_bytes())[..8])
}
