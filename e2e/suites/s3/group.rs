//! Cache groups in front of MinIO. The AWS SDK signs its ranges, and does not retry here, so every failure shows.

#![allow(clippy::print_stdout, reason = "the seed reproduces a failure")]

use std::{
    fs,
    ops::Range,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use aws_sdk_s3::{
    Client,
    config::{Credentials, retry::RetryConfig},
    error::ProvideErrorMetadata,
    operation::get_object::builders::GetObjectFluentBuilder,
};
use bytes::Bytes;
use fastrand::Rng;
use futures::future::{join_all, try_join_all};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Minio, Sidecar, ca::TestCa, eventually, free_port, get};
use tokio::time::sleep;

use crate::origin::{data_dir, s3_client};

const MIB: usize = 1 << 20;
const BUCKET: &str = "lake";
/// A version is cached only once it is two seconds old.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// For tests that count the origin's bytes. A member that other tests starve of CPU looks frozen and is skipped. The
/// `cache_group` scenario runs alone, and counts copies with the default timeout.
const LONG_TIMEOUT: &str = "5s";
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

struct Group {
    minio: Minio,
    direct: Client,
    directory: TempDir,
    ports: Vec<u16>,
    members: Vec<(Sidecar, Client)>,
    content: Bytes,
    /// Whether a read of all bytes has no `Range` header.
    reads_whole_objects: bool,
}

impl Group {
    /// Lists `size` members without starting any. Object N consists of `length` bytes from offset N of the content.
    async fn new(name: &str, size: usize, objects: usize, length: usize) -> Result<Self> {
        let minio = Minio::start(&data_dir(name))?;
        let directory = tempfile::tempdir()?;
        let authority = TestCa::new();
        let pair = authority.issue(&["member"]);
        let keys = [("user", Minio::USER), ("password", Minio::PASSWORD)];
        for (name, text) in
            [("ca", &*authority.pem), ("crt", &pair.certificate), ("key", &pair.key)].iter().chain(&keys)
        {
            fs::write(directory.path().join(name), text)?;
        }
        let mut content = vec![0; length + MIB];
        Rng::with_seed(1).fill(&mut content);
        let direct = s3_client(&format!("http://{}", minio.address));
        direct.create_bucket().bucket(BUCKET).send().await?;
        let ports = (0..size).map(|_| free_port()).collect();
        let group = Self {
            minio,
            direct,
            directory,
            ports,
            members: Vec::new(),
            content: content.into(),
            reads_whole_objects: false,
        };
        try_join_all((0..objects).map(|object| group.put(object, object))).await?;
        sleep(SETTLE_TIME).await;
        Ok(group)
    }

    async fn put(&self, object: usize, version: usize) -> Result<()> {
        let body = self.content.slice(version..version + self.content.len() - MIB);
        let request = self.direct.put_object().bucket(BUCKET).key(object.to_string());
        request.metadata("version", version.to_string()).body(body.into()).send().await?;
        Ok(())
    }

    fn start_members(&mut self, count: usize, cache: &Value) {
        for _ in 0..count {
            self.members.push(self.start_member(self.members.len(), cache.clone()));
        }
    }

    fn start_member(&self, index: usize, mut cache: Value) -> (Sidecar, Client) {
        let file = |name: &str| self.directory.path().join(name);
        let addresses: Vec<_> = self.ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let port = self.ports.get(index).copied().unwrap_or_else(free_port);
        cache["local"]["directory"] = json!(file(&index.to_string()));
        cache["group"] = json!({
            "address": "127.0.0.1", "port": port, "members": [{"addresses": addresses}],
            "certificate": {"caFile": file("ca"), "certificateFile": file("crt"), "keyFile": file("key")},
        });
        let sites = json!([{"name": "a", "backends": [{"addresses": [self.minio.address]}]}]);
        let sidecar = Sidecar::with_config(|port| {
            json!({"http": [{"name": "s3", "port": port, "sites": sites, "cache": cache}]}).to_string()
        });
        let config = s3_client(&format!("http://{}", sidecar.address)).config().to_builder();
        (
            sidecar,
            Client::from_conf(config.retry_config(RetryConfig::disabled()).interceptor(SameHost).build()),
        )
    }

