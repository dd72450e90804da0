//! Tests what a sidecar finds out about its node at startup.

mod privileged {
    use std::net::TcpListener;

    use crds::{
        admin::{STATUS_PATH, SidecarStatus},
        diagnosis::Code,
    };
    use serde_json::json;
    use testkit::{get, mesh_pods::PodNetwork, program::run_with_env, reexec_in_netns, retry};

    #[test]
    fn reports_socket_load_balancing_and_features_that_installer_lacked() {
        if !reexec_in_netns() {
            return;
        }
        let network = PodNetwork::create();
        let pod = network.add_pod(2);
        let arguments = ["redirect", "--except-group", "15470", "--all-tcp", "--inbound"];
        let (code, _, warnings) = pod.enter(|| run_with_env(&arguments, &[]));
        assert_eq!(code, Some(0), "{warnings}");
        // Linux replaces 0.0.0.0 inside `connect()`, as Cilium replaces a cluster IP.
        let _api_server = pod.enter(|| TcpListener::bind("127.0.0.1:6443")).unwrap();
        let env_vars = [("KUBERNETES_SERVICE_HOST", "0.0.0.0"), ("KUBERNETES_SERVICE_PORT", "6443")];
        let sidecar = network.spawn_sidecar(&pod, Some("shop/web"), &json!({"mesh": {}}), &env_vars);
        sidecar.wait_ready();

        let problems = retry("the bypass is reported", || {
            let (_, body) = get(sidecar.admin_address, STATUS_PATH)?;
            let problems = serde_json::from_str::<SidecarStatus>(&body).ok()?.problems;
            problems.iter().any(|problem| problem.code == Code::ClusterIpsBypassed).then_some(problems)
        });
        let missing = problems.iter().filter(|problem| problem.code == Code::KernelFeatureMissing);
        let mut reported: Vec<String> = missing.map(|problem| format!("warning: {problem}")).collect();
        let mut expected: Vec<&str> = warnings.lines().collect();
        reported.sort_unstable();
        expected.sort_unstable();
        assert_eq!(reported, expected);
    }
}
