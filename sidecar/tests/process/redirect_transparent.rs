//! Tests the kernel rules of a Transparent pod. The tests' own sockets stand in for the sidecar's.

mod privileged {
    use std::{
        io::{self, ErrorKind, Read, Write},
        net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
        time::Duration,
    };

    use crds::mesh::kernel::{MAX_DESTINATIONS, SocketPriority};
    use rustix::{process::Gid, thread::set_thread_gid};
    use socket2::{Domain, SockRef, Socket, Type};
    use testkit::{
        STEP_TIMEOUT,
        mesh_pods::{PodNetwork, SIDECAR_GROUP, TestPod, shell},
        reexec_in_netns, retry,
    };

    /// Addresses of the node that are outside the default cluster networks.
    const PUBLIC_IPS: [&str; 2] = ["198.51.100.1", "2001:db8::1"];
    const NODE_IPS: [&str; 2] = ["10.0.0.1", "fd00::1"];

    /// Returns a pod with the rules, or `None` outside the test's namespace.
    fn create_pod(arguments: &str) -> Option<TestPod> {
        reexec_in_netns().then(|| {
            let pod = PodNetwork::create().add_pod(2);
            shell("ip address add 198.51.100.1 dev pods; ip address add 2001:db8::1 dev pods nodad");
            pod.install_rules(&arguments.split_whitespace().collect::<Vec<_>>());
            pod
        })
    }

    fn at(ip: &str, port: u16) -> SocketAddr {
        SocketAddr::new(ip.parse().unwrap(), port)
    }

    fn as_sidecar<T: Send>(pod: &TestPod, action: impl FnOnce() -> T + Send) -> T {
        pod.enter(|| {
            set_thread_gid(Gid::from_raw(SIDECAR_GROUP)).unwrap();
            action()
        })
    }

    fn listen(port: u16) -> TcpListener {
        let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap();
        SockRef::from(&listener).set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
        listener
    }

    fn connect(to: impl Into<SocketAddr>) -> io::Result<TcpStream> {
        TcpStream::connect_timeout(&to.into(), STEP_TIMEOUT)
    }

    fn connect_from(from: SocketAddr, to: SocketAddr, priority: u32) -> io::Result<TcpStream> {
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_priority(priority)?;
        socket.set_read_timeout(Some(STEP_TIMEOUT))?;
        socket.bind(&from.into())?;
        socket.connect_timeout(&to.into(), STEP_TIMEOUT)?;
        Ok(socket.into())
    }

    fn connect_as_caller(pod: &TestPod, from: SocketAddr, caller: SocketAddr) -> io::Result<TcpStream> {
        as_sidecar(pod, || connect_from(from, caller, SocketPriority::AsCaller as u32))
    }

    /// Checks that `client` is connected to `listener`, and returns both ends.
    #[track_caller]
    fn reaches(client: io::Result<TcpStream>, listener: &TcpListener) -> (TcpStream, TcpStream) {
        let ends = (client.unwrap(), listener.accept().unwrap().0);
        exchange(&ends);
        ends
    }

    #[track_caller]
    fn exchange((client, server): &(TcpStream, TcpStream)) {
        for (mut from, mut to) in [(client, server), (server, client)] {
            from.write_all(b"a").unwrap();
            to.read_exact(&mut [0]).unwrap();
        }
    }

