//! A real sidecar process with a disk tier that is killed, damaged or full. Each failure may cost only hits.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt,
    path::PathBuf,
    process::Command,
    sync::Arc,
};

use fastrand::Rng;
use serde_json::json;
use tempfile::TempDir;
use testkit::{Sidecar, pattern};
use tokio::sync::Semaphore;

use super::{
    disk::directory_size,
    origin::{MockOrigin, OriginObject},
    support::{OLD_MTIME, format_request},
};
use crate::support::{RawClient, wait_until, with_step_timeout};

const MIB: usize = 1 << 20;
/// These sizes are read in one piece, sent from one extent, and sent from several.
const SIZES: [usize; 3] = [1000, 300_000, 3 * MIB];

struct DiskProcess {
    sidecar: Sidecar,
    origin: MockOrigin,
    directory: TempDir,
    capacity: &'static str,
}

fn start_sidecar(origin: &MockOrigin, directory: &TempDir, capacity: &str) -> Sidecar {
    let cache = json!({"local": {"directory": directory.path(), "capacity": capacity}, "timeout": "20s"});
    let sites = json!([{"name": "main", "backends": [{"addresses": [origin.address]}]}]);
    Sidecar::with_config(|port| {
        json!({"drainTimeout": "1s", "http": [{"name": "s3", "port": port, "cache": cache, "sites": sites}]})
            .to_string()
    })
}

impl DiskProcess {
    async fn start(capacity: &'static str) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), capacity).await
    }

    async fn start_in(directory: TempDir, capacity: &'static str) -> Self {
        let origin = MockOrigin::start(None).await;
        origin.state().readers.insert("alice".to_owned());
        let process =
            Self { sidecar: start_sidecar(&origin, &directory, capacity), origin, directory, capacity };
        SIZES.iter().for_each(|size| process.put(&format!("/b/{size}"), pattern(*size), 0));
        process
    }

    fn put(&self, path: &str, content: Vec<u8>, version: i64) {
        self.origin
            .state()
            .objects
            .insert(path.to_owned(), OriginObject::new(content, "a/b", OLD_MTIME + version));
    }

    fn stop(&mut self, signal: &str) {
        self.sidecar.signal(signal);
        self.sidecar.wait();
    }

    fn start_again(&mut self) {
        self.sidecar = start_sidecar(&self.origin, &self.directory, self.capacity);
    }

    /// Reads an object or a range, checks the bytes, and returns `true` if the origin sent none of them.
    async fn read(&self, path: &str, range: Option<(usize, usize)>) -> bool {
        let content = self.origin.state().objects[path].content.clone();
        let header =
            range.map(|(first, last)| format!("Range: bytes={first}-{last}\r\n")).unwrap_or_default();
        self.origin.take_statuses();
        let mut client = RawClient::connect(self.sidecar.address).await;
        client.send(format_request("GET", "alice", path, &header)).await;
        let response = client.receive().await.unwrap();
        let expected = range.map_or(&content[..], |(first, last)| &content[first..=last]);
        assert!(response.body == expected, "{path} {range:?}: {}", response.start_line);
        self.origin.take_statuses() == [304]
    }

    async fn count_hits(&self) -> usize {
        let mut hits = 0;
        for size in SIZES {
            hits += usize::from(self.read(&format!("/b/{size}"), None).await);
        }
        hits
    }

    async fn read_until_hit(&self, path: &str) {
        with_step_timeout("the object to be cached", async { while !self.read(path, None).await {} }).await;
    }

    /// Waits until the directory is loaded, which must happen before anything new is stored.
    async fn wait_until_loaded(&self) {
        self.put("/b/probe", pattern(10), 0);
        self.read_until_hit("/b/probe").await;
    }

    async fn read_until_cached(&self) {
        with_step_timeout("all objects to be cached", async {
            while self.count_hits().await < SIZES.len() {}
        })
        .await;
    }

    fn files(&self, extension: &str) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.directory.path().join("sidecar/s3/0"))
            .unwrap()
            .map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|actual| actual == extension)).collect()
    }

    fn run_cache_command(&self, action: &str) -> String {
        let config = self.sidecar.config_path();
        let (code, stdout, stderr) =
            testkit::program::run(&["cache", action, "--config", config.to_str().unwrap()]);
        assert_eq!(code, Some(0), "{stderr}");
        stdout
    }
}

