//! Copies the keys of a live Redis server into a running store, through the store's Redis port.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io::Write,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use crds::pluralize;
use futures::{StreamExt, TryStreamExt, stream};
use kv_export::{DATABASE_COUNT, MAX_DATABASE_KEY_BYTES, MAX_VALUE_BYTES, RedisImportArgs};
use redis::{InfoDict, aio::MultiplexedConnection, cmd, pipe};
use sidecar_auth::connect_to_redis;
use terminal_output::{stderr, stdout};

/// Each key in flight can hold a value of 1 MiB, which counts against the sidecar's memory limit in a pod.
pub(super) const CONCURRENT_KEYS: usize = 16;

/// What the store spends on a key, and on a member of a large collection, besides their bytes.
const OVERHEAD_BYTES: usize = 141;

/// A key counts as renewed if its deadline has moved by more than the time that reading it can take.
const DEADLINE_TOLERANCE: Duration = Duration::from_secs(2);

const FOLLOW_PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone)]
struct Servers {
    source: MultiplexedConnection,
    store: MultiplexedConnection,
    /// The database that the URL names. Without one, all are copied.
    only_database: Option<u32>,
}

/// What a key held when it was read.
#[derive(Clone, Copy)]
struct Contents {
    digest: u64,
    bytes: usize,
    deadline: Option<Instant>,
}

enum Reading {
    Missing,
    Unsupported(String),
    Found(Contents),
}

/// The keys that have been copied, by database.
type Copied = BTreeMap<u32, HashMap<Vec<u8>, Contents>>;

/// The keys that the store cannot take.
struct UnsupportedKeys {
    are_skipped: bool,
    listed: HashSet<(u32, Vec<u8>)>,
}

impl UnsupportedKeys {
    /// Names a key the first time that it is found.
    fn list(&mut self, database: u32, key: Vec<u8>, reason: &str) -> Result<()> {
        let name = key.escape_ascii().to_string();
        if self.listed.insert((database, key)) {
            writeln!(stderr(), "cannot take \"{name:.200}\" of database {database}: {reason}")?;
        }
        Ok(())
    }

    fn require_none(&self) -> Result<()> {
        let keys = pluralize(self.listed.len(), "key", "keys");
        ensure!(
            self.are_skipped || self.listed.is_empty(),
            "the store cannot take {keys}; pass --skip-unsupported to copy the others"
        );
        Ok(())
    }
}

pub(super) async fn run(url: &str, flags: &RedisImportArgs) -> Result<()> {
    let port = flags.redis_port;
    let source = connect_to_redis(url).await.context("cannot connect to the Redis server; check the URL")?;
    let store = connect_to_redis(&format!("redis://127.0.0.1:{port}")).await.with_context(|| {
        format!("no store has the Redis port {port}; enable `kv.redis` or --redis, or set --redis-port")
    })?;
    let only_database = redis::parse_redis_url(url).and_then(|url| url.path().trim_matches('/').parse().ok());
    let mut servers = Servers { source, store, only_database };
    let mut unsupported = UnsupportedKeys { are_skipped: flags.skip_unsupported, listed: HashSet::new() };
    servers.check(&mut unsupported).await?;
    let mut copied = Copied::new();
    let incomplete = "the import is incomplete; repeat it";
    servers.copy_changes(&mut copied, &mut unsupported).await.context(incomplete)?;
    let keys = pluralize(copied.values().map(HashMap::len).sum::<usize>(), "key", "keys");
    let scope = only_database.map(|number| format!(" of database {number}, which the URL names"));
    writeln!(stdout(), "imported {keys}{}", scope.unwrap_or_default())?;
    if !flags.follow {
        return Ok(());
    }
    loop {
        tokio::time::sleep(FOLLOW_PAUSE).await;
        servers.copy_changes(&mut copied, &mut unsupported).await.context(incomplete)?;
    }
}

