//! Tests the `conf` command as scripts use it.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::fs::symlink,
    process::{Command, Stdio},
};

use socket2::{Domain, Socket, Type};
use testkit::{
    Process,
    program::{capture_output, run, run_with_env, sidecar_path},
    retry,
};

use crate::store::MockKvStore;

const CONTENT: &[u8] = b"\xef\xbb\xbf{\"a\": 1}\r\n\0\xff";

#[test]
fn put_and_get_round_trip_binary_file() {
    let directory = tempfile::tempdir().unwrap();
    let store = MockKvStore::start();
    let path_to = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    fs::write(path_to("in"), CONTENT).unwrap();
    let silent_success = (Some(0), String::new(), String::new());
    let address = ["--address", &store.address];
    let key = "/services/orderService";
    assert_eq!(run(&[&["conf", "put", "-i", &path_to("in"), key], &address[..]].concat()), silent_success);
    assert_eq!(store.value(key).as_deref(), Some(CONTENT));

    // Invoke it through a `conf` symlink, with the address from the environment.
    symlink(sidecar_path(), path_to("conf")).unwrap();
    let conf = || {
        let mut command = Command::new(path_to("conf"));
        command.env("SIDECAR_KV_ADDRESS", &store.address);
        command
    };
    assert_eq!(capture_output(conf().args(["get", "-o", &path_to("out"), key])), silent_success);
    assert_eq!(fs::read(path_to("out")).unwrap(), CONTENT);

    let mut put = conf().args(["put", "-i", "-", "a b&c"]).stdin(Stdio::piped()).spawn().unwrap();
    put.stdin.take().unwrap().write_all(b"from a pipe").unwrap();
    assert_eq!(Process::from(put).wait(), Some(0));
    assert_eq!(store.value("a%20b%26c").as_deref(), Some(&b"from a pipe"[..]));
    assert_eq!(capture_output(conf().args(["get", "-o", "-", "a b&c"])).1, "from a pipe");
}

#[test]
fn exit_codes_distinguish_missing_key_from_unreachable_store() {
    let store = MockKvStore::start();
    let get = |address: &str| run_with_env(&["conf", "get", "/none"], &[("SIDECAR_KV_ADDRESS", address)]);
    let (code, out, error) = get(&store.address);
    assert_eq!((code, out.as_str()), (Some(3), ""));
    assert_eq!(error, "sidecar: key /none not found; create it with `conf put -i FILE /none`\n");

    // Bind a port without listening on it, so that connections are refused.
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap().to_string();
    assert_eq!(run_with_env(&["kv", "export", "--address", &address], &[]).0, Some(4));
    let (code, _, error) = get(&address);
    assert_eq!(code, Some(4));
    assert!(
        error.starts_with(&format!(
            "sidecar: failed to connect to the store at {address} (Connection refused"
        )),
        "{error}"
    );

    let full = ["conf", "put", "-i", "/dev/null", "full", "--address", &store.address];
    let (code, _, error) = run(&full);
    let expected = "sidecar: the store rejected the request with 507 Insufficient Storage: the store is full; delete something\n";
    assert_eq!((code, error.as_str()), (Some(1), expected));
    assert_eq!(run(&["conf", "get"]).0, Some(2));
    assert_eq!(run(&["conf", "get", "--address", "nowhere", "a"]).0, Some(2));
}

#[test]
fn watch_follows_key_until_terminated() {
    let directory = tempfile::tempdir().unwrap();
    let store = MockKvStore::start();
    fs::create_dir(directory.path().join("place")).unwrap();
    let out = directory.path().join("place/out");
    let mut watcher = Command::new(sidecar_path())
        .args(["conf", "get", "--watch", "--address", &store.address, "-o", out.to_str().unwrap(), "a"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stderr_lines = BufReader::new(watcher.stderr.take().unwrap()).lines();
    let mut watcher = Process::from(watcher);
    let missing = "conf: key a not found; create it with `conf put -i FILE a`; waiting";
    assert_eq!(stderr_lines.next().unwrap().unwrap(), missing);
    let put = |value: &str| {
        let file = directory.path().join("in");
        fs::write(&file, value).unwrap();
        let put = ["conf", "put", "-i", file.to_str().unwrap(), "a", "--address", &store.address];
        assert_eq!(run(&put).0, Some(0));
    };
    let wait_for_content = |value: &str| {
        retry(value, || fs::read(&out).is_ok_and(|actual| actual == value.as_bytes()).then_some(()))
    };
    put("1");
    wait_for_content("1");
    put("2");
    wait_for_content("2");
    store.delete("a");
    assert_eq!(stderr_lines.next().unwrap().unwrap(), missing);
    assert_eq!(fs::read(&out).unwrap(), b"2", "the last value should be kept");
    put("3");
    wait_for_content("3");

    let out_dir = directory.path().join("place");
    let moved_dir = directory.path().join("away");
    fs::rename(&out_dir, &moved_dir).unwrap();
    put("4");
    let failed = stderr_lines.next().unwrap().unwrap();
    assert!(
        failed.contains("out cannot be written (No such file") && failed.ends_with("; waiting"),
        "{failed}"
    );
    fs::rename(&moved_dir, &out_dir).unwrap();
    wait_for_content("4");
    assert_eq!(watcher.terminate(), Some(0));
}
