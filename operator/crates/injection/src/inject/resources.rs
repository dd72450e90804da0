//! Computes the sidecar's resources. Pod annotations take precedence over the policy, and defaults are
//! adjusted to fit explicit values.

use crds::{
    names::annotations,
    policy::{CacheSpec, Resources, SidecarPolicy, SidecarPolicySpec},
    units::{ByteSize, Quantity},
};
use kube::ResourceExt;
use serde_json::{Map, Value};

use super::{
    InjectError,
    bounds::SidecarBounds,
    cache::{CacheVolume, store_volume_mib},
    limit_range::LimitRange,
    overrides::PodOverrides,
    pod_profile::PodProfile,
};

type Result<T, E = InjectError> = std::result::Result<T, E>;

const DEFAULT_CPU_REQUEST: &str = "50m";
/// Default CPU limit, used only if a limit is required. It is higher than the request to reduce throttling.
pub const DEFAULT_CPU_LIMIT: &str = "200m";
const DEFAULT_MEMORY_REQUEST: &str = "32Mi";
pub const DEFAULT_MEMORY_LIMIT_MIB: u64 = 128;
/// Below this limit, the sidecar is OOM-killed before it can log an error.
const MIN_MEMORY_LIMIT: &str = "16Mi";
/// Minimum memory required on top of the key-value store's maximum size.
const MIN_KV_HEADROOM_MIB: u64 = 32;
const DEFAULT_KV_HEADROOM_MIB: u64 = 64;
/// Memory that an S3 cache needs, as a multiple of its `fillMemory` setting: 1 for filling the cache, plus
/// 1.5 for each of two response bodies buffered for slow clients. At least 64 such bodies are always allowed.
/// A disk tier needs as much again, for fills, its index and pages that are not written back yet.
const S3_CACHE_FILL_MEMORY_MULTIPLIER: u64 = 4;
const MIN_S3_CACHE_FILL_MEMORY_MIB: u64 = 32;
/// Ephemeral storage for the sidecar's log, if a cache makes a limit necessary. The kubelet keeps 50 MiB of
/// logs by default.
const DEFAULT_LOG_STORAGE_MIB: u64 = 64;
/// Maximum number of sidecar worker threads. More would only waste memory.
const MAX_THREADS: u128 = 64;

/// The sidecar's resource requests and limits. A request never exceeds its limit.
///
/// Both requests and the memory limit are always set, unless the pod sets that resource at pod level. In that
/// case only values from the pod's annotations are used, until [`super::memory`] adjusts them.
#[derive(Debug)]
pub(super) struct SidecarResources {
    cpu_request: Option<Quantity>,
    cpu_limit: Option<Quantity>,
    memory_request: Option<Quantity>,
    memory_limit: Option<Quantity>,
    storage_request: Option<Quantity>,
    storage_limit: Option<Quantity>,
}

