//! Validation of an HTTP listener's cache.

use crds::{
    config::{Cache, HttpListener, MAX_IMMUTABLE_REVALIDATE_AFTER, MAX_REVALIDATE_AFTER},
    units::ListenAddress,
};

use super::{common, field_scope::FieldScope};

const MIN_DISK_CAPACITY_BYTES: u64 = 1 << 20;

pub(super) fn check_cache(listener: &HttpListener, scope: &mut FieldScope<'_>) {
    let Some(cache) = &listener.cache else { return };
    check_bucket(cache, scope);
    check_group(cache, &mut scope.field("group"));
    let signs_as_pod = listener.sites.iter().flat_map(|site| &site.aws_sigv4).any(|signing| signing.as_pod);
    if cache.group.is_some() && signs_as_pod && !has_one_endpoint(listener) {
        scope.field("group").report(
            "with asPod, members relay a signature that is valid for only one endpoint",
            "use one site, with either one entry in backends or a host",
        );
    }
    match cache.settings.disk_tier() {
        Some(disk) if disk.capacity.bytes() < MIN_DISK_CAPACITY_BYTES => {
            let message = format!("{} is too small", disk.capacity);
            scope.field("local.capacity").report(message, "use at least 1Mi");
        }
        None if !cache.settings.has_bucket() && cache.group.is_none() => {
            let message = "the cache has neither disk space nor a bucket";
            scope.field("local.capacity").report(message, "set a capacity, or remove the cache");
        }
        _ => {}
    }
    if cache.fill.is_some() && listener.sites.iter().any(|site| site.aws_sigv4.is_some()) {
        scope.field("fill").report(
            "a site with awsSigv4 fetches missing ranges with its own key",
            "remove fill, or remove awsSigv4 from the sites",
        );
    }
    let Some(interval) = cache.settings.revalidation_interval() else { return };
    let scope = &mut scope.field("revalidateAfter");
    let max_interval = if cache.settings.immutable.is_empty() {
        MAX_REVALIDATE_AFTER
    } else {
        MAX_IMMUTABLE_REVALIDATE_AFTER
    };
    if interval > max_interval.as_std() {
        scope.report("the duration is too long", "use at most 1h, or 24h with immutable");
    }
    if !is_single_trust_domain(listener) {
        scope.report(
            "the sidecar cannot verify signatures, so any remote client that knows an access key ID would get hits",
            "listen on a loopback address or a Unix socket, set awsSigv4 on every site, or remove revalidateAfter",
        );
    }
}

fn check_group(cache: &Cache, scope: &mut FieldScope<'_>) {
    let Some(group) = &cache.group else { return };
    if cache.settings.has_bucket() && cache.settings.disk_tier().is_none() {
        scope.report(
            "a group shares disks, and this cache has only a bucket",
            "add local: {}, or remove group",
        );
    }
    if group.member_account.is_some() && !cache.is_group_reader() {
        scope.report("a reader of other members' disks has none of its own", "set local.capacity: 0");
    }
    if !group.readers.is_empty() && cache.is_group_reader() {
        scope.field("readers").report("only members serve readers", "move the list to the members' cache");
    }
    if group.certificate.is_some() && (group.member_account.is_some() || !group.readers.is_empty()) {
        scope.report(
            "with certificate files, every certificate from the CA is trusted",
            "remove readers and memberAccount",
        );
    }
    if cache.settings.revalidation_interval().is_some() && cache.settings.immutable.is_empty() {
        scope.report(
            "members do not see each other's writes, so revalidateAfter would serve overwritten objects",
            "limit it with immutable, or remove either group or revalidateAfter",
        );
    }
    if group.address.as_ref().is_some_and(|address| address.ip().is_none()) {
        scope
            .field("address")
            .report("members cannot connect to a Unix socket", "use an IP address, or remove it");
    }
    common::check_sources("members", &group.members, None, scope);
}

fn has_one_endpoint(listener: &HttpListener) -> bool {
    matches!(&listener.sites[..], [site] if site.backends.len() <= 1 || site.settings.host.is_some())
}

