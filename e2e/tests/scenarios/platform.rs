//! What an administrator sets for many namespaces at once.

use anyhow::{Context, Result, ensure};
use crds::names::annotations;
use e2e::{
    Load, eventually,
    manifests::{self, backends, listener, policy, to_service},
    sidecar, with_namespace,
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;

const SOON: std::time::Duration = std::time::Duration::from_secs(30);

#[tokio::test]
async fn in_a_namespace_that_asks_for_it_each_pod_that_a_policy_selects_gets_its_sidecar() -> Result<()> {
    with_namespace("labelled", async |ns| {
        let asks = [("sidecar.io/inject", "enabled")];
        ns.with_another(&asks, async |ns| {
            let mut web = policy("web", &[listener("web", 9000, &[to_service("web")])]);
            web["spec"]["podSelector"] = json!({"matchLabels": {"app": "client"}});
            // The servers themselves are selected by no policy, and start bare.
            let warnings = ns.apply(&backends("web", 1, &[])).await?;
            ensure!(warnings.is_empty(), "a Deployment is none of the webhook's business: {warnings}");
            ns.apply_policy(&web).await?;
            let server = ns.rolled_out("web").await?.remove(0);
            let decision = server.annotations().get(annotations::DECISION).context("it is marked")?;
            ensure!(decision.starts_with(annotations::DECISION_BARE), "{decision}");

            let mut client = Load::manifest("client", 9000);
            client["metadata"]["annotations"] = json!({});
            ns.apply(&[client]).await?;
            Load::of(ns, "client").await?.unharmed().await?;
            sidecar(&ns.api::<Pod>().get("client").await?)?;
            let warnings = ns.apply(&[manifests::pod("other", &["sleep"])]).await?;
            ensure!(warnings.contains("without a sidecar"), "{warnings}");
            Ok(())
        })
        .await
    })
    .await
}

#[tokio::test]
async fn a_namespace_that_only_warns_lets_every_pod_start_and_says_what_is_wrong() -> Result<()> {
    with_namespace("warned", async |ns| {
        ns.with_another(&[("sidecar.io/enforcement", "warn")], async |ns| {
            let warnings = ns.apply(&[manifests::opted_in(manifests::pod("early", &["sleep"]))]).await?;
            ensure!(warnings.contains("has no SidecarPolicy"), "{warnings}");
            ns.ready("early").await?;
            ns.apply(&backends("web", 1, &[])).await?;
            ns.apply_policy(&policy("web", &[listener("web", 9000, &[to_service("web")])])).await?;
            ns.rolled_out("web").await?;
            Load::start(ns, "client", 9000).await?.unharmed().await?;
            sidecar(&ns.api::<Pod>().get("client").await?).map(drop)
        })
        .await
    })
    .await
}

#[tokio::test]
async fn a_policy_of_the_cluster_serves_pods_of_the_namespaces_that_it_selects() -> Result<()> {
    with_namespace("cluster-policy", async |ns| {
        ns.apply(&backends("web", 2, &[])).await?;
        let mut web = policy(
            "unused",
            &[listener(
                "web",
                9000,
                &[json!({"service": {"name": "web", "namespace": ns.name, "port": 80}})],
            )],
        );
        web["kind"] = json!("ClusterSidecarPolicy");
        web["metadata"] = json!({"name": ns.name});
        web["spec"]["namespaceSelector"] = json!({"matchLabels": {"kubernetes.io/metadata.name": ns.name}});
        ns.apply(&[web]).await?;
        let outcome = async {
            ns.rolled_out("web").await?;
            let load = Load::start(ns, "client", 9000).await?;
            ensure!(load.more(200).await?.len() == 2, "both backends respond");
            load.unharmed().await?;
            let pod = ns.api::<Pod>().get("client").await?;
            ensure!(
                pod.annotations().get(annotations::INJECTED_POLICY) == Some(&format!("cluster/{}", ns.name))
            );
            let counted = ["get", "clustersidecarpolicy", &ns.name, "-o", "jsonpath={.status.pods.current}"];
            eventually(SOON, "its status counts the pod", async || {
                Ok((ns.kubectl(&counted, "").await?.accepted()?.stdout == "1").then_some(()))
            })
            .await
        };
        let outcome = outcome.await;
        ns.kubectl(&["delete", "clustersidecarpolicy", &ns.name], "").await?.accepted()?;
        outcome
    })
    .await
}

#[tokio::test]
async fn a_policy_that_combines_adds_its_listener_to_the_pods_of_another() -> Result<()> {
    with_namespace("combined", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply(&backends("store", 1, &[])).await?;
        let mut platform = policy(
            "platform",
            &[listener("store", 9001, &[to_service("store")]), listener("web", 9002, &[to_service("store")])],
        );
        platform["spec"]["combine"] = json!(true);
        ns.apply_policy(&platform).await?;
        ns.apply_policy(&policy("own", &[listener("web", 9000, &[to_service("web")])])).await?;
        ns.rolled_out("web").await?;
        ns.rolled_out("store").await?;
        let load = Load::start(ns, "client", 9000).await?;
        let shares = load.more(50).await?;
        ensure!(!shares.is_empty() && shares.keys().all(|name| name.starts_with("web")), "{shares:?}");
        let added = ns
            .kubectl(&["exec", "client", "--", "/bin/workload", "get", "http://127.0.0.1:9001/"], "")
            .await?
            .accepted()?;
        ensure!(added.stdout.contains("store"), "{}", added.stdout);
        load.unharmed().await?;
        let conditions =
            "jsonpath={.status.conditions[?(@.type==\"Conflicted\")].message} {.status.pods.current}";
        eventually(SOON, "the policy says what it cannot add", async || {
            let reported = ns
                .kubectl(&["get", "sidecarpolicy", "platform", "-o", conditions], "")
                .await?
                .accepted()?
                .stdout;
            Ok((reported.contains("listener web is left out of the pods of policy own")
                && reported.ends_with(" 1"))
            .then_some(()))
        })
        .await?;
        platform["spec"]["http"][0]["port"] = json!(9003);
        ns.apply_policy(&platform).await?;
        eventually(SOON, "an edit of what was added reaches the pod", async || {
            let ask = ["exec", "client", "--", "/bin/workload", "get", "http://127.0.0.1:9003/"];
            Ok(ns.kubectl(&ask, "").await?.accepted().is_ok().then_some(()))
        })
        .await
    })
    .await
}

