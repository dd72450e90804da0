//! Tests templates across a restart in which the store loses its keys.

use std::fs;

use serde_json::json;
use tempfile::TempDir;
use testkit::{Sidecar, free_port, get, program::run, retry};

struct Pod {
    directory: TempDir,
    port: u16,
    has_state_dir: bool,
}

impl Pod {
    fn new(has_state_dir: bool) -> Self {
        Self { directory: tempfile::tempdir().unwrap(), port: free_port(), has_state_dir }
    }

    /// Starts a sidecar that renders `TITLE [MEMBERS] LIMIT`.
    fn start(&self, title: &str) -> Sidecar {
        let text = title.to_owned() + " [{{ members | join }}] {{ limit }}";
        let values = json!([{"name": "members", "prefix": "/members/"}, {"name": "limit", "key": "/limit", "default": "1"}]);
        let items = json!([{"path": "out", "template": {"text": text, "values": values}}]);
        let config =
            json!({"kv": {"port": self.port}, "files": {"directory": self.directory.path(), "items": items}});
        let file = self.directory.path().join("sidecar.yaml");
        crate::write_backdated(&file, &config.to_string());
        let state = format!("--state-dir={}/state", self.directory.path().display());
        let mut arguments = vec!["run", "--config", file.to_str().unwrap()];
        arguments.extend(self.has_state_dir.then_some(&*state));
        let sidecar = Sidecar::start_subcommand(&arguments);
        sidecar.wait_ready();
        sidecar
    }

    fn put(&self, key: &str, ttl: &str) {
        let input = self.directory.path().join("input");
        fs::write(&input, "5").unwrap();
        let address = format!("127.0.0.1:{}", self.port);
        let (code, _, error) =
            run(&["conf", "put", "-i", input.to_str().unwrap(), "--ttl", ttl, "--address", &address, key]);
        assert_eq!(code, Some(0), "{error}");
    }

    fn wait_for(&self, expected: &str) {
        retry(expected, || {
            fs::read_to_string(self.directory.path().join("out")).ok().filter(|text| text == expected)
        });
    }

    fn assert_kept(&self, sidecar: &Sidecar, lost: &str, expected: &str) {
        let problem = format!("file out was not updated: the store may have lost {lost}");
        retry(&problem, || get(sidecar.admin_address, "/ready").filter(|(_, body)| body.contains(&problem)));
        assert_eq!(fs::read_to_string(self.directory.path().join("out")).unwrap(), expected);
    }
}

#[test]
fn list_is_kept_until_members_return() {
    for has_state_dir in [true, false] {
        let pod = Pod::new(has_state_dir);
        let mut sidecar = pod.start("v1");
        pod.put("/members/a", "1h");
        pod.wait_for("v1 [a] 1");
        for _ in 0..2 {
            drop(sidecar);
            sidecar = pod.start("v1");
            pod.assert_kept(&sidecar, "/", "v1 [a] 1");
        }
        pod.put("/members/b", "1h");
        pod.wait_for("v1 [b] 1");
        pod.put("/members/b", "1");
        pod.wait_for("v1 [] 1");
    }
}

#[test]
fn each_lost_source_keeps_file_until_it_is_deleted() {
    let pod = Pod::new(true);
    let sidecar = pod.start("v1");
    pod.put("/members/a", "1h");
    pod.put("/limit", "1h");
    pod.wait_for("v1 [a] 5");
    drop(sidecar);
    let sidecar = pod.start("v1");
    pod.assert_kept(&sidecar, "/limit", "v1 [a] 5");
    pod.put("/limit", "1h");
    pod.assert_kept(&sidecar, "/members/", "v1 [a] 5");
    fs::remove_file(pod.directory.path().join("out")).unwrap();
    pod.wait_for("v1 [] 5");
}

#[test]
fn sources_that_were_empty_do_not_block_updates() {
    let pod = Pod::new(true);
    for title in ["v1", "v2"] {
        let _sidecar = pod.start(title);
        pod.wait_for(&format!("{title} [] 1"));
    }
}
