//! The `s3` shorthand. Parsing a policy expands it into an ordinary HTTP listener, so that no reader of a policy
//! can overlook it.

use std::net::SocketAddr;

use serde_json::json;

use super::{
    AwsKeysSecret, AwsSigv4Spec, BackendReference, CacheGroupMembers, CacheGroupSpec, CacheSpec,
    DEFAULT_SITE_NAME, HttpListenerSpec, SecretKeyReference, SecretReference, ServicePort, ServiceReference,
    SiteSpec, SiteTlsSpec, kv::DATA_NAME_PATTERN,
};
use crate::{
    names::{CACHE_GROUP_PORT, S3_LISTENER, S3_PORT, aws},
    settings::{
        AWS_NAME_PATTERN, CacheSettings, CacheZones, DnsBackend, Hedging, KmsObjectPolicy, LocalCache,
        is_default,
    },
    units::{Duration, HttpUrl, PathGlob, ValueError},
};

/// A cached S3 endpoint for the pod's containers.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.endpoint) || self.endpoint.matches('://[^/]+/?$')",
    "message": "endpoint must not have a path: clients name the bucket",
    "refusedIf": "`endpoint` has a path",
}), json!({
    "rule": "!has(self.endpoint) || !self.endpoint.matches('://s3-(accelerate|fips([.]dualstack)?[.](us-[ew]|ca-))[^/]*[.]amazonaws[.]com')",
    "message": "AWS serves this endpoint only with the bucket in the host name: use the region's, or let these clients bypass s3",
    "refusedIf": "`endpoint` is S3's accelerated endpoint, or a FIPS endpoint outside GovCloud",
}), json!({
    "rule": "!has(self.caSecret) || !has(self.endpoint) || self.endpoint.startsWith('https:')",
    "message": "caSecret needs an https endpoint",
    "refusedIf": "`caSecret` is set and `endpoint` starts with `http://`",
})]))]
pub struct S3Spec {
    /// Region of the buckets, such as `eu-central-1`. MinIO uses us-east-1 unless configured otherwise.
    #[schemars(length(min = 1, max = 63), regex(pattern = AWS_NAME_PATTERN))]
    pub region: String,

    /// URL of another store, such as `http://minio:9000`. A host of the form `NAME` or `NAME.NAMESPACE.svc` is a
    /// Service. Defaults to AWS's endpoint for `region`.
    pub endpoint: Option<HttpUrl>,

    /// Secret with the pod's credentials in the keys `accessKey` and `secretKey`. Defaults to each container's own
    /// keys or role.
    pub credentials_secret: Option<SecretReference>,

    /// Signs requests that have any session token as the pod, which containers with IRSA need to use the cache.
    /// The sidecar cannot verify these sessions, so a narrower, expired or forged one gets all of the pod's rights.
    pub any_session_acts_as_pod: bool,

    /// Gives `region`, and a random key that stands for `credentialsSecret`, to containers that set none. These
    /// hide a region or credentials in the image or on the node, also from the clients of other AWS services.
    pub inject_region_and_keys: bool,

    /// Secret with the CA certificates used to verify the store. Defaults to the Mozilla root CAs.
    pub ca_secret: Option<SecretKeyReference>,

    /// Settings of the cache. Defaults to 1Gi of local disk.
    pub cache: Option<S3CacheSpec>,

    /// Requests an object a second time if its response is late. `{enabled: false}` turns it off. Defaults to on.
    pub hedging: Option<Hedging>,
}

/// The cache of the S3 endpoint.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!has(self.members) || !(has(self.name) || has(self.local) || has(self.group))",
    "message": "members cannot be used with name, local or group, which belong in the members' policy",
    "refusedIf": "`members` is set with `name`, `local` or `group`",
})]))]
pub struct S3CacheSpec {
    /// Reads through the permanent members that have this name for their cache and their ServiceAccount. They
    /// must be in the pod's namespace, and have the same `region` and `endpoint`.
    #[schemars(length(max = 63), regex(pattern = DATA_NAME_PATTERN))]
    pub members: Option<String>,

    /// Name of the cache's group, and of its data on disk. Defaults to `kv.name`, or else the policy's name.
    #[schemars(length(max = 55), regex(pattern = DATA_NAME_PATTERN))]
    pub name: Option<String>,

    /// The cache on local disk, whose files are not encrypted.
    pub local: Option<LocalCache>,

    /// Pools the disks of the pods that have the same cache name and ServiceAccount. `{}` enables it.
    pub group: Option<CacheGroupSpec>,

    /// Time for which a role that the store has allowed to read an object gets hits without another request. At
    /// most 1h, or 24h with `immutable`. Defaults to the time that `members` have, or else `0s`.
    pub revalidate_after: Option<Duration>,

