//! The key-value store's snapshots, journals and exports.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    ops::RangeInclusive,
};

use jiff::Timestamp;
use tempfile::TempDir;
use testkit::{STEP_TIMEOUT, Sidecar, free_port, program::run};

use super::{copy_fixture, fixture_path};

/// The time at which the writers started, which is the start of 2020. They wrote their keys within a minute.
const WRITTEN_AT: i64 = 1_577_836_800;
/// The longest TTL that the HTTP API accepts, about 45 years.
const LONGEST_TTL: i64 = 4 * 99_999 * 3600;
const LONGEST_DEADLINE: RangeInclusive<i64> = WRITTEN_AT + LONGEST_TTL..=WRITTEN_AT + LONGEST_TTL + 60;
/// The TTL in the exports.
const DAY: i64 = 24 * 3600;

#[test]
fn snapshot_and_journal_open_after_crash() {
    let mut store = Store::start(copy_fixture("fe2a9d1/kv"));
    // The journal deletes `deleted`, and `expired` had an hour left.
    assert_eq!(store.sorted("KEYS *"), ["binary", "empty", "greeting", "lease"]);
    assert_eq!(store.call("MGET binary empty greeting lease"), [r"\x00\xff\r\n", "", "hello", "held"]);
    assert_eq!(store.call("TTL greeting"), ["-1"]);
    store.assert_deadline("lease", LONGEST_DEADLINE);
}

#[test]
fn counters_keep_counting() {
    let mut store = Store::start(copy_fixture("c1ee8cc/kv"));
    // Two processes added to `visits`, and `stock` began as a written number.
    assert_eq!(store.call("MGET visits debt stock quota"), ["42", "-7", "99", "5"]);
    for (key, total) in [("visits", "45"), ("debt", "-4"), ("stock", "102"), ("quota", "8")] {
        assert_eq!(store.call(&format!("INCRBY {key} 3")), [total], "{key}");
    }
    store.assert_deadline("quota", LONGEST_DEADLINE);
}

#[test]
fn export_imports_whole() {
    let started_at = now();
    let mut store = Store::import("c1ee8cc/export.jsonl");
    assert_eq!(store.sorted("KEYS *"), [r"caf\xc3\xa9", "debt", "empty", "lease", "stock", "visits"]);
    assert_eq!(
        store.call("MGET café debt empty lease stock visits"),
        [r"\x00\xff\r\n", "-7", "", "held", "99", "42"]
    );
    assert_eq!(store.call("INCR visits"), ["43"]);
    assert_eq!(store.call("TTL stock"), ["-1"]);
    store.assert_deadline("lease", started_at + DAY..=now() + DAY);
}

#[test]
fn snapshot_keeps_hashes_and_databases() {
    let mut store = Store::start(copy_fixture("988ba52/kv"));
    assert_hashes_and_databases(&mut store, 3_000_000_000..=3_000_000_000);
}

#[test]
fn export_keeps_hashes_and_databases() {
    let started_at = now();
    let mut store = Store::import("988ba52/export.jsonl");
    assert_hashes_and_databases(&mut store, started_at + DAY..=now() + DAY);
}

fn assert_hashes_and_databases(store: &mut Store, cart_deadline: RangeInclusive<i64>) {
    assert_eq!(store.sorted("KEYS *"), [r"\xff\x00key", "user"]);
    assert_eq!(store.call_with(&[b"GET", b"\xff\0key"]), ["binary"]);
    assert_eq!(store.call("HGETALL user"), ["name", "ann", "visits", "42", r"\x00\xff", r"\xfe\r\n"]);
    assert_eq!(store.call("HINCRBY user visits 1"), ["43"]);

    store.call("SELECT 3");
    assert_eq!(store.sorted("KEYS *"), ["cart", "user"]);
    assert_eq!(store.call("GET user"), ["three"]);
    assert_eq!(store.call("HGETALL cart"), ["apples", "2", "plums", "6"]);
    store.assert_deadline("cart", cart_deadline);

    store.call("SELECT 15");
    assert_eq!(store.call("INCR hits"), ["10"]);
}

/// A running store, and a connection to its Redis port.
pub(super) struct Store {
    pub(super) redis_port: u16,
    http_port: u16,
    connection: BufReader<TcpStream>,
    _sidecar: Sidecar,
    _snapshots: TempDir,
}

impl Store {
    pub(super) fn empty() -> Self {
        Self::start(tempfile::tempdir().unwrap())
    }

    fn import(export: &str) -> Self {
        let store = Self::empty();
        let address = format!("--address=127.0.0.1:{}", store.http_port);
        let (code, _, error) = run(&["kv", "import", &address, fixture_path(export).to_str().unwrap()]);
        assert_eq!(code, Some(0), "{error}");
        store
    }

    fn start(snapshots: TempDir) -> Self {
        let http_port = free_port();
        let redis_port = free_port();
        let sidecar = Sidecar::start_subcommand(&[
            "kv",
            &format!("--port={http_port}"),
            &format!("--redis={redis_port}"),
            &format!("--snapshot={}", snapshots.path().display()),
        ]);
        sidecar.wait_ready();
        let connection = TcpStream::connect(("127.0.0.1", redis_port)).unwrap();
        connection.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
        let connection = BufReader::new(connection);
        Self { redis_port, http_port, connection, _sidecar: sidecar, _snapshots: snapshots }
    }

    /// Asserts that `key` expires at one of these Unix times, give or take the rounding to seconds.
    fn assert_deadline(&mut self, key: &str, expected: RangeInclusive<i64>) {
        let before = now();
        let ttl: i64 = self.call(&format!("TTL {key}"))[0].parse().unwrap();
        assert!(
            before + ttl - 2 <= *expected.end() && now() + ttl + 2 >= *expected.start(),
            "{key} expires at {} instead of {expected:?}",
            before + ttl
        );
    }

    fn sorted(&mut self, command: &str) -> Vec<String> {
        let mut reply = self.call(command);
        reply.sort();
        reply
    }

    pub(super) fn call(&mut self, command: &str) -> Vec<String> {
        self.call_with(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    /// Returns the elements of the reply, with bytes other than printable ASCII escaped.
    pub(super) fn call_with(&mut self, arguments: &[&[u8]]) -> Vec<String> {
        let mut request = format!("*{}\r\n", arguments.len()).into_bytes();
        for argument in arguments {
            request.extend([format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat());
        }
        self.connection.get_mut().write_all(&request).unwrap();
        self.read_reply()
    }

    fn read_reply(&mut self) -> Vec<String> {
        let mut line = String::new();
        self.connection.read_line(&mut line).unwrap();
        match line.trim_end().split_at(1) {
            ("+" | ":", text) => vec![text.to_owned()],
            ("*", count) => (0..count.parse().unwrap()).flat_map(|_: usize| self.read_reply()).collect(),
            ("$", "-1") => vec!["(nil)".to_owned()],
            ("$", length) => {
                let length: usize = length.parse().unwrap();
                let mut value = vec![0; length + 2];
                self.connection.read_exact(&mut value).unwrap();
                vec![value[..length].escape_ascii().to_string()]
            }
            _ => panic!("the store replied {line}"),
        }
    }
}

fn now() -> i64 {
    Timestamp::now().as_second()
}
