//! Selects the STS endpoint. The endpoint must be in the same AWS partition (such as `aws` or `aws-cn`) as
//! the role to assume.

use std::env;

use crds::{names::aws::domain_for_region, settings::AwsCredentialsSettings};

/// Valid for the `aws` partition only.
const GLOBAL_ENDPOINT: &str = "https://sts.amazonaws.com";

/// A group of AWS regions with its own accounts and domain.
#[derive(derive_ctor::ctor)]
#[ctor(const new)]
struct Partition {
    name: &'static str,
    region_prefix: &'static str,
    default_region: &'static str,
}

/// All partitions except `aws`.
const PARTITIONS: [Partition; 7] = [
    Partition::new("aws-cn", "cn-", "cn-northwest-1"),
    Partition::new("aws-eusc", "eusc-", "eusc-de-east-1"),
    Partition::new("aws-iso", "us-iso-", "us-iso-east-1"),
    Partition::new("aws-iso-b", "us-isob-", "us-isob-east-1"),
    Partition::new("aws-iso-e", "eu-isoe-", "eu-isoe-west-1"),
    Partition::new("aws-iso-f", "us-isof-", "us-isof-south-1"),
    Partition::new("aws-us-gov", "us-gov-", "us-gov-west-1"),
];

/// Returns the STS URL: the `sts` setting if present, otherwise the endpoint for the configured region or the
/// one in the environment.
pub(super) fn resolve_sts_url(settings: &AwsCredentialsSettings) -> String {
    if let Some(url) = &settings.sts {
        return url.as_str().to_owned();
    }
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
    let region = settings.region.clone().or_else(|| variable("AWS_REGION"));
    let region = region.or_else(|| variable("AWS_DEFAULT_REGION"));
    let partition = settings.role_arn.as_ref().and_then(|arn| arn.split(':').nth(1));
    endpoint_url(partition.unwrap_or("aws"), region.as_deref())
}

fn endpoint_url(partition_name: &str, region: Option<&str>) -> String {
    let partition = PARTITIONS.iter().find(|partition| partition.name == partition_name);
    let usable = region.filter(|region| partition_for_region(region) == Some(partition_name));
    if let (Some(region), None) = (region, usable) {
        tracing::warn!(
            region,
            partition = partition_name,
            "the region is not in the role's partition; using the default STS endpoint. Correct awsCredentials.region, or set awsCredentials.sts"
        );
    }
    let region = usable.or(partition.map(|partition| partition.default_region));
    region.map_or_else(
        || GLOBAL_ENDPOINT.to_owned(),
        |region| format!("https://sts.{}", regional_domain(region)),
    )
}

/// Returns the domain under which a region's services are, such as `cn-north-1.amazonaws.com.cn`.
pub fn regional_domain(region: &str) -> String {
    format!("{region}.{}", domain_for_region(region))
}

/// Returns the partition of a region, or `None` for names that are not AWS regions, such as `auto` or
/// `aws-global`.
pub fn partition_for_region(region: &str) -> Option<&'static str> {
    let (area, number) = region.rsplit_once('-')?;
    let is_region = area.contains('-')
        && area.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
        && number.parse::<u8>().is_ok();
    let partition = PARTITIONS.iter().find(|partition| region.starts_with(partition.region_prefix));
    is_region.then(|| partition.map_or("aws", |partition| partition.name))
}

#[cfg(test)]
mod tests {
    use aws_sdk_sts::config::endpoint::{DefaultResolver, Params, ResolveEndpoint};

    use super::*;

    async fn sdk_endpoint(region: &str) -> String {
        let params = Params::builder().region(region).build().unwrap();
        DefaultResolver::new().resolve_endpoint(&params).await.unwrap().url().to_owned()
    }

    #[tokio::test]
    async fn endpoints_match_sdk() {
        for Partition { name, default_region, .. } in PARTITIONS {
            assert_eq!(endpoint_url(name, None), sdk_endpoint(default_region).await);
        }
        for (partition, region) in [
            ("aws", "eu-central-1"),
            ("aws", "us-east-1"),
            ("aws-cn", "cn-north-1"),
            ("aws-us-gov", "us-gov-east-1"),
            ("aws-iso", "us-iso-west-1"),
        ] {
            assert_eq!(endpoint_url(partition, Some(region)), sdk_endpoint(region).await);
        }
    }

    #[test]
    fn ignores_region_outside_partition() {
        for region in [None, Some("cn-north-1"), Some("us-gov-west-1"), Some("auto"), Some("a.test/b-c-1")] {
            assert_eq!(endpoint_url("aws", region), GLOBAL_ENDPOINT, "{region:?}");
        }
        assert_eq!(endpoint_url("aws-cn", Some("us-east-1")), "https://sts.cn-northwest-1.amazonaws.com.cn");
    }
}
