//! Remembers the regions of buckets, and directs requests to them. Performs no I/O.
//!
//! A response names only a region. Its host is derived from the site's, and stays in the same AWS partition. For other
//! stores, only the signature's region changes.

use quick_cache::sync::Cache as Map;
use sidecar_http_types::message::{RequestEdits, RequestHead, ResponseHead};
use sidecar_s3_cache::credentials::{partition_for_region, regional_domain};

use super::addressing::{SignedAddress, host_name, subdomain};

const MAX_BUCKETS: usize = 1024;
const MAX_NAME_LEN: usize = 255;
/// The names of S3's public endpoints within a region's domain.
const AWS_ENDPOINTS: [&str; 4] = ["s3", "s3.dualstack", "s3-fips", "s3-fips.dualstack"];

#[derive(Debug)]
pub(crate) struct BucketRegions {
    home: String,
    by_bucket: Map<String, String>,
}

/// The address and the region for which a request is signed.
#[derive(Debug)]
pub(crate) struct Destination {
    pub(crate) address: SignedAddress,
    pub(crate) region: String,
    /// The host to connect to in place of the backend.
    pub(crate) other_endpoint: Option<String>,
    /// Set if the response may move the request to another region.
    pub(crate) bucket: Option<Bucket>,
}

#[derive(Debug)]
pub(crate) struct Bucket {
    name: String,
    /// The host and the path of a HeadBucket request, if one could tell more than is known.
    pub(crate) lookup: Option<SignedAddress>,
}

impl Destination {
    /// Leaves the request as the client has addressed it, whatever its bucket's region.
    pub(crate) fn at_client_address(self) -> Self {
        Self { address: SignedAddress::default(), other_endpoint: None, bucket: None, ..self }
    }
}

impl BucketRegions {
    pub(super) fn new(home: &str) -> Self {
        Self { home: home.to_owned(), by_bucket: Map::new(MAX_BUCKETS) }
    }

    /// Moves `destination` from the site's region to the bucket's. `endpoint` is the backend's host name.
    pub(super) fn direct(
        &self,
        destination: &mut Destination,
        endpoint: &str,
        request: &RequestHead,
        edits: &RequestEdits<'_>,
    ) {
        let edits = destination.address.apply(*edits);
        let host =
            edits.host.map_or_else(|| String::from_utf8_lossy(request.host()).into_owned(), str::to_owned);
        let target = String::from_utf8_lossy(edits.path.unwrap_or(request.path()));
        let Some((name, root)) = find_bucket(&host, &target, endpoint) else { return };
        let is_root = target.trim_end_matches('/') == root.trim_end_matches('/');
        let region = if let Some(lines) = edits.signature_lines {
            signed_region(lines)
        } else if is_root && request.method() == b"PUT" && self.aws_endpoint(endpoint).is_some() {
            // A bucket is created in the region of the client.
            request.fields.get("authorization").and_then(signed_region)
        } else {
            let known = self.by_bucket.get(&name);
            let is_lookup = is_root && request.method() == b"HEAD";
            let lookup = (known.is_none() && !is_lookup)
                .then(|| SignedAddress { host: Some(host.clone()), path: Some(root.into_bytes()) });
            destination.bucket = Some(Bucket { name, lookup });
            known
        };
        let Some(region) = region.filter(|region| *region != self.home) else { return };
        if let Some(service) = self.aws_endpoint(endpoint) {
            if partition_for_region(&region) != partition_for_region(&self.home) {
                return;
            }
            let other = format!("{service}.{}", regional_domain(&region));
            destination.address.host = Some(host.replace(endpoint, &other));
            destination.other_endpoint = Some(other);
        }
        destination.region = region;
    }

    /// Records the region that a response shows.
    pub(crate) fn learn(&self, destination: &Destination, response: &ResponseHead) {
        let Some(bucket) = &destination.bucket else { return };
        let named = response.fields.get("x-amz-bucket-region").and_then(parse_region);
        let is_confirmed = bucket.lookup.is_some() && response.status < 300;
        if let Some(region) = named.or_else(|| is_confirmed.then(|| destination.region.clone())) {
            self.by_bucket.insert(bucket.name.clone(), region);
        } else if response.status == 301 && bucket.lookup.is_none() {
            self.by_bucket.remove(&bucket.name);
        }
    }

    fn aws_endpoint<'a>(&self, endpoint: &'a str) -> Option<&'a str> {
        partition_for_region(&self.home)?;
        subdomain(endpoint, &regional_domain(&self.home)).filter(|service| AWS_ENDPOINTS.contains(service))
    }
}

/// Returns the name of a request's bucket, and the path of the bucket itself.
fn find_bucket(host: &str, target: &str, endpoint: &str) -> Option<(String, String)> {
    let (name, root) = match subdomain(&host_name(host), endpoint).filter(|name| !name.is_empty()) {
        Some(name) => (name.to_owned(), "/".to_owned()),
        None => {
            let name = target.strip_prefix('/')?.split(['/', '?']).next()?;
            (name.to_owned(), format!("/{name}"))
        }
    };
    (1..=MAX_NAME_LEN).contains(&name.len()).then_some((name, root))
}

/// Returns the region in the credential scope of a signature.
fn signed_region(signature: &[u8]) -> Option<String> {
    let (start, _) = str::from_utf8(signature).ok()?.split_once("/s3/aws4_request")?;
    parse_region(start.rsplit('/').next()?.as_bytes())
}

fn parse_region(text: &[u8]) -> Option<String> {
    let is_valid = (1..=MAX_NAME_LEN).contains(&text.len())
        && text.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte));
    is_valid.then(|| String::from_utf8_lossy(text).into_owned())
}