#[tokio::test]
async fn an_image_that_does_not_start_reaches_only_the_first_pods() -> Result<()> {
    with_namespace("canary", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        let mut web = policy("web", &[listener("web", 9000, &[to_service("web")])]);
        web["spec"]["injection"]["rollout"] = json!({"canary": "100%"});
        ns.apply_policy(&web).await?;
        let phase = async |wanted: &str| {
            eventually(SOON, wanted, async || {
                let ask = ["get", "sidecarpolicy", "web", "-o", "jsonpath={.status.rollout.phase}"];
                Ok((ns.kubectl(&ask, "").await?.accepted()?.stdout == wanted).then_some(()))
            })
            .await
        };
        phase("Stable").await?;
        // A registry may respond later, but the kubelet never accepts capital letters.
        web["spec"]["injection"]["image"] = json!("127.0.0.1:1/None:1");
        ns.apply_policy(&web).await?;
        phase("Canary").await?;
        ns.apply(&[Load::manifest("first", 9000)]).await?;
        // The kubelet's time is not the operator's.
        ns.pod_when("first", "has an image that is refused", |pod| {
            json!(pod.status).to_string().contains("InvalidImageName")
        })
        .await?;
        phase("Halted").await?;
        // The next one has the image before it.
        ns.rolled_out("web").await?;
        Load::start(ns, "next", 9000).await?.unharmed().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn metrics_that_are_the_pods_own_reach_others_only_by_a_listener() -> Result<()> {
    with_namespace("metrics", async |ns| {
        // As docs/security.md has it, but for TLS, whose clients have their own tests.
        let own = json!({"addresses": ["127.0.0.1:15470"]});
        let mut metrics = listener("metrics", 15480, &[own]);
        metrics["address"] = json!("0.0.0.0");
        let mut web = policy("web", &[metrics]);
        web["spec"]["injection"]["localMetrics"] = json!(true);
        ns.apply_policy(&web).await?;
        ns.apply(&[manifests::opted_in(manifests::pod("client", &["sleep"]))]).await?;
        ns.ready("client").await?;
        let (status, _) = ns.http_get("client", 15470, "/metrics").await?;
        ensure!(status == 403, "{status}");
        let (status, page) = ns.http_get("client", 15480, "/metrics").await?;
        ensure!(status == 200 && page.contains("sidecar_build_info"), "{status}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn an_ordinary_container_ends_with_its_job() -> Result<()> {
    with_namespace("ending", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        let mut web = policy("web", &[listener("web", 9000, &[to_service("web")])]);
        web["spec"]["injection"]["mode"] = json!("Container");
        ns.apply_policy(&web).await?;
        ns.rolled_out("web").await?;
        // The application finds its sidecar ready, though the kubelet waits for no ordinary container by itself.
        let ask = "wget -q -O - http://127.0.0.1:9000/";
        let mut quitting = manifests::job("quitting", &[]);
        let quit = format!("{ask} && wget -q -O - --post-data= http://127.0.0.1:15470/quit");
        quitting["spec"]["template"]["spec"]["containers"][0] = manifests::shell("app", &quit);
        ns.apply(&[manifests::opted_in(quitting)]).await?;
        completes(ns, "quitting").await?;

        web["spec"]["injection"]["watchOwnPod"] = json!(true);
        ns.apply_policy(&web).await?;
        let mut watched = manifests::job("watched", &[]);
        watched["spec"]["template"]["spec"]["containers"][0] = manifests::shell("app", ask);
        let warnings = ns.apply(&[manifests::opted_in(watched)]).await?;
        ensure!(!warnings.contains("will not finish"), "{warnings}");
        completes(ns, "watched").await
    })
    .await
}

async fn completes(ns: &e2e::Namespace, job: &str) -> Result<()> {
    let wait = ["wait", "--for=condition=Complete", &format!("job/{job}"), "--timeout=55s"];
    ns.kubectl(&wait, "").await?.accepted().map(drop)
}

#[tokio::test]
async fn the_plug_in_of_kubectl_says_what_is_the_case_and_what_would_be() -> Result<()> {
    with_namespace("plugin", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[to_service("web")])])).await?;
        Load::start(ns, "client", 9000).await?;
        ns.apply(&[manifests::pod("plain", &["sleep"])]).await?;
        let operator = e2e::built("operator")?;
        let plugin = async |what: &str| {
            let script = format!(
                "folder=$(mktemp -d); trap 'rm -r $folder' EXIT\nln -s '{}' $folder/kubectl-sidecar\nPATH=$folder:$PATH\n\
                 kubectl sidecar {what} -n {}",
                operator.display(),
                ns.name,
            );
            Ok::<_, anyhow::Error>(ns.cluster.shell(&script).await?.accepted()?.stdout)
        };
        let checked = plugin("check").await?;
        ensure!(!checked.contains("BAD") && checked.contains("the webhook responds, and injects pods"), "{checked}");
        let explained = plugin("explain client").await?;
        for part in ["injected by policy web at generation 1", "running, ready, 0 restarts", "current, of generation 1"] {
            ensure!(explained.contains(part), "{part} is in: {explained}");
        }
        let plain = plugin("explain plain").await?;
        ensure!(plain.contains("without a sidecar: not annotated sidecar.io/inject"), "{plain}");
        ensure!(plugin("status").await?.contains("client"));
        let shown = plugin("top client --once").await?;
        ensure!(shown.contains(&format!("at {}/client - all backends up", ns.name)), "{shown}");
        Ok(())
    })
    .await
}