    /// Limits `revalidateAfter` to the paths of objects that never change, such as `*.parquet` or
    /// `/BUCKET/models/*`. Required for `revalidateAfter` in a group.
    #[schemars(length(min = 1, max = 64))]
    pub immutable: Vec<PathGlob>,

    /// Whether KMS-encrypted objects are cached. Allow serves them to any role that may read the object, even if it
    /// may not use the key. Defaults to `Bypass`.
    #[serde(skip_serializing_if = "is_default")]
    pub kms_objects: KmsObjectPolicy,

    /// Whether each zone of a group has its own copy. Separate reads only from members in the pod's zone, and from
    /// the store if there is none. Pooled reads from all members, so their capacities add up. Defaults to
    /// `Separate` for AWS S3, else `Pooled`.
    #[schemars(with = "CacheZones")]
    pub zones: Option<CacheZones>,
}

impl S3Spec {
    /// Returns the URL of the store.
    pub fn store_url(&self) -> Result<HttpUrl, ValueError> {
        match &self.endpoint {
            Some(endpoint) => Ok(endpoint.clone()),
            None => format!("https://s3.{}.{}", self.region, aws::domain_for_region(&self.region)).parse(),
        }
    }

    pub(super) fn to_listener(&self) -> Result<HttpListenerSpec, ValueError> {
        let cache = self.cache.clone().unwrap_or_default().into_cache()?;
        let mut listener = HttpListenerSpec::new(S3_LISTENER, S3_PORT, vec![self.to_site()?]);
        listener.settings.hedging.clone_from(&self.hedging);
        Ok(HttpListenerSpec { cache, ..listener })
    }

    fn to_site(&self) -> Result<SiteSpec, ValueError> {
        let endpoint = self.store_url()?;
        let mut tls = SiteTlsSpec { ca_secret: self.ca_secret.clone(), ..SiteTlsSpec::default() };
        let mut backend = BackendReference { service: None, addresses: None, dns: None, weight: 1 };
        if let Ok(ip) = endpoint.host().parse() {
            backend.addresses = Some(vec![SocketAddr::new(ip, endpoint.port()).to_string().parse()?]);
        } else if let Some(service) = named_service(&endpoint) {
            backend.service = Some(service);
            tls.settings.server_name = Some(endpoint.host().parse()?);
        } else {
            backend.dns = Some(DnsBackend::new(endpoint.host().parse()?, endpoint.port()));
        }
        let mut site = SiteSpec::new(DEFAULT_SITE_NAME, vec![backend]);
        site.settings.host = self.endpoint.as_ref().map(|endpoint| endpoint.authority().to_owned());
        site.tls = endpoint.is_secure().then_some(tls);
        let keys = AwsKeysSecret { credentials_secret: self.credentials_secret.clone() };
        site.aws_sigv4 = Some(AwsSigv4Spec {
            as_pod: true,
            any_session_acts_as_pod: self.any_session_acts_as_pod,
            unsigned_payload: !endpoint.is_secure(),
            ..AwsSigv4Spec::new(&self.region, keys)
        });
        Ok(site)
    }
}

/// Returns the Service that an endpoint names. Only backends from a Service are called through the mesh.
fn named_service(endpoint: &HttpUrl) -> Option<ServiceReference> {
    let host = endpoint.host().to_ascii_lowercase();
    let labels: Vec<&str> = host.split('.').collect();
    let (name, namespace) = match labels[..] {
        [name] if name != "localhost" => (name, None),
        [name, namespace, "svc"] => (name, Some(namespace.to_owned())),
        _ => return None,
    };
    Some(ServiceReference { name: name.to_owned(), namespace, port: ServicePort::Number(endpoint.port()) })
}

impl S3CacheSpec {
    /// Returns `None` if the cache has neither disk space nor a group.
    fn into_cache(self) -> Result<Option<CacheSpec>, ValueError> {
        let Self { members, name, mut local, mut group, revalidate_after, immutable, kms_objects, zones } =
            self;
        if let Some(policy) = members {
            local = Some(LocalCache { capacity: "0".parse()?, directory: None });
            let members = Some(CacheGroupMembers { policy, account: None });
            // The default port would depend on the reader's other listeners.
            group = Some(CacheGroupSpec { port: Some(CACHE_GROUP_PORT), members, readers: Vec::new() });
        }
        let settings = CacheSettings {
            local,
            revalidate_after,
            immutable,
            kms_objects,
            zones,
            ..CacheSettings::default()
        };
        let has_storage = group.is_some() || settings.disk_tier().is_some();
        let cache =
            CacheSpec { name, settings, group, fill: None, credentials_secret: None, ca_secret: None };
        Ok(has_storage.then_some(cache))
    }
}
