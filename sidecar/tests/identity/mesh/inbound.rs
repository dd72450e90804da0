//! Connections that the kernel rules redirect from the application's ports.

mod privileged {
    use std::{
        io::{self, ErrorKind},
        net::Shutdown,
        sync::atomic::{AtomicUsize, Ordering},
        time::Duration,
    };

    use crds::mesh::{ACCOUNT_ENV_VAR, EdgeStats, MESH_PATH, MeshReport, SERVED_PORTS_ENV_VAR};
    use rustls::{ClientConnection, StreamOwned};
    use sidecar_net::{
        mesh::{TunnelHeader, TunnelProtocol, TunnelReply},
        tls::{MutualTls, TrustedPeers},
    };
    use testkit::{
        get,
        mesh::mesh_config,
        mesh_pods::{PodNetwork, TestPod},
        reexec_in_netns,
    };

    use crate::{directory::IdentityDir, mesh::*};

    const SAME_PORT_ALPN: &[u8] = b"sidecar-mesh/2";
    /// Much longer than the sidecar waits for a silent client.
    const PAUSE: Duration = Duration::from_millis(300);

    /// A meshed server, and a client without a sidecar.
    struct Pods {
        network: PodNetwork,
        server: TestPod,
        sidecar: Sidecar,
        client: TestPod,
    }

    impl Pods {
        /// Returns `None` outside the test's network namespace.
        fn start(access: &Value) -> Option<Self> {
            Self::with_config(&mesh_config(access, &[]), &[])
        }

        fn with_config(config: &Value, env_vars: &[(&str, &str)]) -> Option<Self> {
            let network = reexec_in_netns().then(PodNetwork::create)?;
            let (server, sidecar) = network.add_meshed_pod(2, "shop/cart", config, env_vars);
            Some(Self { client: network.add_pod(3), network, server, sidecar })
        }

        fn listen(&self, port: u16, serve: fn(TcpStream)) {
            listen(&self.server, port, serve);
        }

        fn connect(&self, port: u16) -> BufReader<TcpStream> {
            self.client.enter(|| connect((self.server.ipv4, port).into()))
        }

        fn set_access(&self, access: &Value) {
            self.sidecar.write_config(&mesh_config(access, &[]).to_string());
        }

        /// Returns a TLS client that runs as `shop/web`, and its ClientHello.
        fn client_hello(&self, alpn: &[u8]) -> (ClientConnection, Vec<u8>) {
            let identity = IdentityDir::new(
                tempfile::tempdir().unwrap().path(),
                &self.network.mesh.authority,
                "shop/web",
            )
            .load_identity();
            let config = MutualTls::new(identity, TrustedPeers::AnyAccount, &[alpn]).client_config().unwrap();
            let mut connection = ClientConnection::new(config, self.server.ipv4.into()).unwrap();
            let mut hello = Vec::new();
            connection.write_tls(&mut hello).unwrap();
            (connection, hello)
        }

        /// Opens a tunnel to `port` with a late and split ClientHello. Returns the reply and the tunnel.
        fn open_tunnel(
            &self,
            port: u16,
            claimed_port: u16,
            protocol: TunnelProtocol,
        ) -> (u8, StreamOwned<ClientConnection, TcpStream>) {
            let (connection, hello) =
                self.client_hello(if port == 15472 { b"sidecar-mesh/1" } else { SAME_PORT_ALPN });
            let mut socket = self.connect(port).into_inner();
            for part in [&hello[..3], &hello[3..]] {
                thread::sleep(PAUSE);
                socket.write_all(part).unwrap();
            }
            let mut tunnel = StreamOwned::new(connection, socket);
            let header = TunnelHeader {
                port: claimed_port,
                protocol,
                service: String::new(),
                pod_uid: None,
                is_health_check: false,
                is_pooled: false,
            };
            tunnel.write_all(&header.encode().unwrap()).unwrap();
            let mut reply = [0];
            tunnel.read_exact(&mut reply).unwrap();
            (reply[0], tunnel)
        }

