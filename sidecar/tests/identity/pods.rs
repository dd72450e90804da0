//! Whole sidecars that meet each other by `tls.identity`, each with a directory that has its identity.

use std::{
    fs,
    net::SocketAddr,
    path::PathBuf,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    thread,
};

use tempfile::TempDir;

use crate::{
    authority::Authority,
    directory::{Directory, params},
    support::{Backend, Sidecar, free_port, get, retry},
};

/// A sidecar, and the directory with its configuration, as the ConfigMap is mounted, and its identity.
pub(crate) struct Pod {
    pub(crate) sidecar: Sidecar,
    place: TempDir,
}

impl Pod {
    fn start(place: TempDir, config: &str) -> Self {
        let (state, mounted) = (place.path(), place.path().join("config"));
        fs::create_dir(&mounted).unwrap();
        // What sidecars read that know no identity: this one has to prefer the other.
        fs::write(mounted.join("sidecar.v1.yaml"), "http: []").unwrap();
        fs::write(mounted.join("sidecar.v2.yaml"), config).unwrap();
        let [state, mounted] = [state, &mounted].map(|path| path.to_str().unwrap());
        let sidecar = Sidecar::command(&["run", "--config", mounted, "--state-dir", state]);
        Self { sidecar, place }
    }

    pub(crate) fn reconfigure(&self, config: &str) {
        let new = self.place.path().join("new.yaml");
        fs::write(&new, config).unwrap();
        fs::rename(new, self.place.path().join("config/sidecar.v2.yaml")).unwrap();
    }

    fn identity(&self) -> PathBuf {
        self.place.path().join("identity")
    }
}

/// A pod that runs as this account, and its identity.
pub(crate) fn pod(authority: &Authority, account: &str, config: &str) -> (Pod, Directory) {
    let place = tempfile::tempdir().unwrap();
    let directory = Directory::new(&place.path().join("identity"), authority, account);
    (Pod::start(place, config), directory)
}

/// In front of an application, for `shop/web` only.
fn inbound(port: u16, application: SocketAddr) -> String {
    format!(
        "http: [{{name: inbound, port: {port}, tls: {{identity: {{accounts: [shop/web]}}}}, \
         sites: [{{name: app, backends: [{{addresses: ['{application}']}}]}}]}}]"
    )
}

/// Behind an application that calls another pod.
fn outbound(port: u16, server: u16, accounts: &str) -> String {
    format!(
        "http: [{{name: outbound, port: {port}, sites: [{{name: s, backends: [{{addresses: ['127.0.0.1:{server}']}}], \
         tls: {{identity: {{accounts: [{accounts}]}}}}}}]}}]"
    )
}

pub(crate) fn at(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

#[test]
fn two_pods_talk_mutual_tls_and_a_third_account_is_refused() {
    let (authority, application) = (Authority::named("ca"), Backend::start("orders"));
    let server = free_port();
    let (storage, _storage) = pod(&authority, "storage/orders", &inbound(server, application.address));
    storage.sidecar.wait_ready();
    for (account, trusted, status, text) in [
        ("shop/web", "storage/orders", 200, "orders"),
        ("shop/web", "storage/*", 200, "orders"),
        ("shop/other", "storage/orders", 502, ""),
        ("shop/web", "storage/other", 502, "spiffe://cluster.local/ns/storage/sa/orders"),
    ] {
        let port = free_port();
        let (client, _client) = pod(&authority, account, &outbound(port, server, trusted));
        client.sidecar.wait_ready();
        let (found, body) = get(at(port), "/").unwrap();
        assert!((found, body.contains(text)) == (status, true), "{account} {trusted}: {found} {body}");
    }
    assert!(get(at(server), "/").is_none(), "in plain text no client is served");
}

#[test]
fn certificates_and_their_ca_change_under_load_without_a_failed_request() {
    let (old, new, application) =
        (Authority::named("old"), Authority::named("new"), Backend::start("orders"));
    let (server, port) = (free_port(), free_port());
    let (storage, serving) = pod(&old, "storage/orders", &inbound(server, application.address));
    let (shop, asking) = pod(&old, "shop/web", &outbound(port, server, "storage/orders"));
    storage.sidecar.wait_ready();
    shop.sidecar.wait_ready();
    let expiry = |pod: &Pod| {
        let (_, page) = get(pod.sidecar.admin, "/metrics").unwrap();
        let line = page.lines().find(|line| line.starts_with("sidecar_identity_expiry_timestamp_seconds "));
        line.unwrap().to_owned()
    };
    let (served, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !done.load(Relaxed) {
                    let response = get(at(port), "/");
                    if response != Some((200, "orders".to_owned())) {
                        done.store(true, Relaxed);
                        panic!("after {served:?}: {response:?}");
                    }
                    served.fetch_add(1, Relaxed);
                }
            });
        }
        let more = || {
            let goal = served.load(Relaxed) + 100;
            retry("requests", || (served.load(Relaxed) >= goal || done.load(Relaxed)).then_some(()));
        };
        more();
        // First trust both, then be of the new one, then trust only that: as the operator does it.
        for authorities in [&[&old, &new][..], &[&new]] {
            [&serving, &asking].iter().for_each(|pod| pod.trust(authorities));
            if authorities.len() == 1 {
                break;
            }
            more();
            for (pod, directory, account) in
                [(&storage, &serving, "storage/orders"), (&shop, &asking, "shop/web")]
            {
                let before = expiry(pod);
                let mut renewed = params(account);
                renewed.not_after += std::time::Duration::from_secs(3600);
                directory.certify(&new, &renewed);
                retry("the new certificate", || (expiry(pod) != before).then_some(()));
                more();
            }
        }
        more();
        done.store(true, Relaxed);
    });
    assert!(served.load(Relaxed) >= 400);
}

#[test]
fn without_an_identity_all_listeners_serve_that_need_none() {
    let (authority, application) = (Authority::named("ca"), Backend::start("orders"));
    let (server, plain) = (free_port(), free_port());
    let place = tempfile::tempdir().unwrap();
    let config = inbound(server, application.address).replace(
        "http: [",
        &format!(
            "http: [{{name: plain, port: {plain}, sites: [{{name: app, backends: [{{addresses: ['{}']}}]}}]}}, ",
            application.address
        ),
    );
    let pod = Pod::start(place, &config);
    retry("the plain listener", || {
        get(at(plain), "/").filter(|response| *response == (200, "orders".to_owned()))
    });
    let (status, waiting) = get(pod.sidecar.admin, "/ready").unwrap();
    assert!(status == 503 && waiting.contains("identity"), "{status} {waiting}");

    let _directory = Directory::new(&pod.identity(), &authority, "storage/orders");
    pod.sidecar.wait_ready();
    let port = free_port();
    let (client, _client) = self::pod(&authority, "shop/web", &outbound(port, server, "storage/orders"));
    client.sidecar.wait_ready();
    assert_eq!(get(at(port), "/"), Some((200, "orders".to_owned())));
}