impl Servers {
    /// Reads all keys without writing any, and lists those that the store cannot take.
    async fn check(&mut self, unsupported: &mut UnsupportedKeys) -> Result<()> {
        let is_store = |info: &InfoDict| info.get::<String>("server_name").as_deref() == Some("sidecar");
        let source: InfoDict =
            cmd("INFO").query_async(&mut self.source).await.context("cannot read the Redis server")?;
        let store: InfoDict = cmd("INFO").query_async(&mut self.store).await?;
        ensure!(
            is_store(&store),
            "the Redis port belongs to another server than the store; set --redis-port"
        );
        ensure!(!is_store(&source), "the URL is that of a store; use `kv export` to copy one");
        let mut bytes = 0;
        for database in self.databases().await? {
            cmd("SELECT").arg(database).exec_async(&mut self.source).await?;
            let read = async |mut servers: Self, key: &[u8]| servers.read(database, key, false).await;
            self.visit_keys(read, |key, reading| {
                match reading {
                    Reading::Missing => {}
                    Reading::Found(contents) => bytes += contents.bytes,
                    Reading::Unsupported(reason) => unsupported.list(database, key, &reason)?,
                }
                Ok(())
            })
            .await?;
        }
        let room = store.get::<usize>("maxmemory").unwrap_or_default();
        if bytes > room {
            bail!(
                "nothing was imported: the keys need about {}Mi; raise the store's maxSize",
                (bytes / 4 * 5).div_ceil(1 << 20)
            );
        }
        unsupported.require_none().context("nothing was imported")
    }

    /// Writes the keys that differ from what has been `copied`, and deletes those that are gone. Leaves all others
    /// alone, because the store's clients may have changed them.
    async fn copy_changes(&mut self, copied: &mut Copied, unsupported: &mut UnsupportedKeys) -> Result<()> {
        for database in self.databases().await?.into_iter().filter(|number| *number < DATABASE_COUNT.into()) {
            copied.entry(database).or_default();
        }
        for (database, keys) in copied {
            for server in [&mut self.source, &mut self.store] {
                cmd("SELECT").arg(database).exec_async(server).await?;
            }
            let previous = std::mem::take(keys);
            let update =
                async |mut servers: Self, key: &[u8]| servers.update(*database, key, previous.get(key)).await;
            self.visit_keys(update, |key, reading| {
                match reading {
                    Reading::Missing => {}
                    Reading::Found(contents) => _ = keys.insert(key, contents),
                    Reading::Unsupported(reason) => unsupported.list(*database, key, &reason)?,
                }
                Ok(())
            })
            .await?;
            unsupported.require_none()?;
            // A key that has expired there may have been renewed here.
            let is_deleted = |contents: &Contents| {
                contents.deadline.is_none_or(|at| at > Instant::now() + DEADLINE_TOLERANCE)
            };
            for (key, _) in
                previous.iter().filter(|(key, contents)| !keys.contains_key(*key) && is_deleted(contents))
            {
                cmd("DEL").arg(key).exec_async(&mut self.store).await?;
            }
        }
        Ok(())
    }

