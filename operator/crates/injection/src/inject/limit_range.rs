//! The per-container CPU, memory and storage range that a namespace's LimitRanges allow. The sidecar's defaults are
//! clamped to it. Explicit values outside it are rejected here, because the API server's error would not
//! mention the sidecar.

use std::collections::BTreeMap;

use crds::units::Quantity;
use k8s_openapi::{api::core::v1, apimachinery::pkg::api::resource::Quantity as Amount};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{InjectError, bounds::SidecarBounds};

/// The intersection of all LimitRanges in a namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitRange {
    /// In millicores.
    #[serde(skip_serializing_if = "ResourceRange::is_unbounded")]
    cpu: ResourceRange,
    /// In bytes.
    #[serde(skip_serializing_if = "ResourceRange::is_unbounded")]
    memory: ResourceRange,
    /// Ephemeral storage, in bytes.
    #[serde(skip_serializing_if = "ResourceRange::is_unbounded")]
    storage: ResourceRange,
    /// Whether the ratio of a memory limit to its request is restricted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_memory_ratio: bool,
}

#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
struct ResourceRange {
    min: Option<u64>,
    max: Option<u64>,
}

/// The unit in which a range's minimum and maximum are expressed.
#[derive(Clone, Copy)]
struct ResourceUnit {
    /// The size of one unit, in thousandths of a CPU core or byte.
    thousandths: u128,
    /// Multiplier and suffix pairs for formatting, in order of preference.
    suffixes: &'static [(u64, &'static str)],
}

const MILLICORE: ResourceUnit = ResourceUnit { thousandths: 1, suffixes: &[(1, "m")] };
const BYTE: ResourceUnit =
    ResourceUnit { thousandths: 1_000, suffixes: &[(1 << 20, "Mi"), (1_000_000, "M"), (1, "")] };

impl LimitRange {
    pub(super) const UNBOUNDED: Self = Self {
        cpu: ResourceRange::UNBOUNDED,
        memory: ResourceRange::UNBOUNDED,
        storage: ResourceRange::UNBOUNDED,
        has_memory_ratio: false,
    };

    /// Returns `None` if the LimitRange sets no minimum, maximum or memory ratio for containers.
    pub fn parse(range: v1::LimitRange) -> Option<Self> {
        let limits = range.spec?.limits.into_iter().filter(|limit| limit.type_ == "Container");
        let ranges = limits.map(|limit| {
            let range = |resource: &str, unit: ResourceUnit| {
                let amount = |amounts: &Option<BTreeMap<String, Amount>>| {
                    amounts.as_ref()?.get(resource)?.0.parse().ok()
                };
                ResourceRange::new(amount(&limit.min).as_ref(), amount(&limit.max).as_ref(), unit)
            };
            Self {
                cpu: range("cpu", MILLICORE),
                memory: range("memory", BYTE),
                storage: range("ephemeral-storage", BYTE),
                has_memory_ratio: limit
                    .max_limit_request_ratio
                    .as_ref()
                    .is_some_and(|ratios| ratios.contains_key("memory")),
            }
        });
        ranges.reduce(Self::intersect).filter(|range| !range.is_unbounded())
    }

    /// Returns the range that satisfies both `self` and `other`.
    #[must_use]
    pub fn intersect(self, other: Self) -> Self {
        Self {
            cpu: self.cpu.intersect(other.cpu),
            memory: self.memory.intersect(other.memory),
            storage: self.storage.intersect(other.storage),
            has_memory_ratio: self.has_memory_ratio || other.has_memory_ratio,
        }
    }

    /// Lowers the CPU and memory maximums to the limits that the administrator set in `bounds`.
    pub(super) fn restrict_to(self, bounds: &SidecarBounds) -> Self {
        let cpu = ResourceRange::new(None, bounds.max_cpu.as_ref(), MILLICORE);
        let memory = ResourceRange::new(None, bounds.max_memory.as_ref(), BYTE);
        self.intersect(Self { cpu, memory, ..Self::UNBOUNDED })
    }

    pub(super) fn is_unbounded(&self) -> bool {
        *self == Self::UNBOUNDED
    }

    /// Returns `true` if a container may have a memory limit without requesting any memory.
    pub(super) fn allows_zero_memory_request(self) -> bool {
        self.memory.min.is_none() && !self.has_memory_ratio
    }