impl SidecarResources {
    /// Resolves the resources. Defaults are clamped to `bounds` and to the LimitRange in `profile`.
    pub(super) fn new(
        overrides: &PodOverrides,
        policy: &SidecarPolicy,
        profile: &PodProfile,
        bounds: &SidecarBounds,
    ) -> Result<Self> {
        let range = profile.limit_range.restrict_to(bounds);
        let Resources { requests, limits } = &policy.spec.injection.resources;
        let kv_size = policy.spec.kv.as_ref().map(|kv| &kv.max_size);
        let from_policy = |amount: &Option<Quantity>, field: &str| {
            let quantity = amount.clone()?;
            let source = format!("spec.injection.resources.{field} of policy {}", policy.name_any());
            Some(ConfiguredQuantity { quantity, source })
        };
        let from_annotation = |amount: &Option<Quantity>, annotation: &str| {
            Some(ConfiguredQuantity { quantity: amount.clone()?, source: format!("annotation {annotation}") })
        };
        let cpu = |amount, field| from_policy(amount, field).filter(|_| !profile.cpu_of_pod);
        let memory = |amount, field| from_policy(amount, field).filter(|_| !profile.memory_of_pod);
        let cpu_request = from_annotation(&overrides.cpu_request, annotations::CPU_REQUEST)
            .or_else(|| cpu(&requests.cpu, "requests.cpu"));
        let cpu_limit = from_annotation(&overrides.cpu_limit, annotations::CPU_LIMIT)
            .or_else(|| cpu(&limits.cpu, "limits.cpu"));
        let memory_request = from_annotation(&overrides.memory_request, annotations::MEMORY_REQUEST)
            .or_else(|| memory(&requests.memory, "requests.memory"));
        let memory_limit = from_annotation(&overrides.memory_limit, annotations::MEMORY_LIMIT)
            .or_else(|| memory(&limits.memory, "limits.memory"));

        for (request, limit) in [(&cpu_request, &cpu_limit), (&memory_request, &memory_limit)] {
            check_request_within_limit(request.as_ref(), limit.as_ref())?;
        }
        let storage_request = from_policy(&requests.ephemeral_storage, "requests.ephemeral-storage");
        let storage_limit = from_policy(&limits.ephemeral_storage, "limits.ephemeral-storage");
        check_request_within_limit(storage_request.as_ref(), storage_limit.as_ref())?;
        if let Some(limit) = &cpu_limit {
            check_quantity_at_least(limit, "1m", "the sidecar")?;
        }
        match (&memory_limit, kv_size) {
            (Some(limit), Some(kv_size)) => {
                let purpose = format!("the sidecar and a key-value store of {kv_size} (spec.kv.maxSize)");
                check_quantity_at_least(
                    limit,
                    &kv_size_with_headroom(kv_size, MIN_KV_HEADROOM_MIB),
                    &purpose,
                )?;
            }
            (Some(limit), None) => check_quantity_at_least(limit, MIN_MEMORY_LIMIT, "the sidecar")?,
            (None, _) => {}
        }

        let quantity =
            |configured: Option<ConfiguredQuantity>| configured.map(|configured| configured.quantity);
        let cpu_request = quantity(cpu_request);
        let cpu_limit = quantity(cpu_limit);
        let memory_request = quantity(memory_request);
        let memory_limit = quantity(memory_limit);
        let (cpu_request, cpu_limit) = match profile.cpu_of_pod {
            true => (cpu_request, cpu_limit),
            false => resolve_cpu(cpu_request, cpu_limit, profile, range)?,
        };
        let (memory_request, memory_limit) = match profile.memory_of_pod {
            true => (memory_request, memory_limit),
            false => {
                resolve_memory(memory_request, memory_limit, &policy.spec, range, bounds.max_memory.as_ref())?
            }
        };
        let mut resources = Self {
            cpu_request,
            cpu_limit,
            memory_request,
            memory_limit,
            storage_request: quantity(storage_request),
            storage_limit: quantity(storage_limit),
        };
        if let Some(volume) = CacheVolume::for_policy(&policy.spec) {
            resources.add_volume(volume.size_mib(), profile)?;
        }
        // Most stores are small, so the volume counts only where it could get the pod evicted.
        let is_limited = profile.has_storage_limit || resources.storage_limit.is_some();
        if let Some(size_mib) = store_volume_mib(&policy.spec).filter(|_| is_limited) {
            resources.add_volume(size_mib, profile)?;
        }
        if profile.guaranteed {
            resources.cpu_request.clone_from(&resources.cpu_limit);
            resources.memory_request.clone_from(&resources.memory_limit);
        }
        Ok(resources)
    }

    /// Adds an emptyDir to the ephemeral storage. A limit is set only if the pod already has one,
    /// because it would otherwise cap the application's storage too.
    fn add_volume(&mut self, size_mib: u64, profile: &PodProfile) -> Result<()> {
        let to_mib = |quantity: &Quantity| quantity.ceil().div_ceil(1 << 20);
        let with_volume = |mib: u128| parse_quantity(&format!("{}Mi", mib + u128::from(size_mib)));
        let request = self.storage_request.as_ref().map_or(0, to_mib);
        let default_limit = profile.has_storage_limit.then(|| request.max(DEFAULT_LOG_STORAGE_MIB.into()));
        let limit = self.storage_limit.as_ref().map(to_mib).or(default_limit);
        self.storage_request = Some(with_volume(request)?);
        self.storage_limit = limit.map(with_volume).transpose()?;
        Ok(())
    }

    /// Returns the number of data plane threads: the CPU limit, rounded up. `None` leaves the sidecar's
    /// default.
    pub(super) fn threads(&self) -> Option<u128> {
        self.cpu_limit.as_ref().map(|limit| limit.ceil().clamp(1, MAX_THREADS))
    }

    pub(super) fn into_memory_limit(self) -> Option<Quantity> {
        self.memory_limit
    }

    pub(super) fn to_json(&self) -> Value {
        let amounts = |amounts: [&Option<Quantity>; 3]| -> Map<String, Value> {
            let amounts = ["cpu", "memory", "ephemeral-storage"].into_iter().zip(amounts);
            let amounts = amounts.filter_map(|(name, amount)| Some((name, amount.as_ref()?)));
            amounts.map(|(name, amount)| (name.to_owned(), amount.as_str().into())).collect()
        };
        let kinds = [
            ("limits", amounts([&self.cpu_limit, &self.memory_limit, &self.storage_limit])),
            ("requests", amounts([&self.cpu_request, &self.memory_request, &self.storage_request])),
        ];
        let non_empty = kinds.into_iter().filter(|(_, amounts)| !amounts.is_empty());
        non_empty.map(|(kind, amounts)| (kind.to_owned(), amounts.into())).collect::<Map<_, _>>().into()
    }
}

type OptionalQuantity = Option<Quantity>;