    fn with_fill_key(&self, mut cache: Value) -> Value {
        let [user, password] = ["user", "password"].map(|name| self.directory.path().join(name));
        cache["fill"]["awsSigv4"] =
            json!({"region": "us-east-1", "accessKeyFile": user, "secretKeyFile": password});
        cache
    }

    /// Reads a range, checks it against the version that its headers name, and returns that version.
    async fn read(&self, member: usize, object: usize, range: Range<usize>) -> Result<usize> {
        let mut request = get_range(&self.members[member].1, object, &range);
        if range == (0..self.content.len() - MIB) && self.reads_whole_objects {
            request = request.set_range(None);
        }
        let response = request.send().await?;
        let version = response.metadata().context("no metadata")?["version"].parse()?;
        let body = response.body.collect().await?.into_bytes();
        assert!(
            body == self.content[version..][range],
            "wrong bytes in version {version} of object {object}"
        );
        Ok(version)
    }

    fn total(&self, series: &str) -> f64 {
        self.members.iter().map(|(sidecar, _)| sidecar.metric(series)).sum()
    }

    fn origin_mib(&self) -> f64 {
        self.total("sidecar_http_received_bytes_total") / MIB as f64
    }
}

/// Gives all clients the same `Host`, as in pods, where each sidecar has the same port.
#[derive(Debug)]
struct SameHost;

impl aws_sdk_s3::config::Intercept for SameHost {
    fn name(&self) -> &'static str {
        "SameHost"
    }

    fn modify_before_signing(
        &self,
        context: &mut aws_sdk_s3::config::interceptors::BeforeTransmitInterceptorContextMut<'_>,
        _: &aws_sdk_s3::config::RuntimeComponents,
        _: &mut aws_sdk_s3::config::ConfigBag,
    ) -> Result<(), aws_sdk_s3::error::BoxError> {
        context.request_mut().headers_mut().insert("host", "localhost:9000");
        Ok(())
    }
}

fn get_range(client: &Client, object: usize, range: &Range<usize>) -> GetObjectFluentBuilder {
    client.get_object().bucket(BUCKET).key(object.to_string()).range(format!(
        "bytes={}-{}",
        range.start,
        range.end - 1
    ))
}

#[tokio::test]
async fn eight_members_download_one_copy_and_deny_strangers() -> Result<()> {
    let mut group = Group::new("group-model", 8, 1, 32 * MIB).await?;
    group.start_members(8, &json!({"timeout": LONG_TIMEOUT}));
    for part in 0..4 {
        try_join_all((0..8).map(|member| group.read(member, 0, part * 8 * MIB..(part + 1) * 8 * MIB)))
            .await?;
    }
    ensure!(group.origin_mib() <= 1.3 * 32.0, "the origin sent {} MiB", group.origin_mib());
    for (_, client) in &group.members {
        let wrong = Credentials::new(Minio::USER, "wrong", None, None, "tests");
        let stranger = Client::from_conf(client.config().to_builder().credentials_provider(wrong).build());
        let error = get_range(&stranger, 0, &(0..MIB)).send().await.err().context("a stranger was served")?;
        ensure!(error.code() == Some("SignatureDoesNotMatch"), "{error:?}");
    }
    Ok(())
}

#[tokio::test]
async fn capacities_add_up_and_new_members_find_the_bytes() -> Result<()> {
    const OBJECTS: usize = 160;
    let mut group = Group::new("group-capacity", 8, OBJECTS, MIB / 4).await?;
    for pass in 0..2 {
        group.start_members(4, &json!({"timeout": LONG_TIMEOUT, "local": {"capacity": "16Mi"}}));
        for object in 0..OBJECTS {
            group.read(pass * 4 + object % 4, object, 0..MIB / 4).await?;
        }
    }
    ensure!(group.origin_mib() <= 1.1 * 40.0, "the origin sent {} MiB", group.origin_mib());
    Ok(())
}

