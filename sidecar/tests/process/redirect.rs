//! Tests the mesh's kernel rules and the node agent. Each test's network namespace stands for a pod or a node.

mod privileged {
    use std::{
        fs::{self, File},
        io::{self, BufRead, BufReader, ErrorKind, Write},
        net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
        os::fd::AsFd,
        process::Command,
        thread,
    };

    use rustix::{net::sockopt, thread::move_into_link_name_space};
    use serde_json::json;
    use tempfile::TempDir;
    use testkit::{
        Process, STEP_TIMEOUT,
        program::{capture_output, run, sidecar_path},
        reexec_in_netns, retry,
    };

    const POD_IPS: [&str; 2] = ["10.0.0.1", "fd00::1"];
    const PEER_IPS: [&str; 2] = ["10.0.0.2", "fd00::2"];

    fn shell(script: &str) -> String {
        let (code, out, error) = capture_output(Command::new("sh").args(["-ec", script]));
        assert_eq!(code, Some(0), "{script}: {error}");
        out
    }

    /// Connects this network namespace to a new one named `peer`.
    fn create_peer(has_ipv6: bool) {
        shell(
            "ip netns add peer; ip link add eth0 type veth peer name eth0 netns peer
             ip address add 10.0.0.1/24 dev eth0; ip -n peer address add 10.0.0.2/24 dev eth0
             ip link set eth0 up; ip -n peer link set eth0 up; ip -n peer link set lo up",
        );
        if has_ipv6 {
            shell(
                "ip address add fd00::1/64 dev eth0 nodad; ip -n peer address add fd00::2/64 dev eth0 nodad",
            );
        }
    }

    fn in_peer<T: Send>(action: impl FnOnce() -> T + Send) -> T {
        let enter_and_act = || {
            move_into_link_name_space(File::open("/run/netns/peer").unwrap().as_fd(), None).unwrap();
            action()
        };
        thread::scope(|scope| scope.spawn(enter_and_act).join().unwrap())
    }

    fn install(arguments: &str) {
        let arguments: Vec<&str> = ["redirect"].into_iter().chain(arguments.split(' ')).collect();
        assert_eq!(run(&arguments), (Some(0), String::new(), String::new()));
    }

    /// Starts a server that greets each client with `name`.
    fn greet(ip: impl Into<IpAddr>, port: u16, name: &'static str) {
        let listener = TcpListener::bind((ip.into(), port)).unwrap();
        thread::spawn(move || {
            listener.incoming().flatten().for_each(|mut client| drop(writeln!(client, "{name}")))
        });
    }

