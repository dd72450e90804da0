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

/// Runs `sidecar check` on a template that has `body` inside a loop. Returns the output if it is rejected.
fn check_loop_body(body: &str) -> Option<String> {
    let text = format!("{{% for name, address in members | items %}}\n{body}{{% endfor %}}");
    let template = json!({"text": text, "values": [{"name": "members", "prefix": "/members/"}]});
    let directory = tempfile::tempdir().unwrap();
    let files = json!({"directory": directory.path(), "items": [{"path": "a", "template": template}]});
    let path = directory.path().join("sidecar.yaml");
    fs::write(&path, json!({"kv": {"port": free_port()}, "files": files}).to_string()).unwrap();
    let (code, output, error) = run(&["check", "--config", path.to_str().unwrap()]);
    (code != Some(0)).then(|| output + &error)
}

#[test]
fn check_finds_errors_in_loops_and_branches() {
    for (body, expected) in [
        ("{{ adress }}", "use address"),
        ("{{ address | trimm }}", "filter trimm"),
        ("{{ address | replace('a') }}", "missing argument"),
        ("{{ (address | from_json)[0].strip() }}", "method strip"),
        ("{{ address.host }}", "no fields"),
        ("{{ members[name].host }}", "no fields"),
        ("{{ (address | split(':'))[1] + 1 }}", "convert a string"),
        ("{% if name %}{% endif %}{{ loop.indx }}", "loop.indx"),
        ("{{ members | map('trimm') }}", "filter trimm"),
        ("{{ members | selectattr('a', 'nope') }}", "test nope"),
        ("{% for a, b in members %}{% endfor %}", "only its keys"),
        ("{% for a in members if typo %}{% endfor %}", "typo is undefined"),
        ("{% for a in typo | items %}{% endfor %}", "typo is undefined"),
        ("{% else %}{{ address }}", "address is undefined"),
        ("{% if name %}{% elif address %}{{ env('A') }}{% endif %}", "function env"),
        ("{{ name if address else typo }}", "typo is undefined"),
        ("{{ name or typo }}", "typo is undefined"),
        ("{{ name[:typo] }}", "typo is undefined"),
        ("{{ 'a' < name < typo }}", "typo is undefined"),
        ("{{ name | default(typo) }}", "typo is undefined"),
    ] {
        let error = check_loop_body(body).expect(body);
        assert!(error.contains("line 2 of the template") && error.contains(expected), "{body}: {error}");
    }
}

#[test]
fn check_accepts_valid_loops_and_branches() {
    for body in [
        "{{ (address | from_json).host }}{{ (address | split(':'))[1] | int + loop.index }}",
        "{{ loop.cycle(1, 2) }}{{ loop.previtem[0] if not loop.first }}{{ members | map('trim') | select('lower') }}",
        "{% if a is defined and a %}{{ a.b }}{% endif %}{{ b if b is defined }}",
        "{% if a | default('') != '' %}{{ a }}{% endif %}{{ b | default(c) | default(1) }}",
        "{% if address is mapping %}{{ address.host }}{% endif %}",
        "{% if 'newer' is filter %}{{ 'a' | newer }}{% endif %}",
        "{% if name %}{% set a = 1 %}{% set address = address | from_json %}{% endif %}{{ a }}{{ address.b }}",
        "{% set n = namespace(a=0) %}{% for a in members recursive %}{% set n.a = loop([]) %}{% endfor %}{{ n.a }}",
    ] {
        assert_eq!(check_loop_body(body), None, "{body}");
    }
}