    /// Clamps a CPU quantity to the range.
    pub(super) fn clamp_cpu(self, amount: Quantity) -> Quantity {
        self.cpu.clamp_quantity(amount, MILLICORE)
    }

    /// Clamps a memory quantity to the range.
    pub(super) fn clamp_memory(self, amount: Quantity) -> Quantity {
        self.memory.clamp_quantity(amount, BYTE)
    }

    /// Fails if the API server would reject the sidecar container's resources.
    pub fn check(self, sidecar: &Value) -> Result<(), InjectError> {
        for (resource, range, unit) in [
            ("cpu", self.cpu, MILLICORE),
            ("memory", self.memory, BYTE),
            ("ephemeral-storage", self.storage, BYTE),
        ] {
            for kind in ["requests", "limits"] {
                let amount = sidecar.get("resources").and_then(|all| all.get(kind)?.get(resource)?.as_str());
                let Some(amount) = amount.and_then(|text| text.parse().ok()) else { continue };
                if let Some((comparison, allowed)) = range.violated_bound(&amount, unit) {
                    let asked = format!("{resource} {kind} of {amount}");
                    let allowed = format!("{comparison} {allowed}");
                    return Err(InjectError::LimitRangeViolation { asked, allowed });
                }
            }
        }
        Ok(())
    }
}

impl ResourceRange {
    const UNBOUNDED: Self = Self { min: None, max: None };

    fn new(min: Option<&Quantity>, max: Option<&Quantity>, unit: ResourceUnit) -> Self {
        let to_u64 = |amount: u128| u64::try_from(amount).ok();
        Self {
            min: min.and_then(|min| to_u64(min.thousandths().div_ceil(unit.thousandths))),
            max: max.and_then(|max| to_u64(max.thousandths() / unit.thousandths)),
        }
    }

    fn intersect(self, other: Self) -> Self {
        let max = [self.max, other.max].into_iter().flatten().min();
        Self { min: self.min.max(other.min), max }
    }

    fn is_unbounded(&self) -> bool {
        *self == Self::default()
    }

    fn clamp_quantity(self, amount: Quantity, unit: ResourceUnit) -> Quantity {
        let bound = self.violated_bound(&amount, unit);
        bound.and_then(|(_, bound)| bound.parse().ok()).unwrap_or(amount)
    }

    /// If `amount` is out of range, returns "at least" or "at most" and the formatted bound.
    fn violated_bound(self, amount: &Quantity, unit: ResourceUnit) -> Option<(&'static str, String)> {
        let format_bound = |bound: u64| {
            let mut suffixes = unit.suffixes.iter();
            let exact = suffixes.find(|(size, _)| bound.is_multiple_of(*size));
            exact.map_or_else(|| bound.to_string(), |(size, suffix)| format!("{}{suffix}", bound / size))
        };
        let thousandths = |bound: u64| u128::from(bound) * unit.thousandths;
        if let Some(min) = self.min.filter(|min| amount.thousandths() < thousandths(*min)) {
            return Some(("at least", format_bound(min)));
        }
        let max = self.max.filter(|max| amount.thousandths() > thousandths(*max))?;
        Some(("at most", format_bound(max)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parse_uses_tightest_container_limits() {
        let range = |limits: Value| {
            let range = json!({"metadata": {"name": "a"}, "spec": {"limits": limits}});
            LimitRange::parse(serde_json::from_value(range).unwrap())
        };
        assert_eq!(range(json!([{"type": "Pod", "max": {"memory": "1Gi"}}])), None);
        assert_eq!(range(json!([{"type": "Container", "default": {"memory": "1Gi"}}])), None);
        let actual = range(json!([
            {"type": "Container", "min": {"cpu": "100m", "memory": "64M"}, "max": {"cpu": 2, "memory": "200M"}},
            {"type": "Container", "max": {"memory": "1Gi"}},
        ]));
        let expected = LimitRange {
            cpu: ResourceRange { min: Some(100), max: Some(2000) },
            memory: ResourceRange { min: Some(64_000_000), max: Some(200_000_000) },
            ..LimitRange::UNBOUNDED
        };
        assert_eq!(actual, Some(expected));
    }
}
