//! Providers whose roles become groups.

use serde_json::Value;

use super::json::{items, text};
use crate::oidc::{identity::IssuedIdentity, verifier::decode_unverified};

/// Adds the roles in Keycloak's access token as `role:NAME` and `role:CLIENT:NAME`.
pub(super) fn add_keycloak_roles(user: &mut IssuedIdentity) {
    let claims = decode_unverified(user.access_token()).unwrap_or_default();
    let mut groups: Vec<_> =
        claims.values("realm_access.roles").iter().map(|role| format!("role:{role}")).collect();
    for (client, access) in claims.find("resource_access").and_then(Value::as_object).into_iter().flatten() {
        groups.extend(
            items(&access["roles"]).iter().filter_map(text).map(|role| format!("role:{client}:{role}")),
        );
    }
    user.extra_groups = Some(groups);
}

/// Replaces the groups with `GROUP:ROLE` for each role that UserInfo lists. Roles outside a group become
/// `cidaas:ROLE`.
pub(super) fn flatten_cidaas_groups(user: &mut IssuedIdentity) {
    let Some(info) = &mut user.user_info else { return };
    let mut groups = Vec::new();
    for group in info.find("groups").map_or(&[][..], items) {
        let id = text(&group["groupId"]).unwrap_or_default();
        groups.extend(items(&group["roles"]).iter().filter_map(text).map(|role| format!("{id}:{role}")));
    }
    groups.extend(info.values("roles").iter().map(|role| format!("cidaas:{role}")));
    info.set("groups", Some(groups.into()));
    user.set_claim("groups", None);
}