/// Flips one bit in every 100,000 bytes, starting at `offset`.
fn flip_bits(path: &PathBuf, offset: u64) {
    let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
    for position in (offset..file.metadata().unwrap().len()).step_by(100_000) {
        let mut byte = [0];
        file.read_exact_at(&mut byte, position).unwrap();
        file.write_all_at(&[byte[0] ^ 1], position).unwrap();
    }
}

fn truncate(path: &PathBuf) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.set_len(file.metadata().unwrap().len() / 2).unwrap();
}

type Damage = fn(&PathBuf);

const DAMAGES: [Damage; 4] = [
    |path| flip_bits(path, 20),
    |path| flip_bits(path, 2 * MIB as u64),
    truncate,
    |path| fs::remove_file(path).unwrap(),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_survive_restart() {
    let mut process = DiskProcess::start("1Gi").await;
    process.read_until_cached().await;
    process.stop("TERM");
    process.start_again();
    process.wait_until_loaded().await;
    assert_eq!(process.count_hits().await, SIZES.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_during_fill_serves_no_wrong_byte() {
    let mut process = DiskProcess::start("1Gi").await;
    let path = format!("/b/{}", 3 * MIB);
    process.origin.state().body_gate = Some(Arc::new(Semaphore::new(0)));
    let mut client = RawClient::connect(process.sidecar.address).await;
    client.send(format_request("GET", "alice", &path, "")).await;
    wait_until("a part is indexed", || {
        directory_size(process.directory.path()) > 0 && !process.files("index").is_empty()
    })
    .await;
    process.stop("KILL");
    process.origin.state().body_gate = None;
    process.start_again();
    process.wait_until_loaded().await;
    assert!(process.read(&path, Some((0, 999))).await, "the indexed part should be recovered");
    assert!(!process.read(&path, None).await);
    process.read_until_cached().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_while_stopped_costs_only_hits() {
    let mut process = DiskProcess::start("1Gi").await;
    let make_unreadable: Damage = |path| fs::remove_file(path).and_then(|()| fs::create_dir(path)).unwrap();
    let cases = ["data", "index"].into_iter().flat_map(|extension| DAMAGES.map(|damage| (extension, damage)));
    for (extension, damage) in cases.chain([("data", make_unreadable)]) {
        process.read_until_cached().await;
        process.stop("TERM");
        process.files(extension).iter().for_each(damage);
        process.start_again();
        process.count_hits().await;
    }
    process.read_until_cached().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_while_running_costs_only_hits() {
    for damage in DAMAGES {
        let process = DiskProcess::start("1Gi").await;
        process.read_until_cached().await;
        process.files("data").iter().for_each(damage);
        assert!(process.count_hits().await < SIZES.len());
        process.read_until_cached().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_writes_cost_only_hits() {
    let process = DiskProcess::start("1Gi").await;
    let limit_file_size = |limit: &str| {
        let arguments = [format!("--pid={}", process.sidecar.id()), format!("--fsize={limit}:")];
        assert!(Command::new("prlimit").args(arguments).status().unwrap().success());
    };
    limit_file_size("100000");
    assert!(process.count_hits().await + process.count_hits().await <= 1);
    wait_until("the failure is logged", || process.sidecar.log().contains("cache writes are disabled")).await;
    limit_file_size("unlimited");
    process.read_until_cached().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovers_from_deleted_directory() {
    let process = DiskProcess::start("1Gi").await;
    process.read_until_cached().await;
    wait_until("the directory is deleted", || fs::remove_dir_all(process.directory.path()).is_ok()).await;
    process.read_until_cached().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_process_takes_next_slot() {
    let mut process = DiskProcess::start("1Gi").await;
    process.read_until_cached().await;
    let _first =
        std::mem::replace(&mut process.sidecar, start_sidecar(&process.origin, &process.directory, "1Gi"));
    assert_eq!(process.count_hits().await, 0);
    process.read_until_cached().await;
    assert!(process.directory.path().join("sidecar/s3/1/0.data").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_work_next_to_running_sidecar() {
    let process = DiskProcess::start("1Gi").await;
    process.read_until_cached().await;
    wait_until("all objects are indexed", || {
        process.run_cache_command("status").starts_with("s3: 3 responses (4 MiB)")
    })
    .await;
    assert!(process.run_cache_command("verify").starts_with("s3: 3 responses are intact, 0 were corrupt"));
    assert!(process.run_cache_command("purge").starts_with("s3: 3 responses deleted"));
    assert!(!process.read("/b/1000", None).await);
    wait_until("the object is indexed again", || {
        process.run_cache_command("status").starts_with("s3: 1 response (")
    })
    .await;
    process.files("data").iter().for_each(DAMAGES[0]);
    assert!(process.run_cache_command("verify").starts_with("s3: 0 responses are intact, 1 was corrupt"));
}

/// Compares random reads with the origin's bytes, among overwrites, evictions, restarts and kills.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_operations_match_model() {
    let seed = std::env::var("SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    println!("reproduce with SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    let mut process = DiskProcess::start("2Mi").await;
    let source = pattern(MIB);
    let mut hits = 0;
    for step in 0..600 {
        let path = format!("/b/object-{}", rng.u8(..10));
        let size = process.origin.state().objects.get(&path).map(|object| object.content.len());
        match (rng.u8(..100), size) {
            (0..5, _) | (_, None) => {
                process.put(&path, source[rng.usize(..1000)..][..rng.usize(1..700_000)].to_vec(), step)
            }
            (5, _) => {
                process.stop(if rng.bool() { "TERM" } else { "KILL" });
                process.start_again();
            }
            (roll, Some(size)) => {
                let first = rng.usize(..size);
                let range = (roll < 80).then(|| (first, rng.usize(first..size)));
                hits += usize::from(process.read(&path, range).await);
                assert!(directory_size(process.directory.path()) <= 3 * MIB as u64);
            }
        }
    }
    assert!(hits > 20, "only {hits} hits");
}

mod privileged {
    use crds::names::volumes;

    use super::*;

    struct Mount(PathBuf);

    impl Drop for Mount {
        fn drop(&mut self) {
            Command::new("umount").arg("--lazy").arg(&self.0).status().unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn full_disk_costs_only_hits() {
        let directory = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        assert!(
            mount
                .args(["-t", "tmpfs", "-o", "size=8m", "tmpfs"])
                .arg(directory.path())
                .status()
                .unwrap()
                .success()
        );
        let process = DiskProcess::start_in(directory, "16Mi").await;
        let _mount = Mount(process.directory.path().to_owned());
        for number in 0..10 {
            process.put("/b/changing", vec![number; 2 * MIB], number.into());
            assert!(!process.read("/b/changing", None).await);
            process.read_until_hit("/b/changing").await;
        }
        let filler = process.directory.path().join("filler");
        // Keep appending, so that the filler takes all the space that the cache frees by evicting.
        let mut file = fs::File::create(&filler).unwrap();
        let mut version = 10;
        let is_reported = async {
            while !process.sidecar.log().contains("the disk is nearly full") {
                std::io::copy(&mut std::io::repeat(0), &mut file).unwrap_err();
                // A new version is always a miss, which the cache tries to store.
                version += 1;
                process.put("/b/changing", pattern(1000), version);
                process.read("/b/changing", None).await;
            }
        };
        with_step_timeout("the full disk to be reported", is_reported).await;
        process.count_hits().await;
        drop(file);
        fs::remove_file(filler).unwrap();
        process.read_until_cached().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn crowded_node_disk_caches_until_kubelet_would_evict() {
        if !testkit::reexec_in_netns() {
            return;
        }
        // The mount hides the directory only in this test's namespace.
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=100m", "tmpfs", "/var/cache"]).status();
        assert!(mount.unwrap().success());
        fs::write("/var/cache/filler", vec![0; 91 * MIB]).unwrap();
        let mut process = DiskProcess::start("16Mi").await;
        let sites = json!([{"name": "main", "backends": [{"addresses": [process.origin.address]}]}]);
        let cache = json!({"local": {"directory": volumes::CACHE_PATH}, "timeout": "20s"});
        process.sidecar = Sidecar::with_env(&[(volumes::CACHE_SHARES_VARIABLE, "s3=16777216")], |port| {
            json!({"http": [{"name": "s3", "port": port, "cache": cache, "sites": sites}]}).to_string()
        });
        process.read_until_hit("/b/300000").await;

        fs::write("/var/cache/more", vec![0; 5 * MIB]).unwrap();
        wait_until("the cache to give its space back", || {
            directory_size(volumes::CACHE_PATH.as_ref()) < 300_000
        })
        .await;
        let is_reported = async {
            let status = || testkit::get(process.sidecar.admin_address, "/status").unwrap().1;
            while !status().contains("of 100 MiB are free, and the kubelet may evict pods below 5%") {
                assert!(!process.read("/b/300000", None).await);
            }
            assert!(status().contains("free some space"));
        };
        with_step_timeout("the cause to be reported", is_reported).await;
        assert!(process.sidecar.log().contains("evicts objects before it reaches its capacity"));
        fs::remove_file("/var/cache/more").unwrap();
        process.read_until_hit("/b/300000").await;
    }
}