/// Checks that the fields of the bucket tier are either complete or absent.
fn check_bucket(cache: &Cache, scope: &mut FieldScope<'_>) {
    let required = [
        ("endpoint", cache.settings.endpoint.is_some()),
        ("bucket", cache.settings.has_bucket()),
        ("sealKeyFile", !cache.seal_key_file.is_empty()),
    ];
    let has_key_files = cache.access_key_file.is_some() || cache.secret_key_file.is_some();
    if has_key_files || required.iter().any(|(_, is_set)| *is_set) {
        for (field, _) in required.iter().filter(|(_, is_set)| !is_set) {
            let remedy =
                format!("add {field}, or remove the store's other fields to cache only on local disk");
            scope.field(field).report("required field is missing", remedy);
        }
    }
}

/// Returns `true` if every client that can reach the listener has the same rights at the origin, or runs in
/// the sidecar's own pod.
fn is_single_trust_domain(listener: &HttpListener) -> bool {
    let is_local = match &listener.address {
        ListenAddress::Ip(ip) => ip.to_canonical().is_loopback(),
        ListenAddress::Unix(_) => true,
    };
    is_local || listener.sites.iter().all(|site| site.aws_sigv4.is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn invalid_fields(address: &str, sites: &Value, cache: &Value) -> Vec<String> {
        let listener = json!({"name": "a", "address": address, "port": 1, "sites": sites, "cache": cache});
        let mut problems = Vec::new();
        check_cache(&serde_json::from_value(listener).unwrap(), &mut FieldScope::new("cache", &mut problems));
        problems.into_iter().map(|problem| problem.path).collect()
    }

    #[test]
    fn needs_one_complete_tier() {
        for (cache, expected) in [
            (json!({}), &[][..]),
            (
                json!({"endpoint": "http://a", "bucket": "abc", "sealKeyFile": "/k", "local": {"capacity": 0}}),
                &[],
            ),
            (json!({"local": {"capacity": 0}}), &["cache.local.capacity"]),
            (json!({"local": {"capacity": 100}}), &["cache.local.capacity"]),
            (json!({"endpoint": "http://a"}), &["cache.bucket", "cache.sealKeyFile"]),
            (json!({"bucket": "abc", "sealKeyFile": "/k"}), &["cache.endpoint"]),
            (json!({"group": {"members": []}, "revalidateAfter": "1s"}), &["cache.group"]),
            (json!({"group": {"members": [], "address": "unix:/a"}}), &["cache.group.address"]),
            (json!({"group": {"members": []}, "revalidateAfter": "1s", "immutable": ["*.parquet"]}), &[]),
            (json!({"group": {"members": [], "memberAccount": "a/b"}, "local": {"capacity": 0}}), &[]),
            (json!({"group": {"members": [], "memberAccount": "a/b"}}), &["cache.group"]),
            (
                json!({"group": {"members": [], "readers": ["a/b"]}, "local": {"capacity": 0}}),
                &["cache.group.readers"],
            ),
            (json!({"revalidateAfter": "61m"}), &["cache.revalidateAfter"]),
            (json!({"revalidateAfter": "24h", "immutable": ["*.parquet"]}), &[]),
            (json!({"revalidateAfter": "25h", "immutable": ["*.parquet"]}), &["cache.revalidateAfter"]),
        ] {
            assert_eq!(invalid_fields("127.0.0.1", &json!([]), &cache), expected, "{cache}");
        }
    }

    #[test]
    fn group_that_signs_as_pod_needs_one_site() {
        let site = json!({"name": "a", "backends": [], "awsSigv4": {"region": "us-east-1", "asPod": true}});
        let cache = json!({"group": {"members": []}});
        assert!(invalid_fields("127.0.0.1", &json!([site]), &cache).is_empty());
        assert_eq!(invalid_fields("127.0.0.1", &json!([site, site]), &cache), ["cache.group"]);
    }

    #[test]
    fn revalidate_after_needs_single_trust_domain() {
        let plain = json!({"name": "a", "backends": []});
        let signed = json!({"name": "b", "backends": [], "awsSigv4": {"region": "us-east-1"}});
        for (address, sites, interval, is_valid) in [
            ("127.0.0.1", json!([plain]), "30s", true),
            ("::1", json!([plain]), "30s", true),
            ("unix:/run/a", json!([plain]), "30s", true),
            ("0.0.0.0", json!([signed]), "30s", true),
            ("0.0.0.0", json!([plain]), "0s", true),
            ("0.0.0.0", json!([plain]), "30s", false),
            ("::", json!([signed, plain]), "30s", false),
        ] {
            let fields = invalid_fields(address, &sites, &json!({"revalidateAfter": interval}));
            assert_eq!(fields.is_empty(), is_valid, "{address} {sites}");
        }
    }
}