#[tokio::test]
async fn object_larger_than_each_disk_is_striped() -> Result<()> {
    const LENGTH: usize = 15 * MIB;
    let mut group = Group::new("group-stripes", 4, 1, LENGTH).await?;
    group.reads_whole_objects = true;
    group.start_members(4, &json!({"timeout": LONG_TIMEOUT, "local": {"capacity": "12Mi"}}));
    group.start_members(1, &json!({"timeout": LONG_TIMEOUT, "local": {"capacity": 0}}));
    try_join_all((0..5).map(|member| group.read(member, 0, 0..LENGTH))).await?;
    ensure!(group.origin_mib() <= 1.3 * 15.0, "the origin sent {} MiB", group.origin_mib());
    let cold_mib = group.origin_mib();
    for member in 0..5 {
        group.read(member, 0, 0..LENGTH).await?;
        let wrong = Credentials::new(Minio::USER, "wrong", None, None, "tests");
        let config = group.members[member].1.config().to_builder().credentials_provider(wrong).build();
        let denied = Client::from_conf(config).get_object().bucket(BUCKET).key("0").send().await;
        ensure!(denied.is_err_and(|error| error.code() == Some("SignatureDoesNotMatch")));
    }
    // Only the error documents are new.
    ensure!(group.origin_mib() < cold_mib + 0.1, "the origin sent {} MiB", group.origin_mib());
    group.members[0].0.signal("KILL");
    group.members[1].0.signal("STOP");
    group.read(4, 0, 0..LENGTH).await?;
    Ok(())
}

#[tokio::test]
async fn ranges_fill_the_stripes_of_whole_reads() -> Result<()> {
    const LENGTH: usize = 16 * MIB;
    let mut group = Group::new("group-short-stripes", 4, 1, LENGTH).await?;
    group.reads_whole_objects = true;
    group.start_members(4, &json!({"timeout": LONG_TIMEOUT, "local": {"capacity": "12Mi"}}));
    for start in (0..LENGTH).step_by(2 * MIB) {
        group.read(0, 0, start..start + 2 * MIB).await?;
    }
    for (sidecar, _) in &group.members {
        ensure!(sidecar.metric("sidecar_http_received_bytes_total") == (4 * MIB) as f64);
    }
    // The SDK asks for the checksums, which only a whole response has. That repeats the first stripe.
    group.read(1, 0, 0..LENGTH).await?;
    ensure!(group.origin_mib() == 20.0, "the origin sent {} MiB", group.origin_mib());
    Ok(())
}

#[tokio::test]
async fn group_authorizes_read_once() -> Result<()> {
    const LENGTH: usize = 12 * MIB + 1;
    let mut group = Group::new("group-authorization", 2, 1, LENGTH).await?;
    group.reads_whole_objects = true;
    group.start_members(2, &json!({"timeout": LONG_TIMEOUT, "local": {"capacity": "15Mi"}}));
    // The second read probes the origin.
    for member in [0, 1] {
        group.read(member, 0, 0..LENGTH).await?;
    }
    let requests = || group.total("sidecar_http_requests_total");
    let before = requests();
    group.read(0, 0, 0..LENGTH).await?;
    ensure!(requests() - before == 1.0, "four stripes took {} requests", requests() - before);
    Ok(())
}

