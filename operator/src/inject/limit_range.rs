//! What the LimitRanges of a namespace let a container have of CPU and memory. The sidecar's defaults keep to it. What is written and does not fit
//! is refused here, for the API server would refuse the pod without naming the sidecar.

use std::collections::BTreeMap;

use crds::units::Quantity;
use k8s_openapi::{api::core::v1, apimachinery::pkg::api::resource::Quantity as Amount};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{InjectError, bounds::Bounds};

/// All LimitRanges of a namespace together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitRange {
    /// In millicores.
    #[serde(skip_serializing_if = "Range::is_open")]
    cpu: Range,
    /// In bytes.
    #[serde(skip_serializing_if = "Range::is_open")]
    memory: Range,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
struct Range {
    #[serde(skip_serializing_if = "Option::is_none")]
    min: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max: Option<u64>,
}

/// What the ends of a range count.
#[derive(Clone, Copy)]
struct Unit {
    thousandths: u128,
    /// How many it takes for one of each suffix, the preferred one first.
    suffixes: &'static [(u64, &'static str)],
}

const MILLICORE: Unit = Unit { thousandths: 1, suffixes: &[(1, "m")] };
const BYTE: Unit = Unit { thousandths: 1_000, suffixes: &[(1 << 20, "Mi"), (1_000_000, "M"), (1, "")] };

impl LimitRange {
    pub(super) const OPEN: Self =
        Self { cpu: Range { min: None, max: None }, memory: Range { min: None, max: None } };

    /// `None` for one that bounds no container.
    pub fn parse(range: v1::LimitRange) -> Option<Self> {
        let limits = range.spec?.limits.into_iter().filter(|limit| limit.type_ == "Container");
        let all = limits.map(|limit| {
            let range = |resource: &str, unit: Unit| {
                let amount = |amounts: &Option<BTreeMap<String, Amount>>| {
                    amounts.as_ref()?.get(resource)?.0.parse().ok()
                };
                Range::new(amount(&limit.min).as_ref(), amount(&limit.max).as_ref(), unit)
            };
            Self { cpu: range("cpu", MILLICORE), memory: range("memory", BYTE) }
        });
        all.reduce(Self::and).filter(|range| !range.is_open())
    }

    /// What both allow.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { cpu: self.cpu.and(other.cpu), memory: self.memory.and(other.memory) }
    }

    /// The same within what the platform allows.
    pub(super) fn within(self, bounds: &Bounds) -> Self {
        let cpu = Range::new(None, bounds.cpu.as_ref(), MILLICORE);
        self.and(Self { cpu, memory: Range::new(None, bounds.memory.as_ref(), BYTE) })
    }

    pub(super) fn is_open(&self) -> bool {
        *self == Self::OPEN
    }

    /// The nearest amount of CPU that fits.
    pub(super) fn cpu(self, amount: Quantity) -> Quantity {
        self.cpu.nearest(amount, MILLICORE)
    }

    /// The nearest amount of memory that fits.
    pub(super) fn memory(self, amount: Quantity) -> Quantity {
        self.memory.nearest(amount, BYTE)
    }

    /// Fails when the API server would refuse the sidecar's container.
    pub(super) fn check(self, sidecar: &Value) -> Result<(), InjectError> {
        for (resource, range, unit) in [("cpu", self.cpu, MILLICORE), ("memory", self.memory, BYTE)] {
            for kind in ["requests", "limits"] {
                let amount = sidecar.get("resources").and_then(|all| all.get(kind)?.get(resource)?.as_str());
                let Some(amount) = amount.and_then(|text| text.parse().ok()) else { continue };
                if let Some((end, allowed)) = range.end_before(&amount, unit) {
                    let (asked, allowed) =
                        (format!("{resource} {kind} of {amount}"), format!("{end} {allowed}"));
                    return Err(InjectError::LimitRange { asked, allowed });
                }
            }
        }
        Ok(())
    }
}

impl Range {
    fn new(min: Option<&Quantity>, max: Option<&Quantity>, unit: Unit) -> Self {
        let whole = |amount: u128| u64::try_from(amount).ok();
        Self {
            min: min.and_then(|min| whole(min.thousandths().div_ceil(unit.thousandths))),
            max: max.and_then(|max| whole(max.thousandths() / unit.thousandths)),
        }
    }

    fn and(self, other: Self) -> Self {
        let max = [self.max, other.max].into_iter().flatten().min();
        Self { min: self.min.max(other.min), max }
    }

    fn is_open(&self) -> bool {
        *self == Self::default()
    }

    fn nearest(self, amount: Quantity, unit: Unit) -> Quantity {
        let end = self.end_before(&amount, unit);
        end.and_then(|(_, end)| end.parse().ok()).unwrap_or(amount)
    }

    /// The end of the range that the amount is beyond, and which one that is.
    fn end_before(self, amount: &Quantity, unit: Unit) -> Option<(&'static str, String)> {
        let written = |end: u64| {
            let mut suffixes = unit.suffixes.iter();
            let whole = suffixes.find(|(size, _)| end.is_multiple_of(*size));
            whole.map_or_else(|| end.to_string(), |(size, suffix)| format!("{}{suffix}", end / size))
        };
        let thousandths = |end: u64| u128::from(end) * unit.thousandths;
        if let Some(min) = self.min.filter(|min| amount.thousandths() < thousandths(*min)) {
            return Some(("at least", written(min)));
        }
        let max = self.max.filter(|max| amount.thousandths() > thousandths(*max))?;
        Some(("at most", written(max)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_tightest_of_all_limits_for_containers_counts() {
        let range = |limits: Value| {
            let range = json!({"metadata": {"name": "a"}, "spec": {"limits": limits}});
            LimitRange::parse(serde_json::from_value(range).unwrap())
        };
        assert_eq!(range(json!([{"type": "Pod", "max": {"memory": "1Gi"}}])), None);
        assert_eq!(range(json!([{"type": "Container", "default": {"memory": "1Gi"}}])), None);
        let found = range(json!([
            {"type": "Container", "min": {"cpu": "100m", "memory": "64M"}, "max": {"cpu": 2, "memory": "200M"}},
            {"type": "Container", "max": {"memory": "1Gi"}},
        ]));
        let expected = LimitRange {
            cpu: Range { min: Some(100), max: Some(2000) },
            memory: Range { min: Some(64_000_000), max: Some(200_000_000) },
        };
        assert_eq!(found, Some(expected));
    }
}
