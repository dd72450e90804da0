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
        ("mesh: {allow: [{to: [cart], from: [shop/web/a]}]}", "spec.mesh.allow[0].from[0]"),
        ("mesh: {allow: [{to: [shop/cart], from: []}]}", "spec.mesh.allow[0].to[0]"),
        ("mesh: {allow: [{to: [cart]}]}", "spec.mesh.allow[0].from"),
        ("mesh: {default: deny}", r#""Allow", "Deny""#),
        ("mesh: {allow: [{to: [a], from: ['*/web']}]}", "spec.mesh.allow[0].from[0]"),
        ("mesh: {allow: [{to: [a], networks: [10.0.0.0/33]}]}", "spec.mesh.allow[0].networks[0]"),
        ("mesh: {allow: [{to: [a], from: [], ports: ['80']}]}", "spec.mesh.allow[0].ports[0]"),
        ("mesh: {allow: [{to: [a], from: [], ports: [65536]}]}", "spec.mesh.allow[0].ports[0]"),
        ("mesh: {allow: [{to: [a], from: [], requests: []}]}", "spec.mesh.allow[0].requests"),
        ("mesh: {allow: [{to: [a], from: [], requests: [{}]}]}", "a path is required"),
        ("mesh: {allow: [{to: [a], from: [], requests: [{method: GET, path: {}}]}]}", "needs a value"),
        ("mesh: {allow: [{to: [a], from: [], requests: [{path: {value: a}}]}]}", "begins with /"),
        (
            "mesh: {allow: [{to: [a], from: [], requests: [{path: {type: RegularExpression, value: (}}]}]}",
            "RE2",
        ),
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
                allow: [{to: [cart, '*'], from: [client, shop/web, 'ops/*'], ports: [80]}]}";
    let by_request = "{default: Deny, skipPorts: [25], skipNetworks: ['fd00::/8'], allow: [\
                      {to: [web], networks: [10.8.0.0/16], ports: [http, 80]}, {to: [pay], from: [./*, '*/*'], \
                      requests: [{path: {value: /}}, {grpcMethod: {service: pay.Pay, method: Charge}}]}]}";
    for mesh in ["{}", full, by_request] {
        let output = apply(&namespace, &format!("{POLICY_HEADER}spec: {{mesh: {mesh}}}")).await?;
        anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}