#[tokio::test]
async fn warm_read_outlasts_overwrite_of_its_stripes() -> Result<()> {
    // Larger than the socket buffers, so that the last stripes are requested after the overwrite.
    const LENGTH: usize = 48 * MIB;
    const READER: usize = 3;
    let mut group = Group::new("group-reserved", 3, 1, LENGTH).await?;
    group.reads_whole_objects = true;
    group.start_members(3, &json!({"timeout": LONG_TIMEOUT, "local": {"capacity": "63Mi"}}));
    group.start_members(1, &json!({"timeout": LONG_TIMEOUT, "local": {"capacity": 0}}));
    for _ in 0..2 {
        group.read(READER, 0, 0..LENGTH).await?;
    }
    let started = group.members[READER].1.get_object().bucket(BUCKET).key("0").send().await?;
    for (_, member) in &group.members[..READER] {
        member.put_object().bucket(BUCKET).key("0").send().await?;
    }
    ensure!(started.body.collect().await?.into_bytes() == group.content[..LENGTH]);
    Ok(())
}

#[tokio::test]
async fn open_range_finds_stripes_of_whole_read() -> Result<()> {
    const LENGTH: usize = 16 * MIB;
    const READER: usize = 4;
    let mut group = Group::new("group-open-range", 4, 2, LENGTH).await?;
    group.reads_whole_objects = true;
    group.start_members(4, &json!({"timeout": LONG_TIMEOUT, "local": {"capacity": "12Mi"}}));
    group.start_members(1, &json!({"timeout": LONG_TIMEOUT, "local": {"capacity": 0}}));
    let read_from = async |member: usize, object: usize, start: usize| {
        let request = group.members[member].1.get_object().bucket(BUCKET).key(object.to_string());
        let body = request.range(format!("bytes={start}-")).send().await?.body.collect().await?;
        ensure!(body.into_bytes() == group.content[object..][start..LENGTH]);
        Ok(())
    };
    group.read(READER, 0, 0..LENGTH).await?;
    let cold_mib = group.origin_mib();
    for member in 0..=READER {
        read_from(member, 0, member * MIB).await?;
    }
    // Only the error documents of the access probes are new.
    ensure!(group.origin_mib() < cold_mib + 0.1, "the origin sent {} MiB", group.origin_mib());
    // The group has only the first two stripes of this object.
    for start in [0, 4 * MIB] {
        group.read(0, 1, start..start + 4 * MIB).await?;
    }
    read_from(READER, 1, 0).await
}

#[tokio::test]
async fn owner_fetches_only_gaps_with_fill_key() -> Result<()> {
    let mut group = Group::new("group-fill", 3, 1, 8 * MIB).await?;
    group.start_members(3, &group.with_fill_key(json!({"timeout": LONG_TIMEOUT})));
    for (member, (start, end)) in [(2, 4), (1, 6), (0, 8)].into_iter().enumerate() {
        group.read(member, 0, start * MIB..end * MIB).await?;
    }
    ensure!(group.origin_mib() <= 8.0, "the origin sent {} MiB", group.origin_mib());
    Ok(())
}

#[tokio::test]
async fn unlisted_sidecar_reads_through_group_and_warns() -> Result<()> {
    let mut group = Group::new("group-unlisted", 1, 1, MIB).await?;
    group.start_members(2, &json!({"timeout": LONG_TIMEOUT}));
    for member in [0, 1] {
        group.read(member, 0, 0..MIB).await?;
    }
    ensure!(group.origin_mib() == 1.0, "the origin sent {} MiB", group.origin_mib());
    let has_warned = |member: usize| group.members[member].0.log().contains("does not list this sidecar");
    eventually(RECOVERY_TIMEOUT, "the warning is logged", async || Ok(has_warned(1).then_some(()))).await?;
    ensure!(!has_warned(0));
    Ok(())
}

