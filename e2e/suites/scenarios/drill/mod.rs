//! The incident drill. Each row of [`table`] causes one fault in a small shop. Within a minute, `check`, `status`,
//! `stat`, `edges` and the dashboard must name the same cause and fix, and count the calls as the client does.
//! The row then applies that fix, and the problem must go away.

mod client;
mod counts;
mod judge;
mod problems;
mod row;
mod shop;
mod steps;
mod table;
mod views;
mod waiting;

/// Defines a test for each of these rows.
macro_rules! drills {
    ($($name:ident,)+) => {$(
        #[tokio::test]
        async fn $name() -> anyhow::Result<()> {
            crate::drill::judge::run(stringify!($name), crate::drill::table::$name()).await
        }
    )+};
}

drills! {
    backend_slower_than_timeout,
    full_store,
    wrong_target_port,
    healthy_shop_during_rolling_update,
}

/// Only `make test-drill` runs these.
mod long {
    drills! {
        backend_returns_500,
        one_of_two_pods_returns_500,
        backend_returns_404,
        one_of_three_pods_hangs,
        backend_takes_four_seconds,
        wrong_health_path,
        route_without_catch_all,
        wrong_service_name,
        wrong_service_port,
        idle_listener_with_unknown_name,
        dead_http_backend,
        one_of_two_backends_dead,
        dead_tcp_backend,
        hung_tcp_backend,
        wrong_s3_secret,
        no_store_object,
        denied_reads_through_cache_group,
        cache_group_without_members,
        store_cut_off_from_peers,
        external_server_down,
        service_without_endpoints,
        denied_caller,
        rule_with_service_port,
        rule_with_accounts_and_networks,
        unmeshed_caller_in_strict_mode,
        unmeshed_caller_in_permissive_mode,
        sidecar_out_of_memory,
        sidecar_throttled,
        missing_secret,
        annotation_on_deployment,
        annotation_without_policy,
        pods_older_than_policy,
        restricted_namespace,
    }
}