    /// Starts a stand-in for the sidecar that greets each client with the address that it dialed.
    fn greet_with_original_destination(ip: IpAddr) {
        let listener = TcpListener::bind((ip, 15473)).unwrap();
        thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let original: SocketAddr = match ip {
                    IpAddr::V4(_) => sockopt::ip_original_dst(&client).unwrap().into(),
                    IpAddr::V6(_) => sockopt::ipv6_original_dst(&client).unwrap().into(),
                };
                writeln!(client, "sidecar {} {}", original.ip(), original.port()).unwrap();
            }
        });
    }

    fn call(ip: &str, port: u16) -> Result<String, ErrorKind> {
        let read_greeting = || -> io::Result<String> {
            let stream =
                TcpStream::connect_timeout(&SocketAddr::new(ip.parse().unwrap(), port), STEP_TIMEOUT)?;
            stream.set_read_timeout(Some(STEP_TIMEOUT))?;
            BufReader::new(stream).lines().next().unwrap()
        };
        read_greeting().map_err(|error| error.kind())
    }

    #[test]
    fn redirects_all_outbound_tcp() {
        if !reexec_in_netns() {
            return;
        }
        create_peer(true);
        in_peer(|| greet(Ipv6Addr::UNSPECIFIED, 80, "peer"));
        greet(Ipv6Addr::UNSPECIFIED, 80, "app");
        greet(Ipv6Addr::UNSPECIFIED, 15480, "listener");
        greet_with_original_destination(Ipv4Addr::LOCALHOST.into());
        greet_with_original_destination(Ipv6Addr::LOCALHOST.into());
        install("--except-group 15470 --all-tcp 10.0.0.2:81=127.80.0.1:15480 [fd00::2]:81=[::1]:15480");
        for (pod, peer) in POD_IPS.into_iter().zip(PEER_IPS) {
            assert_eq!(call(peer, 80), Ok(format!("sidecar {peer} 80")));
            assert_eq!(call(peer, 81).as_deref(), Ok("listener"));
            assert_eq!(call(pod, 80).as_deref(), Ok("app"));
            assert_eq!(in_peer(|| call(pod, 80)).as_deref(), Ok("app"), "there is no filter");

            let server = in_peer(|| UdpSocket::bind((peer, 80)).unwrap());
            server.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
            UdpSocket::bind((pod, 0)).unwrap().send_to(b"a", (peer, 80)).unwrap();
            assert_eq!(server.recv(&mut [0; 8]).unwrap(), 1, "UDP is not redirected");
        }
        install("--except-group 0 --all-tcp");
        for peer in PEER_IPS {
            assert_eq!(call(peer, 80).as_deref(), Ok("peer"), "the sidecar's group is exempt");
        }
    }

    #[test]
    fn only_exempt_ports_bypass_the_sidecar() {
        if !reexec_in_netns() {
            return;
        }
        create_peer(true);
        in_peer(|| greet(Ipv6Addr::UNSPECIFIED, 80, "peer"));
        for port in [80, 8080, 9090, 15469, 15470, 15471, 15473] {
            greet(Ipv6Addr::UNSPECIFIED, port, "app");
        }
        greet(Ipv6Addr::UNSPECIFIED, 15472, "sidecar");
        install("--except-group 0 --all-tcp --inbound --skip-port 8080 --skip-port 9090");
        for (pod, peer) in POD_IPS.into_iter().zip(PEER_IPS) {
            for port in [80, 15469, 15472, 15473] {
                assert_eq!(in_peer(|| call(pod, port)).as_deref(), Ok("sidecar"), "{pod} {port}");
            }
            for port in [8080, 9090, 15470, 15471] {
                assert_eq!(in_peer(|| call(pod, port)).as_deref(), Ok("app"), "{pod} {port}");
            }
            assert_eq!(call(pod, 80).as_deref(), Ok("app"), "the pod reaches its own ports");
            assert_eq!(call(peer, 80).as_deref(), Ok("peer"), "replies pass the filter");
        }
    }

    #[test]
    fn rules_work_with_ipv6_disabled() {
        if !reexec_in_netns() {
            return;
        }
        fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1").unwrap();
        create_peer(false);
        greet(Ipv4Addr::UNSPECIFIED, 80, "app");
        greet_with_original_destination(Ipv4Addr::LOCALHOST.into());
        install("--except-group 15470 --all-tcp --inbound");
        assert_eq!(call("10.0.0.2", 80).as_deref(), Ok("sidecar 10.0.0.2 80"));
        assert_eq!(in_peer(|| call("10.0.0.1", 80)), Err(ErrorKind::ConnectionRefused));
    }

    #[test]
    fn wait_times_out_without_agent() {
        if reexec_in_netns() {
            let (code, _, error) = run(&["redirect", "--except-group", "1", "--wait", "--timeout", "0"]);
            assert_eq!(code, Some(1));
            assert!(error.contains("the node agent has not installed"), "{error}");
        }
    }

    /// A node agent in its own PID namespace, with a mock API server that knows the pod `shop/web`.
    struct Node {
        agent: Process,
        directory: TempDir,
    }

    impl Node {
        fn start() -> Self {
            let arguments = "redirect --except-group 15470 --wait --all-tcp --inbound --skip-port 8080 \
                             10.96.0.10:80=127.80.0.1:15480";
            let arguments: Vec<&str> = arguments.split(' ').collect();
            // The test's processes all share its cgroup, so that path serves as the container's ID.
            let id = format!(
                "test://{}",
                fs::read_to_string("/proc/self/cgroup").unwrap().lines().next().unwrap()
            );
            let status = json!({
                "name": "sidecar-redirect", "containerID": id, "image": "", "imageID": "", "ready": false,
                "restartCount": 0,
            });
            let container = json!({"name": "sidecar-redirect", "args": arguments});
            let pod = json!({
                "spec": {"nodeName": "a", "containers": [], "initContainers": [container]},
                "metadata": {}, "status": {"initContainerStatuses": [status]},
            });
            let api = TcpListener::bind("127.0.0.1:0").unwrap();
            let kubeconfig = json!({
                "current-context": "test",
                "contexts": [{"name": "test", "context": {"cluster": "test"}}],
                "clusters": [{"name": "test", "cluster": {"server": format!("http://{}", api.local_addr().unwrap())}}],
            });
            thread::spawn(move || {
                for mut client in api.incoming().flatten() {
                    let lines = BufReader::new(&client).lines().map_while(Result::ok);
                    let head: String = lines.take_while(|line| !line.is_empty()).collect();
                    let status =
                        if head.starts_with("GET /api/v1/namespaces/shop/pods/web") { 200 } else { 404 };
                    let _ = write!(client, "HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n{pod}");
                }
            });
            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join("kubeconfig"), kubeconfig.to_string()).unwrap();
            let agent = Process::start("KILL", &directory.path().join("log"), |command| {
                command
                    .args(["unshare", "--pid", "--fork", "--mount-proc", "--kill-child", sidecar_path()])
                    .args(["node-agent", "--node", "a", "--log-level", "debug"])
                    .env("KUBECONFIG", directory.path().join("kubeconfig"))
                    .env_remove("KUBERNETES_SERVICE_HOST")
            });
            let node = Self { agent: agent.unwrap(), directory };
            node.wait_for_log("node agent started");
            node
        }

        fn wait_for_log(&self, text: &str) {
            retry(text, || {
                fs::read_to_string(self.directory.path().join("log")).ok().filter(|log| log.contains(text))
            });
        }

        /// Appends the arguments that run `script` among the node's processes, as part of `shop/web`.
        fn in_pod<'a>(&self, command: &'a mut Command, script: &str) -> &'a mut Command {
            command
                .args(["nsenter", &format!("--pid=/proc/{}/ns/pid_for_children", self.agent.id())])
                .args(["sh", "-ec", script, sidecar_path()])
                .envs([("POD_NAMESPACE", "shop"), ("POD_NAME", "web")])
        }
    }

    /// The init container, without capabilities. Its own arguments ask for another open port than the pod's spec.
    const WAIT: &str = "setpriv --bounding-set=-all --inh-caps=-all \"$0\" redirect --except-group 1 --wait --inbound --skip-port 22";

    #[test]
    fn agent_installs_rules_from_pod_spec() {
        if !reexec_in_netns() {
            return;
        }
        let node = Node::start();
        let script =
            format!("unshare --net sh -ec 'ip link set lo up; {WAIT}; nft --numeric list ruleset' \"$0\"");
        // The second run stands for a recreated sandbox.
        for _ in 0..2 {
            let (code, rules, error) = capture_output(node.in_pod(&mut Command::new("env"), &script));
            assert_eq!(code, Some(0), "{error}");
            for rule in ["skgid 15470", "dport 8080", "127.80.0.1:15480", "127.0.0.1:15473", "[::1]:15473"] {
                assert!(rules.contains(rule), "{rule} in {rules}");
            }
            assert!(!rules.contains("dport 22"), "{rules}");
        }
        assert_eq!(shell("nft list ruleset"), "");
    }

    #[test]
    fn agent_spares_node_network() {
        if !reexec_in_netns() {
            return;
        }
        let node = Node::start();
        let log = node.directory.path().join("pod.log");
        let _pod = Process::start("KILL", &log, |command| node.in_pod(command, WAIT)).unwrap();
        node.wait_for_log("the pod uses the node's network");
        assert_eq!(shell("nft list ruleset"), "");
    }
}