    async fn databases(&mut self) -> Result<Vec<u32>> {
        if let Some(database) = self.only_database {
            return Ok(vec![database]);
        }
        let text: String = cmd("INFO").arg("keyspace").query_async(&mut self.source).await?;
        Ok(text.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')?.0.parse().ok()).collect())
    }

    /// Calls `read` for each key of the selected database, and `record` with its result.
    async fn visit_keys(
        &mut self,
        read: impl AsyncFn(Self, &[u8]) -> Result<Reading>,
        mut record: impl FnMut(Vec<u8>, Reading) -> Result<()>,
    ) -> Result<()> {
        let mut cursor = 0_u64;
        loop {
            let keys: Vec<Vec<u8>>;
            (cursor, keys) =
                cmd("SCAN").arg(cursor).arg("COUNT").arg(1000).query_async(&mut self.source).await?;
            let readings =
                stream::iter(keys).map(async |key| read(self.clone(), &key).await.map(|read| (key, read)));
            let mut readings = readings.buffer_unordered(CONCURRENT_KEYS);
            while let Some((key, reading)) = readings.try_next().await? {
                record(key, reading)?;
            }
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    async fn update(&mut self, database: u32, key: &[u8], previous: Option<&Contents>) -> Result<Reading> {
        let reading = self.read(database, key, false).await?;
        let Reading::Found(contents) = reading else { return Ok(reading) };
        let Some(previous) = previous.filter(|previous| previous.digest == contents.digest) else {
            return self.read(database, key, true).await;
        };
        match (previous.deadline, contents.deadline) {
            (Some(old), Some(new)) if old.max(new) - old.min(new) <= DEADLINE_TOLERANCE => {
                return Ok(Reading::Found(*previous));
            }
            (None, None) => {}
            (_, deadline) => expiry(key, deadline).exec_async(&mut self.store).await?,
        }
        Ok(reading)
    }

    /// Reads a key a page at a time, and replaces the store's key with it if `writes` is set.
    async fn read(&mut self, database: u32, key: &[u8], writes: bool) -> Result<Reading> {
        let (kind, millis): (String, i64) =
            pipe().cmd("TYPE").arg(key).cmd("PTTL").arg(key).query_async(&mut self.source).await?;
        let deadline =
            u64::try_from(millis).ok().map(|millis| Instant::now() + Duration::from_millis(millis));
        let unsupported = |reason: &str| Ok(Reading::Unsupported(reason.to_owned()));
        let (scan, write, width) = match kind.as_str() {
            _ if kind == "none" || millis == -2 => return Ok(Reading::Missing),
            _ if database >= DATABASE_COUNT.into() => return unsupported("the store has only 16 databases"),
            _ if key.is_empty() || key.len() > MAX_DATABASE_KEY_BYTES => {
                return unsupported("the key is empty or too long");
            }
            _ if key.starts_with(b"sidecar-logins/") => return unsupported("the key is reserved"),
            "string" => (None, "SET", 1),
            "hash" => (Some("HSCAN"), "HSET", 2),
            "set" => (Some("SSCAN"), "SADD", 1),
            "zset" => (Some("ZSCAN"), "ZADD", 2),
            other => return unsupported(&format!("its type is {other}")),
        };
        let mut contents = Contents { digest: 0, bytes: OVERHEAD_BYTES + key.len(), deadline };
        let mut cursor = None;
        while cursor != Some(0) {
            let (next, mut words): (u64, Vec<Vec<u8>>) = match scan {
                Some(scan) => {
                    cmd(scan)
                        .arg(key)
                        .arg(cursor.unwrap_or(0))
                        .arg("COUNT")
                        .arg(200)
                        .query_async(&mut self.source)
                        .await?
                }
                None => {
                    let mut query = pipe();
                    query
                        .atomic()
                        .cmd("EXISTS")
                        .arg(key)
                        .cmd("GETRANGE")
                        .arg(key)
                        .arg(0)
                        .arg(MAX_VALUE_BYTES);
                    let (exists, value): (bool, Vec<u8>) = query.query_async(&mut self.source).await?;
                    (0, Vec::from_iter(exists.then_some(value)))
                }
            };
            if kind == "hash" && self.has_expiring_field(key, &words).await? {
                return unsupported("a field has a TTL of its own");
            }
            let is_large =
                cursor.is_some() || next != 0 || width == 1 && words.len() > 32 || words.len() > 512;
            for item in words.chunks_mut(width) {
                let bytes: usize = item.iter().map(Vec::len).sum();
                if bytes + if scan.is_some() { 24 } else { 0 } > MAX_VALUE_BYTES {
                    return unsupported("a value exceeds 1 MiB");
                }
                contents.bytes += bytes + if is_large { OVERHEAD_BYTES } else { 8 };
                let digest = BuildHasherDefault::<DefaultHasher>::new().hash_one((write, &*item));
                contents.digest = contents.digest.wrapping_add(digest);
                item.rotate_left(usize::from(write == "ZADD"));
            }
            if writes {
                let mut commands = pipe();
                // A small key is replaced at once, so that no client finds it missing.
                let fits = words.iter().map(Vec::len).sum::<usize>() <= MAX_VALUE_BYTES;
                if fits {
                    commands.atomic();
                }
                if cursor.is_none() && scan.is_some() {
                    commands.cmd("DEL").arg(key);
                }
                for items in words.chunks(if fits { words.len().max(1) } else { width }) {
                    commands.cmd(write).arg(key).arg(items);
                }
                let written = commands.add_command(expiry(key, deadline)).exec_async(&mut self.store).await;
                written.with_context(|| format!("cannot write {}", key.escape_ascii()))?;
            }
            cursor = Some(next);
        }
        Ok(if contents.digest == 0 { Reading::Missing } else { Reading::Found(contents) })
    }

    /// Takes a hash's fields, each followed by its value.
    async fn has_expiring_field(&mut self, key: &[u8], pairs: &[Vec<u8>]) -> Result<bool> {
        let fields: Vec<_> = pairs.iter().step_by(2).collect();
        let query = cmd("HPTTL").arg(key).arg("FIELDS").arg(fields.len()).arg(fields).take();
        match query.query_async::<Vec<i64>>(&mut self.source).await {
            // Fields cannot expire before Redis 7.4 and Valkey 9, which added the command. An empty page gets `ERR` too.
            Err(error) if error.code() == Some("ERR") => Ok(false),
            ttls => Ok(ttls?.iter().any(|millis| *millis >= 0)),
        }
    }
}

fn expiry(key: &[u8], deadline: Option<Instant>) -> redis::Cmd {
    let millis = deadline.map(|at| at.saturating_duration_since(Instant::now()).as_millis() as u64);
    cmd(if millis.is_some() { "PEXPIRE" } else { "PERSIST" }).arg(key).arg(millis).clone()
}
