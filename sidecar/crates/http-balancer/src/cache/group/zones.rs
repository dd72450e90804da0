//! Keeps reads in the reader's zone. Each zone's members then hold a copy of their own.

use std::{collections::BTreeSet, sync::Arc};

use crds::config::CacheZones;
use sidecar_base::problem::Problem;

use super::members::MemberList;

const OR_POOL: &str = "or set cache.zones: Pooled to read across zones";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ZonePolicy {
    pub(super) is_separate: bool,
    /// The zone from the pod's label or `--zone`, which this sidecar names in its replies.
    pub(crate) configured_zone: Option<Arc<str>>,
}

impl ZonePolicy {
    /// Treats a zone as unknown if it cannot be listed in a header.
    pub(crate) fn new(zones: CacheZones, zone: Option<&str>) -> Self {
        let zone = zone.filter(|zone| zone.bytes().all(|byte| byte.is_ascii_graphic()));
        Self { is_separate: zones == CacheZones::Separate, configured_zone: zone.map(Arc::from) }
    }

    /// Returns the zone to which this sidecar's reads keep, if any. A member's own endpoint comes first, because the
    /// others go by that, and because it has a zone even if the pod has no label.
    pub(super) fn home_zone(&self, members: &MemberList) -> Option<Arc<str>> {
        if !self.is_separate {
            return None;
        }
        let listed = members.current().iter().find(|member| member.is_local).and_then(|member| member.zone());
        listed.or_else(|| self.configured_zone.clone())
    }

    pub(super) fn other_zones(&self, members: &MemberList) -> BTreeSet<Arc<str>> {
        let home = self.home_zone(members);
        let members = members.current();
        members.iter().filter_map(|member| member.zone()).filter(|zone| home.as_ref() != Some(zone)).collect()
    }

    /// Explains why reads may cross zones, or why they bypass the group.
    pub(super) fn problem(&self, members: &MemberList) -> Option<Problem> {
        let has_others = members.current().iter().any(|member| !member.is_local);
        if !self.is_separate || !has_others || !members.has_joined() {
            return None;
        }
        let Some(home) = self.home_zone(members) else {
            return Some(Problem::new(
                "this sidecar's zone is unknown, so it reads from members in all zones",
                format!("give the pod the label topology.kubernetes.io/zone, pass --zone, {OR_POOL}"),
            ));
        };
        let nearby = members.in_zone(Some(&home));
        if nearby.is_empty() {
            return Some(Problem::new(
                format!("zone {home} has no member, so reads go to the origin"),
                format!("run a member in each zone, {OR_POOL}"),
            ));
        }
        let unplaced = nearby.iter().find(|member| member.is_identified() && member.zone().is_none())?;
        Some(Problem::new(
            format!("the zone of member {} is unknown, so reads from it may cross zones", unplaced.address),
            format!("label its node with topology.kubernetes.io/zone, upgrade it and pass --zone, {OR_POOL}"),
        ))
    }
}