        /// Waits until the server has counted `requests` calls from the client.
        fn wait_for_calls(&self, port: u16, transport: EdgeTransport, requests: u64) -> EdgeStats {
            retry(&format!("{requests} calls to {port} are {transport:?}"), || {
                let report: MeshReport =
                    serde_json::from_str(&get(self.sidecar.admin_address, MESH_PATH)?.1).unwrap();
                let mut edges =
                    report.edges.into_iter().filter(|edge| edge.key.peer == self.client.ipv4.to_string());
                Some(
                    edges
                        .find(|edge| {
                            (edge.key.port, edge.key.transport, edge.stats.requests)
                                == (port, transport, requests)
                        })?
                        .stats,
                )
            })
        }
    }

    fn listen(pod: &TestPod, port: u16, serve: fn(TcpStream)) {
        for ip in pod.ips() {
            let listener = pod.enter(|| TcpListener::bind((ip, port)).unwrap());
            thread::spawn(move || {
                listener.incoming().flatten().for_each(|stream| drop(thread::spawn(move || serve(stream))))
            });
        }
    }

    /// Sends the caller's IP address and its own port, and then echoes.
    fn greet_with_addresses(mut stream: TcpStream) {
        let (Ok(peer), Ok(local)) = (stream.peer_addr(), stream.local_addr()) else { return };
        let _ = writeln!(stream, "{} {}", peer.ip(), local.port());
        serve_echo(stream);
    }

    /// Responds to each request with the caller's IP address.
    fn serve_caller(stream: TcpStream) {
        let mut stream = BufReader::new(stream);
        while read_head(&mut stream).is_some() {
            let ip = stream.get_ref().peer_addr().unwrap().ip().to_string();
            let _ = write!(stream.get_mut(), "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{ip}", ip.len());
        }
    }

    fn assert_reset(mut stream: BufReader<TcpStream>, message: &str) {
        let result = stream.get_mut().write_all(message.as_bytes()).and_then(|()| read_line(&mut stream));
        assert_eq!(result.unwrap_err().kind(), ErrorKind::ConnectionReset, "{message}");
    }

    #[tokio::test]
    async fn application_sees_each_plaintext_caller() {
        let Some(pods) = Pods::start(&permissive()) else { return };
        pods.listen(25, greet_with_addresses);
        pods.listen(80, serve_caller);
        pods.listen(90, grpc::serve_streams);
        let other = pods.network.add_pod(4);
        for client in [&pods.client, &other, &pods.client] {
            for (source, server) in client.ips().into_iter().zip(pods.server.ips()) {
                let open = |port| client.enter(|| connect(SocketAddr::new(server, port)));
                assert_eq!(read_line(&mut open(25)).unwrap(), format!("{source} 25\n"));
                assert_eq!(post(&mut open(80)), (200, source.to_string()));
                let (http2, _connection) = grpc::handshake(open(90).into_inner()).await;
                assert_eq!(grpc::call(&http2, "/a.B/C").await.headers()["caller"], source.to_string());
            }
        }
    }

    #[tokio::test]
    async fn tunnel_leads_only_to_dialed_port() {
        let Some(pods) = Pods::start(&strict()) else { return };
        pods.listen(25, greet_with_addresses);
        pods.listen(26, greet_with_addresses);
        for (dialed, claimed) in [(25, 26), (25, 0), (15472, 25)] {
            let (_, tunnel) = pods.open_tunnel(dialed, claimed, TunnelProtocol::Opaque);
            assert_eq!(BufReader::new(tunnel).lines().next().unwrap().unwrap(), "10.0.0.3 25");
        }
        pods.set_access(
            &json!({"mode": "Strict", "allow": [{"to": ["cart"], "from": ["shop/web"], "ports": [26]}]}),
        );
        let probe = |dialed, claimed| pods.open_tunnel(dialed, claimed, TunnelProtocol::Probe).0;
        retry("the probe is denied", || (probe(25, 26) == TunnelReply::Denied as u8).then_some(()));
        assert_eq!([probe(25, 0), probe(26, 25)], [TunnelReply::Accepted as u8; 2]);
    }

