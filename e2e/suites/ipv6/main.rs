//! Scenarios that need an IPv6-only cluster. `make test-ipv6` runs them together with the main scenarios.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use e2e::{LoadGenerator, with_operator_values};
use testkit::manifests::{backends, listener, policy, service_backend};

/// Chart values that enable all of the operator's listeners.
const VALUES: &[&str] = &["relay.enabled=true"];

/// Guards the other scenarios, which would also pass on a cluster with IPv4.
#[tokio::test]
async fn cluster_has_no_ipv4_addresses() -> Result<()> {
    with_operator_values(VALUES, "addresses", async |ns| {
        for (resource, field) in [
            ("nodes", r#"status.addresses[?(@.type=="InternalIP")].address"#),
            ("pods", "status.podIPs[*].ip"),
            ("services", "spec.clusterIPs[*]"),
        ] {
            let format = format!("jsonpath={{.items[*].{field}}}");
            let output =
                ns.cluster.kubectl(&["get", resource, "-A", "-o", &format], "").await?.require_success()?;
            let ips: Vec<IpAddr> =
                output.stdout.split_whitespace().filter_map(|ip| ip.parse().ok()).collect();
            ensure!(
                !ips.is_empty() && ips.iter().all(IpAddr::is_ipv6),
                "{resource} have the addresses {ips:?}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn sidecar_watches_through_relay() -> Result<()> {
    with_operator_values(VALUES, "relay", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
        ns.wait_for_rollout("web").await?;
        LoadGenerator::start(ns, "client", 9000).await?.ensure_no_failures().await?;
        let logs = ns.logs("client", "sidecar").await?;
        ensure!(logs.contains("watching through the operator's relay"), "the relay is not used: {logs}");
        Ok(())
    })
    .await
}
