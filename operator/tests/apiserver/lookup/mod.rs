//! Address lookups against the complete operator, with the chart's RBAC permissions.

mod fixture;

use std::net::Ipv4Addr;

use crds::mesh::lookup::{LookupAnswer, LookupKey};
use operator::{
    run::{ApiClients, OperatorSockets, run_until_shutdown},
    server::ServerLimits,
};
use serde_json::json;
use testkit::{apiserver::ApiServer, eventually};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use self::fixture::{MeshNamespace, SimulatedSidecar};
use super::{lifecycle::run_args, support::*};

#[tokio::test]
async fn lookups_follow_the_cluster_until_shutdown() -> anyhow::Result<()> {
    let server = tokio::task::spawn_blocking(ApiServer::start).await??;
    let admin = server.client().await?;
    install_from_release(&admin, &["ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding"]).await?;
    let client = server.client_as(Some(OPERATOR_SERVICE_ACCOUNT)).await?;
    let clients = ApiClients { non_retrying: client.clone(), retrying: client.clone(), lease: client };
    let bind = || TcpListener::bind("127.0.0.1:0");
    let sockets = OperatorSockets {
        webhook: bind().await?,
        identity: bind().await?,
        relay: None,
        admin: bind().await?,
    };
    let issuer = sockets.identity.local_addr()?;
    let shutdown = CancellationToken::new();
    let operator = tokio::spawn(run_until_shutdown(run_args()?, clients, sockets, shutdown.clone()));

    let shop = MeshNamespace::create(&admin, "shop").await?;
    let identity =
        eventually(WAIT_TIMEOUT, "an identity", async || Ok(shop.request_identity(issuer).await.ok()))
            .await?;
    let connect = || SimulatedSidecar::connect(Ipv4Addr::LOCALHOST, issuer, &identity);
    let mut sidecar = eventually(WAIT_TIMEOUT, "a stream", async || Ok(connect().await.ok())).await?;
    follow_workload(&mut sidecar, &MeshNamespace::create(&admin, "pay").await?).await?;

    // More streams than the issuer allows connections must leave room for certificate requests.
    let mut others = Vec::new();
    for _ in 0..ServerLimits::IDENTITY.max_connections {
        others.push(connect().await?);
    }
    shop.request_identity(issuer).await?;

    shutdown.cancel();
    let end = sidecar.wait_for(&LookupKey::Cluster, |_| false).await;
    assert!(format!("{end:?}").contains("closing the connection"), "{end:?}");
    Ok(operator.await??)
}

/// Creates a workload in a namespace that exports nothing, and checks the answers at each step.
async fn follow_workload(sidecar: &mut SimulatedSidecar, namespace: &MeshNamespace) -> anyhow::Result<()> {
    let cluster_ip = namespace.create_service("card").await?;
    let empty = LookupAnswer::EmptyServices(vec![(cluster_ip, 80).into()]);
    sidecar.look_up(&LookupKey::EmptyServices, |answer| *answer == empty).await?;
    let service = LookupKey::Address(cluster_ip);
    assert_eq!(sidecar.look_up(&service, |_| true).await?, LookupAnswer::Unknown);

    let pod_ip = "10.244.0.1".parse()?;
    namespace.create_pods("card", &[pod_ip]).await?;
    let accepts_tunnels =
        |answer: &_| matches!(answer, LookupAnswer::Service(found) if found.tunnel_ports == [80]);
    sidecar.wait_for(&service, accepts_tunnels).await?;
    let endpoints = json!(sidecar.look_up(&LookupKey::Endpoints("pay/card".to_owned()), |_| true).await?);
    let pod = LookupKey::Address(pod_ip);
    let record = json!(sidecar.look_up(&pod, |answer| *answer != LookupAnswer::Unknown).await?);
    let uid = &endpoints["endpoints"]["card"]["endpoints"][0]["targetRef"]["uid"];
    assert_eq!(
        record["pod"],
        json!({"uid": uid, "namespace": "pay", "account": "web", "ips": [pod_ip], "samePort": true, "service": "pay/card"})
    );

    namespace.set_pod_status("card-0", json!({"phase": "Succeeded"})).await?;
    sidecar.wait_for(&pod, |answer| *answer == LookupAnswer::Unknown).await.map(drop)
}