#[tokio::test]
async fn reads_survive_frozen_and_killed_owner() -> Result<()> {
    // Larger than the socket buffers, so that the owner stops in the middle of the body.
    const LENGTH: usize = 48 * MIB;
    for signal in ["STOP", "KILL"] {
        let mut group = Group::new(&format!("group-{signal}"), 4, 1, LENGTH).await?;
        group.start_members(4, &json!({}));
        group.read(0, 0, 0..LENGTH).await?;
        let is_owner =
            |(sidecar, _): &(Sidecar, _)| sidecar.metric("sidecar_http_cache_requests_total") > 0.0;
        let owner = group.members.iter().position(is_owner).context("nobody fetched the object")?;
        let [first, second] = [1, 2].map(|offset| (owner + offset) % 4);
        let started = get_range(&group.members[first].1, 0, &(0..LENGTH)).send().await?;
        group.members[owner].0.signal(signal);
        ensure!(started.body.collect().await?.into_bytes() == group.content[..LENGTH]);
        ensure!(group.members[first].0.metric("sidecar_http_resumed_total") == 1.0);

        let failed_at = Instant::now();
        group.read(second, 0, 0..1).await?;
        println!("{signal}: the next read took {:?}", failed_at.elapsed());
        if signal == "STOP" {
            let mut offset = 0;
            for is_reported in [true, false] {
                eventually(RECOVERY_TIMEOUT, "the status follows the member's state", async || {
                    // A byte that this member already has would not involve the group.
                    offset += 1;
                    group.read(second, 0, offset..offset + 1).await?;
                    let (_, status) =
                        get(group.members[second].0.admin_address, "/status").context("no status")?;
                    Ok((status.contains("cache group member") == is_reported).then_some(()))
                })
                .await?;
                group.members[owner].0.signal("CONT");
            }
        }
    }
    Ok(())
}

/// Sends concurrent reads among overwrites, evictions, and members that freeze or restart.
#[tokio::test]
async fn random_reads_match_origin() -> Result<()> {
    const LENGTH: usize = 4 * MIB;
    const READER: usize = 4;
    let seed = std::env::var("SEED").map_or(Ok(fastrand::u64(..)), |seed| seed.parse())?;
    println!("reproduce with SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    let mut versions = [0, 1, 2, 3, 4, 5, 6, 7];
    let mut group = Group::new("group-random", 4, versions.len(), LENGTH).await?;
    group.reads_whole_objects = true;
    // A whole object takes two stripes.
    let cache = json!({"local": {"capacity": "7Mi"}});
    group.start_members(2, &cache);
    group.start_members(2, &group.with_fill_key(cache.clone()));
    group.start_members(1, &json!({"local": {"capacity": 0}}));
    for step in 10..90 {
        // The first member stays up, so that its metrics cover the whole run.
        let victim = rng.usize(1..4);
        let overwritten = (rng.u8(..6) == 0).then(|| rng.usize(..versions.len()));
        let signal = ["STOP", "KILL"].get(rng.usize(..16)).copied();
        let delay = Duration::from_millis(rng.u64(..20));
        let reads = [(victim + 1) % 4, (victim + 2) % 4, (victim + 3) % 4, READER].map(|member| {
            let start = rng.usize(..LENGTH);
            let range = if rng.u8(..4) == 0 { 0..LENGTH } else { start..rng.usize(start..LENGTH) + 1 };
            (member, rng.usize(..versions.len()), range)
        });
        let disturb = async {
            sleep(delay).await;
            signal.inspect(|signal| group.members[victim].0.signal(signal));
            try_join_all(overwritten.map(|object| group.put(object, step))).await
        };
        let reading = reads.clone().map(|(member, object, range)| group.read(member, object, range));
        let (results, disturbed) = tokio::join!(join_all(reading), disturb);
        disturbed?;
        for ((_, object, range), result) in reads.into_iter().zip(results) {
            let is_correct = match result {
                Ok(version) if version != step => version == versions[object],
                _ => overwritten == Some(object),
            };
            ensure!(is_correct, "step {step}, object {object}, {range:?}: {result:?}");
        }
        overwritten.inspect(|object| versions[*object] = step);
        if signal == Some("KILL") {
            group.members[victim].0.wait();
            group.members[victim] = group.start_member(victim, cache.clone());
        }
        group.members[victim].0.signal("CONT");
    }
    ensure!(group.total("sidecar_http_cache_group_reads_total") > 10.0);
    ensure!(group.total("sidecar_http_cache_bytes_total") > 0.0);
    Ok(())
}