/// Returns the CPU request and limit. A limit causes throttling, so it is set only if configured or required.
fn resolve_cpu(
    request: OptionalQuantity,
    limit: OptionalQuantity,
    profile: &PodProfile,
    range: LimitRange,
) -> Result<(OptionalQuantity, OptionalQuantity)> {
    let default_limit = range.clamp_cpu(parse_quantity(DEFAULT_CPU_LIMIT)?);
    let limit = match &request {
        _ if limit.is_some() || !(profile.guaranteed || profile.needs_cpu_limit) => limit,
        Some(request) => Some(quantity_at_least(default_limit, request)),
        None => Some(default_limit),
    };
    let request = match request {
        Some(request) => request,
        None => quantity_at_most(range.clamp_cpu(parse_quantity(DEFAULT_CPU_REQUEST)?), limit.as_ref()),
    };
    Ok((Some(request), limit))
}

/// Returns the memory request and limit. The default limit covers the key-value store and, as far as `range`
/// allows, the S3 cache buffers.
///
/// A limit that is capped at `max` uses the exact text of `max`. Reformatting it would change the template
/// hash and mark existing pods as outdated.
fn resolve_memory(
    request: OptionalQuantity,
    limit: OptionalQuantity,
    policy: &SidecarPolicySpec,
    range: LimitRange,
    max: Option<&Quantity>,
) -> Result<(OptionalQuantity, OptionalQuantity)> {
    let request = match request {
        Some(request) => request,
        None => quantity_at_most(range.clamp_memory(parse_quantity(DEFAULT_MEMORY_REQUEST)?), limit.as_ref()),
    };
    let limit = match limit {
        Some(limit) => limit,
        None => {
            let store = policy.kv.as_ref().map_or(0, |kv| mebibytes(&kv.max_size) + DEFAULT_KV_HEADROOM_MIB);
            let caches = policy.http.iter().filter_map(|listener| listener.cache.as_ref());
            let fills = caches.map(|CacheSpec { settings, .. }| {
                let tiers = u64::from(settings.has_bucket()) + u64::from(settings.disk_tier().is_some());
                tiers * mebibytes(&settings.fill_memory).max(MIN_S3_CACHE_FILL_MEMORY_MIB)
            });
            let desired =
                store.max(DEFAULT_MEMORY_LIMIT_MIB) + fills.sum::<u64>() * S3_CACHE_FILL_MEMORY_MULTIPLIER;
            let min = match &policy.kv {
                Some(kv) => parse_quantity(&kv_size_with_headroom(&kv.max_size, MIN_KV_HEADROOM_MIB))?,
                None => parse_quantity(MIN_MEMORY_LIMIT)?,
            };
            let desired = quantity_at_most(parse_quantity(&format!("{desired}Mi"))?, max);
            quantity_at_least(quantity_at_least(range.clamp_memory(desired), &min), &request)
        }
    };
    Ok((Some(request), Some(limit)))
}

/// A quantity set explicitly in a policy or annotation, with its source for error messages.
#[derive(derive_more::Display)]
#[display("{source} ({quantity})")]
struct ConfiguredQuantity {
    quantity: Quantity,
    /// The annotation or field that sets the quantity.
    source: String,
}

fn check_request_within_limit(
    request: Option<&ConfiguredQuantity>,
    limit: Option<&ConfiguredQuantity>,
) -> Result<()> {
    match (request, limit) {
        (Some(request), Some(limit)) if request.quantity.thousandths() > limit.quantity.thousandths() => {
            let problem = format!("{request} exceeds {limit}: lower the request or raise the limit");
            Err(InjectError::InvalidResources { problem })
        }
        _ => Ok(()),
    }
}

fn check_quantity_at_least(configured: &ConfiguredQuantity, min: &str, purpose: &str) -> Result<()> {
    if configured.quantity.thousandths() < parse_quantity(min)?.thousandths() {
        let problem = format!("{configured} is too low for {purpose}: use at least {min}");
        return Err(InjectError::InvalidResources { problem });
    }
    Ok(())
}

/// Returns `false` if the memory limit is too low for a key-value store of this size.
pub(super) fn has_memory_for_store(resources: &Resources, kv_size: &ByteSize) -> bool {
    let needed_bytes = u128::from(mebibytes(kv_size) + MIN_KV_HEADROOM_MIB) << 20;
    resources.limits.memory.as_ref().is_none_or(|limit| limit.thousandths() / 1000 >= needed_bytes)
}

fn kv_size_with_headroom(kv_size: &ByteSize, headroom_mib: u64) -> String {
    format!("{}Mi", mebibytes(kv_size) + headroom_mib)
}

fn mebibytes(size: &ByteSize) -> u64 {
    size.bytes().div_ceil(1 << 20)
}

fn parse_quantity(text: &str) -> Result<Quantity> {
    text.parse().map_err(|_| InjectError::JsonEncoding)
}

fn quantity_at_most(quantity: Quantity, limit: Option<&Quantity>) -> Quantity {
    match limit {
        Some(limit) if limit.thousandths() < quantity.thousandths() => limit.clone(),
        _ => quantity,
    }
}

fn quantity_at_least(quantity: Quantity, floor: &Quantity) -> Quantity {
    if floor.thousandths() > quantity.thousandths() { floor.clone() } else { quantity }
}
