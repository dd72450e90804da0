//! Tests a template over a key prefix with a real store.

use std::fs;

use serde_json::json;
use testkit::{Sidecar, free_port, get, program::run, retry};

#[test]
fn upstream_lists_live_members() {
    let directory = tempfile::tempdir().unwrap();
    let text = "{% for name, address in members | items %}server {{ address | trim }}; # {{ name }}\n{% else %}down\n{% endfor %}";
    let item = json!({"path": "upstream", "template": {"text": text, "values": [{"name": "members", "prefix": "/members/"}]}});
    let port = free_port();
    let sidecar = Sidecar::start(&[]);
    let config = json!({"kv": {"port": port}, "files": {"directory": directory.path(), "items": [item]}});
    sidecar.write_config(&config.to_string());
    sidecar.wait_ready();
    let wait_for = |expected: &str| {
        retry(expected, || {
            fs::read_to_string(directory.path().join("upstream")).ok().filter(|text| text == expected)
        });
    };
    let put = |key: &str, value: &[u8], ttl: &str| {
        let input = directory.path().join("input");
        fs::write(&input, value).unwrap();
        let address = format!("127.0.0.1:{port}");
        let (code, _, error) =
            run(&["conf", "put", "-i", input.to_str().unwrap(), "--ttl", ttl, "--address", &address, key]);
        assert_eq!(code, Some(0), "{error}");
    };
    wait_for("down\n");
    put("/members/b", b"10.0.0.2:80\n", "1h");
    put("/members/a", b"10.0.0.1:80", "1h");
    put("/members-old/c", b"10.0.0.3:80", "1h");
    wait_for("server 10.0.0.1:80; # a\nserver 10.0.0.2:80; # b\n");
    put("/members/b", b"10.0.0.9:80", "1h");
    put("/members/a", b"10.0.0.1:80", "1");
    wait_for("server 10.0.0.9:80; # b\n");

    // A prefix that is too large keeps the file, instead of listing only some members.
    let large = vec![b' '; 1 << 20];
    (0..4).for_each(|number| put(&format!("/members/large-{number}"), &large, "1h"));
    let problem = "prefix /members/ has more than 10000 keys or 4 MiB";
    retry(problem, || get(sidecar.admin_address, "/ready").filter(|(_, body)| body.contains(problem)));
}
