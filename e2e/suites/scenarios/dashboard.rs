//! A user finds the faults of a shop in the dashboard, with a real browser.

use anyhow::Result;
use e2e::with_namespace;
use testkit::{built_binary_path, python_interpreter};

#[tokio::test]
async fn problems_are_found_within_two_clicks() -> Result<()> {
    with_namespace("dashboard", async |ns| {
        ns.enable_injection().await?;
        let script = format!(
            "kubectl -n {namespace} apply -f e2e/suites/scenarios/dashboard.yaml
hack/install-packages chromium chromium-driver:chromedriver </dev/null
kubectl -n {namespace} rollout status deployment --timeout 8m
'{python}' -B e2e/suites/protocols/dashboard_tour.py '{plugin}' {namespace}",
            namespace = ns.name,
            python = python_interpreter()?.display(),
            plugin = built_binary_path("operator")?.display(),
        );
        ns.cluster.shell(&script).await?.require_success().map(drop)
    })
    .await
}