    #[tokio::test]
    async fn late_tunnel_is_recognized_on_open_port() {
        let Some(pods) = Pods::start(&permissive()) else { return };
        pods.listen(80, serve_caller);
        pods.listen(90, grpc::serve_streams);
        for protocol in [TunnelProtocol::Http, TunnelProtocol::Opaque] {
            let (_, mut tunnel) = pods.open_tunnel(80, 80, protocol);
            tunnel.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
            assert!(io::read_to_string(tunnel).unwrap().ends_with("\r\n10.0.0.3"));
        }
        assert_eq!(pods.open_tunnel(90, 90, TunnelProtocol::Http).0, TunnelReply::Accepted as u8);
        assert_eq!(pods.sidecar.metric("sidecar_mesh_denied_total"), 0.0);
    }

    #[tokio::test]
    async fn other_protocols_arrive_unchanged_on_one_connection() {
        static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
        let Some(pods) = Pods::start(&permissive()) else { return };
        pods.listen(7, |stream| {
            CONNECTIONS.fetch_add(1, Ordering::Relaxed);
            serve_echo(stream);
        });
        let messages: [&[u8]; 6] = [
            &pods.client_hello(b"h2").1,
            b"\x16\x03\0\0",
            b"PING",
            b"PROXY UNKNOWN\r\nGET / HTTP/1.1\r\n\r\n",
            b"",
            &vec![0; 4 << 20],
        ];
        for (message, pause) in
            messages.iter().flat_map(|message| [(message, Duration::ZERO), (message, PAUSE)])
        {
            let stream = pods.connect(7).into_inner();
            thread::sleep(pause);
            let mut echoed = Vec::new();
            thread::scope(|scope| {
                scope.spawn(|| {
                    (&stream).write_all(message).and_then(|()| stream.shutdown(Shutdown::Write)).unwrap()
                });
                (&stream).read_to_end(&mut echoed).unwrap();
            });
            assert!(echoed == *message, "{} of {} bytes", echoed.len(), message.len());
        }
        assert_eq!(pods.wait_for_calls(7, EdgeTransport::Plaintext, 12).denied, 12);
        assert_eq!(CONNECTIONS.load(Ordering::Relaxed), 12);
    }

    #[test]
    fn http_port_counts_requests_and_removes_identity() {
        let mut config = client_id::declare(&["Http"]);
        config["mesh"]["open"] = json!([{"ports": [80]}]);
        let Some(pods) = Pods::with_config(&config, &[(SERVED_PORTS_ENV_VAR, "80=s0:80")]) else { return };
        pods.listen(80, serve_client_id);
        let mut stream = pods.connect(80);
        (0..3).for_each(|_| assert_eq!(post(&mut stream), (200, "anonymous".to_owned())));
        let stats = pods.wait_for_calls(80, EdgeTransport::Plaintext, 3);
        assert_eq!((stats.denied, stats.open_connections, stats.fine_latency.iter().sum()), (0, 1, 3u64));
        stream.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        stream.get_ref().shutdown(Shutdown::Write).unwrap();
        assert!(io::read_to_string(stream).unwrap().ends_with("anonymous"));
        for start in ["PROXY UNKNOWN\r\nGET / HTTP/1.1\r\n", "GET a HTTP/1.1\r\n", "\0\r\n"] {
            let mut stream = pods.connect(80);
            assert_eq!(send(&mut stream, &format!("{start}\r\n")).0, 200, "{start}");
            assert_reset(stream, "GET / HTTP/1.1\r\nsidecar-client-id: forged\r\n\r\n");
        }
    }

    #[test]
    fn strict_mode_revokes_and_rejects_plaintext() {
        let Some(pods) = Pods::start(&permissive()) else { return };
        pods.listen(7, serve_echo);
        pods.listen(25, serve_greeting);
        pods.listen(80, serve_client_id);
        pods.listen(81, serve_client_id);
        pods.listen(82, |mut stream| {
            read_head(&mut BufReader::new(&stream));
            let _ = stream.write_all(b"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n");
            serve_greeting(stream);
        });
        let [silent, mut tcp, mut http, mut kept, mut websocket] =
            [7, 25, 80, 81, 82].map(|port| pods.connect(port));
        websocket
            .get_mut()
            .write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
            .unwrap();
        read_head(&mut websocket).unwrap();
        assert_eq!([&mut tcp, &mut websocket].map(|stream| read_line(stream).unwrap()), ["hello\n"; 2]);
        assert_eq!([post(&mut http).0, post(&mut kept).0], [200; 2]);

        pods.set_access(&json!({"mode": "Strict", "open": [{"ports": [81]}]}));
        [silent, tcp, http, websocket].into_iter().for_each(|stream| assert_reset(stream, ""));
        assert_eq!(post(&mut kept).0, 200);
        retry("the sidecar has released the others", || {
            (pods.sidecar.metric("sidecar_mesh_open_connections") == 1.0).then_some(())
        });
        for message in ["GET / HTTP/1.0\r\n\r\n", "\x16\x03\x01\0\x04\x01\0\0\0", ""] {
            assert_reset(pods.connect(25), message);
        }
        assert_eq!(pods.wait_for_calls(25, EdgeTransport::Rejected, 3).failures, 3);
        assert!(pods.sidecar.log().contains("plaintext connection from 10.0.0.3 to port 25"));
    }

