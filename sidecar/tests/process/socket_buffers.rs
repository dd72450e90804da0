//! The sidecar's socket buffers on a node with raised defaults.

mod privileged {
    use std::{fs, net::TcpStream};

    use sidecar_net::memory::MAX_INITIAL_SIZE;
    use testkit::{Sidecar, reexec_in_netns, retry, run};

    use crate::l4::spawn_echo_server;

    #[test]
    fn backend_is_not_offered_large_default_window() {
        if !reexec_in_netns() {
            return;
        }
        fs::write("/proc/sys/net/ipv4/tcp_rmem", "4096 16777216 33554432").unwrap();
        let backend = spawn_echo_server("");
        let sidecar = Sidecar::with_config(|port| {
            format!("tcp: [{{name: db, port: {port}, backends: [{{addresses: ['{backend}']}}]}}]")
        });
        let _client = TcpStream::connect(sidecar.address).unwrap();
        let size: usize = retry("the connection to the backend", || {
            let sockets = run("ss", &["-Htm", "state", "established", "dst", &backend.to_string()]).unwrap();
            sockets.split(',').find_map(|field| field.strip_prefix("rb")?.parse().ok())
        });
        assert_eq!(size, MAX_INITIAL_SIZE);
    }
}
