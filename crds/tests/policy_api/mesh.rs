//! Validation of the `mesh` block.

use testkit::apiserver::ApiServer;

use super::{POLICY_HEADER, SITE, apply, assert_rejected};

#[tokio::test]
async fn rejects_invalid_mesh() -> anyhow::Result<()> {
    let namespace = ApiServer::shared().await.create_namespace("refused-mesh").await?;
    let http = format!("mesh: {{}}, http: [{{name: a, port: 15472, sites: [{SITE}]}}]");
    for (spec, expected) in [
        (http.as_str(), "which the mesh needs"),
        (
            "mesh: {}, tcp: [{name: a, port: 15473, backends: [{addresses: ['10.0.0.1:1']}]}]",
            "which the mesh needs",
        ),
        ("mesh: {}, kv: {port: 15472}", "which the mesh needs"),
        ("mesh: {}, injection: {mode: Container}", "native sidecar"),
        ("mesh: {mode: strict}", r#""Permissive", "Strict""#),
        ("mesh: {namespaces: [Shop]}", "spec.mesh.namespaces[0]"),
        ("mesh: {exclude: [a/b/c]}", "spec.mesh.exclude[0]"),
        ("mesh: {allow: [{to: [cart], from: [web]}]}", "spec.mesh.allow[0].from[0]"),
        ("mesh: {allow: [{to: [shop/cart], from: []}]}", "spec.mesh.allow[0].to[0]"),
        ("mesh: {allow: [{to: [cart]}]}", "spec.mesh.allow[0].from"),
        ("mesh: {open: [{to: [cart]}]}", "spec.mesh.open[0].ports"),
        ("mesh: {open: [{ports: [0]}]}", "spec.mesh.open[0].ports[0]"),
    ] {
        assert_rejected(&namespace, spec, &format!("{POLICY_HEADER}spec: {{{spec}}}"), expected).await?;
    }
    Ok(())
}

#[tokio::test]
async fn accepts_empty_and_full_mesh() -> anyhow::Result<()> {
    let namespace = ApiServer::shared().await.create_namespace("accepted-mesh").await?;
    let full = "{mode: Strict, namespaces: [pay], exclude: [db, pay/db], open: [{ports: [9090]}], \
                allow: [{to: [cart, '*'], from: [shop/web, 'ops/*'], ports: [80]}]}";
    for mesh in ["{}", full] {
        let output = apply(&namespace, &format!("{POLICY_HEADER}spec: {{mesh: {mesh}}}")).await?;
        anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}