    #[test]
    fn silent_plaintext_connection_survives_request_rules() {
        let Some(pods) = Pods::start(&permissive()) else { return };
        pods.listen(80, serve_client_id);
        let [mut http, tcp] = [80; 2].map(|port| pods.connect(port));
        thread::sleep(PAUSE);
        let rule = json!({"to": ["cart"], "networks": ["10.0.0.3/32"], "requests": [{"method": "POST"}]});
        pods.set_access(&json!({"mode": "Strict", "allow": [rule]}));
        retry("the rule applies", || pods.sidecar.log().contains("applied mode=Strict").then_some(()));
        thread::sleep(PAUSE);
        assert_eq!(post(&mut http).0, 200);
        assert_reset(tcp, "PING\r\n");
    }

    #[test]
    fn networks_admit_plaintext_without_certificate() {
        let Some(network) = reexec_in_netns().then(PodNetwork::create) else { return };
        let [server, admitted, other] = [2, 3, 4].map(|host| network.add_pod(host));
        server.install_rules(&[]);
        listen(&server, 80, serve_client_id);
        let rule = json!({"to": ["cart"], "networks": ["10.0.0.3/32"], "requests": [{"method": "POST"}]});
        let config = mesh_config(&json!({"mode": "Strict", "allow": [rule]}), &[]);
        let _sidecar = network.spawn_sidecar(
            &server,
            None,
            &config,
            &[("POD_NAMESPACE", "shop"), (ACCOUNT_ENV_VAR, "cart")],
        );
        let address = SocketAddr::new(server.ipv4, 80);
        admitted.enter(|| {
            assert_eq!(retry("the sidecar responds", || get(address, "/")).0, 403);
            assert_eq!(post(&mut connect(address)), (200, "anonymous".to_owned()));
            assert_reset(connect(address), "PING\r\n");
        });
        other.enter(|| assert_reset(connect(address), "POST / HTTP/1.0\r\n\r\n"));
    }

    #[test]
    fn written_listeners_keep_both_addresses() {
        let mut config = mesh_config(&permissive(), &[]);
        config["http"] = json!([{
            "name": "web", "address": "0.0.0.0", "port": 8080, "health": {"enabled": false},
            "sites": [{"name": "app", "backends": [{"addresses": ["10.0.0.2:80"]}]}],
        }]);
        config["tcp"] = json!([{
            "name": "mail", "address": "0.0.0.0", "port": 2525, "health": {"enabled": false},
            "proxyProtocol": {"send": "V1"}, "backends": [{"addresses": ["10.0.0.2:25"]}],
        }]);
        let Some(pods) = Pods::with_config(&config, &[]) else { return };
        pods.listen(25, greet_with_addresses);
        pods.listen(80, serve_caller);
        assert_eq!(post(&mut pods.connect(8080)), (200, "10.0.0.3".to_owned()));
        let mut stream = pods.connect(2525);
        let port = stream.get_ref().local_addr().unwrap().port();
        assert_eq!(read_line(&mut stream).unwrap(), "10.0.0.3 25\n");
        assert_eq!(read_line(&mut stream).unwrap(), format!("PROXY TCP4 10.0.0.3 10.0.0.2 {port} 2525\r\n"));
        config["mesh"]["mode"] = json!("Strict");
        pods.sidecar.write_config(&config.to_string());
        assert_reset(stream, "");
    }
}
