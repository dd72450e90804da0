//! Names of the objects that the operator creates for a policy.

use sha2::{Digest, Sha256};

use super::policies::{MAX_NAME_LEN, POLICY_NAME_SEPARATOR, first_policy_name, strip_cluster_prefix};

/// Returns the name of a policy's ConfigMap, Role and RoleBinding in its own namespace.
pub fn policy_object_name(policy: &str) -> String {
    let (prefix, name) = object_name_prefix_and_base(policy);
    to_valid_object_name(format!("{prefix}-{name}"), policy)
}

/// Returns the name of the Role and RoleBinding that let a policy's pods read EndpointSlices in another
/// namespace. Namespace names cannot contain `.`, so the result is unique per policy and never equals a
/// [`policy_object_name`].
pub fn cross_namespace_role_name(policy_namespace: &str, policy: &str) -> String {
    let (prefix, name) = object_name_prefix_and_base(policy);
    to_valid_object_name(format!("{prefix}.{policy_namespace}.{name}"), policy)
}

/// Returns the name of the headless Service through which a policy's key-value stores find each other. Dots
/// are replaced, because Service names cannot contain them.
pub fn kv_service_name(policy: &str) -> String {
    let (prefix, base) = object_name_prefix_and_base(policy);
    let name = format!("{prefix}-kv-{}", base.replace('.', "-"));
    if base.contains('.') { with_hash_suffix(&name, first_policy_name(policy)) } else { truncate_name(name) }
}

/// Returns the two parts of the name of a policy's generated objects: `sidecar` or `cluster-sidecar`, and the
/// policy's own name.
fn object_name_prefix_and_base(policy: &str) -> (&'static str, &str) {
    strip_cluster_prefix(policy)
        .map_or(("sidecar", first_policy_name(policy)), |name| ("cluster-sidecar", name))
}

/// Turns `name` into a valid object name. If `policy` joins several policy names with `+`, a hash of all of
/// them is appended.
fn to_valid_object_name(name: String, policy: &str) -> String {
    match policy.contains(POLICY_NAME_SEPARATOR) {
        true => with_hash_suffix(&name, &format!("{name} {policy}")),
        false => truncate_name(name),
    }
}

/// Truncates an overlong name and appends a hash of the full name, so that distinct names stay distinct.
fn truncate_name(name: String) -> String {
    if name.len() <= MAX_NAME_LEN { name } else { with_hash_suffix(&name, &name) }
}

/// Truncates `name` as needed and appends a hash of `hash_input`.
fn with_hash_suffix(name: &str, text_to_hash: &str) -> String {
    let digest = Sha256::digest(text_to_hash.as_bytes());
    let hash = hex::encode(&digest[..5]);
    let head = crate::truncate(name, MAX_NAME_LEN - hash.len() - 1);
    format!("{}-{hash}", head.trim_end_matches(['-', '.']))
}

#[cfg(test)]
mod tests {
    use super::{
        super::{
            combined_policy_name, dns_san_for_policy, policy_from_label, policy_label,
            policy_names_after_first, qualify_cluster_policy,
        },
        *,
    };

    #[test]
    fn long_names_are_truncated_and_distinct() {
        let a = policy_object_name(&"a".repeat(80));
        let b = policy_object_name(&format!("{}b", "a".repeat(79)));
        assert!(a.len() <= MAX_NAME_LEN && b.len() <= MAX_NAME_LEN);
        assert_ne!(a, b);
        assert_eq!(policy_object_name("data"), "sidecar-data");
    }

    #[test]
    fn cross_namespace_role_names_are_unique() {
        assert_ne!(cross_namespace_role_name("a-b", "c"), cross_namespace_role_name("a", "b-c"));
        assert_ne!(
            cross_namespace_role_name("a", "b"),
            policy_object_name("a.b"),
            "policy names may contain dots"
        );
    }

    #[test]
    fn cluster_policy_objects_have_distinct_names() {
        let policy = qualify_cluster_policy("data");
        assert_eq!((policy.as_str(), strip_cluster_prefix(&policy)), ("cluster/data", Some("data")));
        assert_eq!(policy_from_label(&policy_label(&policy)), policy);
        assert_eq!(policy_from_label(&policy_label("data")), "data");
        assert_eq!(policy_object_name(&policy), "cluster-sidecar-data");
        assert_eq!(cross_namespace_role_name("a", &policy), "cluster-sidecar.a.data");
        assert_eq!(kv_service_name(&policy), "cluster-sidecar-kv-data");
        assert_eq!(dns_san_for_policy("a", &policy), "data.a.cluster-group.sidecar.io");
    }

    #[test]
    fn combined_policies_share_group_not_objects() {
        let both = combined_policy_name("data", ["cluster/s3".to_owned(), "b".to_owned()]);
        assert_eq!(both, "data+cluster/s3+b");
        assert_eq!((first_policy_name(&both), first_policy_name("data")), ("data", "data"));
        assert_eq!(policy_names_after_first(&both).collect::<Vec<_>>(), ["cluster/s3", "b"]);
        assert_eq!(
            (policy_label(&both), kv_service_name(&both)),
            (policy_label("data"), kv_service_name("data"))
        );
        assert_eq!(dns_san_for_policy("a", &both), dns_san_for_policy("a", "data"));
        let objects = [
            policy_object_name(&both),
            policy_object_name("data+b"),
            policy_object_name("data"),
            cross_namespace_role_name("a", &both),
        ];
        for (index, name) in objects.iter().enumerate() {
            let is_valid = name
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.".contains(&byte));
            assert!(is_valid && name.len() <= MAX_NAME_LEN && !objects[..index].contains(name), "{name}");
        }
    }

    #[test]
    fn kv_service_names_are_unique_without_dots() {
        assert_eq!(kv_service_name("web"), "sidecar-kv-web");
        let names = [
            kv_service_name("a.b"),
            kv_service_name("a-b"),
            kv_service_name(&format!("a.{}", "b".repeat(60))),
            kv_service_name(&"c".repeat(63)),
        ];
        for (index, name) in names.iter().enumerate() {
            assert!(name.len() <= MAX_NAME_LEN && !name.contains('.'), "{name}");
            assert!(!names[..index].contains(name), "{name}");
        }
    }
}