    #[track_caller]
    fn assert_refused(client: io::Result<TcpStream>) {
        assert_eq!(client.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }

    /// Leaves a conntrack entry that outlives both sockets.
    fn reset_by_server((mut client, server): (TcpStream, TcpStream)) {
        SockRef::from(&server).set_linger(Some(Duration::ZERO)).unwrap();
        drop(server);
        client.read_exact(&mut [0]).unwrap_err();
    }

    /// Counts the packets from pods that match `filter`, for [`assert_nothing_left_pod`].
    fn count_on_node(filter: &str) {
        shell(&format!(
            "nft 'table inet test {{ chain seen {{ type filter hook prerouting priority -400; {filter} counter; }}; }}'"
        ));
    }

    #[track_caller]
    fn assert_nothing_left_pod() {
        let counters = shell("nft list table inet test");
        assert!(counters.contains("packets 0 "), "{counters}");
    }

    fn announce(
        pod: &TestPod,
        priority: SocketPriority,
        ip: &str,
        ports: impl IntoIterator<Item = u16> + Send,
    ) {
        as_sidecar(pod, || {
            let socket = Socket::new(Domain::for_address(at(ip, 0)), Type::DGRAM, None).unwrap();
            socket.set_priority(priority as u32).unwrap();
            for port in ports {
                let error = socket.send_to(&[], &at(ip, port).into()).unwrap_err();
                assert_eq!(error.kind(), ErrorKind::PermissionDenied, "the rules should drop the datagram");
            }
        });
    }

    #[test]
    fn redirects_only_cluster_networks() {
        let Some(pod) = create_pod("") else { return };
        let sidecar = pod.enter(|| listen(15473));
        let node = listen(80);
        for (arguments, private, public) in [
            ("", &sidecar, &node),
            ("--network 198.51.101.9/23 --network 2001:db8::1", &node, &sidecar),
            ("--network 0.0.0.0/0 --network ::/0", &sidecar, &sidecar),
            ("--skip-network 10.0.0.0/31 --skip-network fd00::/127", &node, &node),
            ("--skip-port 80", &node, &node),
        ] {
            pod.install_rules(&arguments.split_whitespace().collect::<Vec<_>>());
            for (private_ip, public_ip) in NODE_IPS.into_iter().zip(PUBLIC_IPS) {
                reaches(pod.enter(|| connect(at(private_ip, 80))), private);
                reaches(pod.enter(|| connect(at(public_ip, 80))), public);
                reaches(as_sidecar(&pod, || connect(at(private_ip, 80))), &node);
            }
        }
    }

    #[test]
    fn exempts_metadata_endpoints() {
        let Some(pod) = create_pod("") else { return };
        let rules = pod.shell("nft list ruleset");
        for network in ["100.100.100.200", "fd00:ec2::"] {
            let is_exemption = |rule: &str| rule.contains(network) && rule.ends_with("dport 80 accept");
            assert!(rules.lines().any(is_exemption), "{network} in {rules}");
        }
    }

    #[test]
    fn redirects_inbound_only_to_listening_ports() {
        let Some(pod) = create_pod("--skip-port 90") else { return };
        pod.shell("ip address add 10.0.0.3/24 dev eth0; ip address add fd00::3/64 dev eth0 nodad");
        let [sidecar, app, skipped, admin] = pod.enter(|| [15472, 80, 90, 15470].map(listen));
        let _private = pod.enter(|| ["127.0.0.1", "::1"].map(|ip| TcpListener::bind(at(ip, 81)).unwrap()));
        for ip in ["10.0.0.2", "10.0.0.3", "fd00::2", "fd00::3"] {
            let (_, server) = reaches(connect(at(ip, 80)), &sidecar);
            assert_eq!(server.local_addr().unwrap().ip().to_canonical().to_string(), ip);
            reaches(connect(at(ip, 90)), &skipped);
            reaches(connect(at(ip, 15470)), &admin);
            reaches(pod.enter(|| connect(at(ip, 80))), &app);
            assert_refused(connect(at(ip, 81)));
            assert_refused(connect(at(ip, 82)));
        }
        drop(app);
        pod.ips().into_iter().for_each(|ip| assert_refused(connect((ip, 80))));
    }

    #[test]
    fn inbound_never_bypasses_sidecar() {
        let Some(pod) = create_pod("") else { return };
        let [sidecar, _app, _untracked] = pod.enter(|| [15472, 80, 81].map(listen));
        pod.shell(
            "ip address add fe80::2/64 dev eth0 nodad
             nft 'table inet other { chain early { type filter hook prerouting priority -300; tcp dport 81 notrack; }; }'",
        );
        let index = shell("ip address add fe80::1/64 dev pods nodad; ip -o link show pods | cut -d: -f1");
        reaches(connect(format!("[fe80::2%{index}]:80").parse::<SocketAddr>().unwrap()), &sidecar);
        drop(sidecar);
        for ip in pod.ips() {
            assert_refused(connect((ip, 80)));
            assert_refused(connect((ip, 81)));
        }
    }

    #[test]
    fn forwarded_connections_are_not_redirected() {
        let Some(pod) = create_pod("") else { return };
        let _listeners = pod.enter(|| [15472, 80].map(listen));
        shell("ip route add 10.1.0.0/24 via 10.0.0.2; ip route add fd01::/64 via fd00::2");
        pod.shell(
            "echo 1 > /proc/sys/net/ipv4/ip_forward; echo 1 > /proc/sys/net/ipv6/conf/all/forwarding
             nft 'table inet other { chain routed { type filter hook forward priority 0; tcp dport 80 reject with tcp reset; drop; }; }'",
        );
        for ip in ["10.1.0.1", "fd01::1"] {
            assert_refused(connect(at(ip, 80)));
        }
    }

    #[test]
    fn application_sees_caller_despite_port_collisions() {
        let Some(pod) = create_pod("") else { return };
        let [sidecar, app] = pod.enter(|| [15472, 80].map(listen));
        count_on_node("tcp dport 80");
        for (ip, caller) in pod.ips().into_iter().cycle().zip([NODE_IPS, PUBLIC_IPS].concat()) {
            let call = || reaches(connect_from(at(caller, 2000), (ip, 80).into(), 0), &sidecar);
            // The second round finds the application's socket in TIME_WAIT.
            for _ in 0..2 {
                let real = call();
                let turned = reaches(connect_as_caller(&pod, (ip, 2000).into(), at(caller, 80)), &app);
                let seen = [turned.1.peer_addr(), turned.1.local_addr()];
                assert_eq!(
                    seen.map(|end| end.unwrap().ip().to_canonical()),
                    [caller.parse::<IpAddr>().unwrap(), ip]
                );
                exchange(&real);
                for (mut client, server) in [real, turned] {
                    drop(server);
                    assert_eq!(client.read(&mut [0]).unwrap(), 0);
                }
            }
            assert_refused(connect_as_caller(&pod, (ip, 0).into(), at(caller, 81)));
        }
        assert_nothing_left_pod();
    }

    #[test]
    fn stale_conntrack_entry_does_not_misdirect() {
        let Some(pod) = create_pod("") else { return };
        // The connections time out unless the rules override this.
        pod.shell("echo 600 > /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close");
        pod.install_rules(&[]);
        let [sidecar, app] = pod.enter(|| [15473, 80].map(listen));
        let node = listen(80);
        for (ip, caller) in pod.ips().into_iter().zip(NODE_IPS) {
            let from = SocketAddr::new(ip, 2000);
            let dial = || connect_from(from, at(caller, 80), 0);
            reset_by_server(reaches(as_sidecar(&pod, dial), &node));
            let mut ports = 2000..;
            let turned = retry("a port without an entry", || {
                connect_as_caller(&pod, (ip, ports.next()?).into(), at(caller, 80)).ok()
            });
            let from = turned.local_addr().unwrap();
            let dial = || connect_from(from, at(caller, 80), 0);
            reset_by_server(reaches(Ok(turned), &app));
            reset_by_server(reaches(as_sidecar(&pod, dial), &node));
            reaches(pod.enter(dial), &sidecar);
        }
    }

    #[test]
    fn unanswered_attempt_does_not_block_application() {
        let Some(pod) = create_pod("") else { return };
        let sidecar = pod.enter(|| listen(15473));
        shell(
            "nft 'table inet test { chain lost { type filter hook input priority 0; tcp dport 80 drop; }; }'",
        );
        for (ip, server) in pod.ips().into_iter().zip(NODE_IPS) {
            let from = SocketAddr::new(ip, 2000);
            as_sidecar(&pod, || {
                let socket = Socket::new(Domain::for_address(from), Type::STREAM, None).unwrap();
                socket.bind(&from.into()).unwrap();
                let result = socket.connect_timeout(&at(server, 80).into(), Duration::from_millis(100));
                assert_eq!(result.unwrap_err().kind(), ErrorKind::TimedOut);
            });
            reaches(pod.enter(|| connect_from(from, at(server, 80), 0)), &sidecar);
        }
    }

    #[test]
    fn slow_handshake_outlives_its_conntrack_entry() {
        let Some(pod) = create_pod("") else { return };
        let node = listen(80);
        // The server's first SYN-ACKs and all repeated SYNs are lost, so the answer takes three seconds.
        pod.shell(
            "nft 'table inet test { chain lost { type filter hook prerouting priority -400; \
             tcp flags syn,ack / syn,ack numgen inc mod 100 < 2 drop; }; \
             chain repeated { type filter hook output priority -400; \
             tcp flags syn / syn,ack numgen inc mod 100 > 0 drop; }; }'",
        );
        reaches(as_sidecar(&pod, || connect(at(NODE_IPS[0], 80))), &node);
    }

    #[test]
    fn late_reply_stays_in_pod() {
        let Some(pod) = create_pod("") else { return };
        for state in ["fin_wait", "close_wait"] {
            pod.shell(&format!("echo 0 > /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_{state}"));
        }
        pod.install_rules(&[]);
        let app = pod.enter(|| listen(80));
        count_on_node("meta l4proto tcp");
        for (ip, caller) in pod.ips().into_iter().zip(PUBLIC_IPS) {
            let (client, mut server) = reaches(connect_as_caller(&pod, (ip, 0).into(), at(caller, 80)), &app);
            drop(client);
            assert_eq!(server.read(&mut [0]).unwrap(), 0);
            retry("the write fails", || server.write_all(b"secret").err());
        }
        assert_nothing_left_pod();
    }

    #[test]
    fn latest_datagram_decides_destination() {
        let arguments = "--skip-port 90 10.0.0.1:91=127.0.0.1:15473 [fd00::1]:91=[::1]:15473";
        let Some(pod) = create_pod(arguments) else { return };
        let sidecar = pod.enter(|| listen(15473));
        let [node, skipped] = [80, 90].map(listen);
        for ip in NODE_IPS {
            use SocketPriority::{Direct, Refuse, Restore};
            let call = |port| pod.enter(|| connect(at(ip, port)));
            let mut established = vec![reaches(call(80), &sidecar)];
            for priority in [Refuse, Direct, Refuse, Restore, Direct, Restore] {
                announce(&pod, priority, ip, [80, 90, 91]);
                match priority {
                    Refuse => assert_refused(call(80)),
                    Direct => established.push(reaches(call(80), &node)),
                    _ => established.push(reaches(call(80), &sidecar)),
                }
                established.iter().for_each(exchange);
                reaches(call(81), &sidecar);
                reaches(call(90), &skipped);
                reaches(call(91), &sidecar);
                reaches(as_sidecar(&pod, || connect(at(ip, 80))), &node);
            }
        }
    }

    #[test]
    fn full_set_drops_datagrams_and_expires() {
        let Some(pod) = create_pod("") else { return };
        let _sidecar = pod.enter(|| listen(15473));
        count_on_node("meta l4proto udp");
        for ip in NODE_IPS {
            for priority in [SocketPriority::Direct, SocketPriority::Refuse] {
                announce(&pod, priority, ip, 1..=u16::try_from(MAX_DESTINATIONS).unwrap() + 100);
            }
            assert_refused(pod.enter(|| connect(at(ip, 80))));
        }
        assert_nothing_left_pod();
        for ip in NODE_IPS {
            retry("the refusal expires", || pod.enter(|| connect(at(ip, 80))).ok());
        }
    }

    #[test]
    fn other_datagrams_change_nothing() {
        let Some(pod) = create_pod("") else { return };
        let sidecar = pod.enter(|| listen(15473));
        let send = |payload: &[u8]| {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            SockRef::from(&socket).set_tos_v4(0x08).unwrap();
            assert_eq!(SockRef::from(&socket).priority().unwrap(), SocketPriority::Direct as u32);
            socket.send_to(payload, at(NODE_IPS[0], 80)).unwrap();
        };
        pod.enter(|| send(b""));
        as_sidecar(&pod, || send(b"data"));
        reaches(pod.enter(|| connect(at(NODE_IPS[0], 80))), &sidecar);
    }
}
