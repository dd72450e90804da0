//! `sidecar kv export` and `sidecar kv import`: copy a running store's data to and from a file.

use std::{
    hash::{BuildHasher, RandomState},
    io::{self, Write},
    path::PathBuf,
    process::{self, ExitCode},
    thread,
};

use anyhow::{Context, Result};
use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use kv_export::{Base64, DATABASE_COUNT, Record, RedisImportArgs, read_records, redis_url};
use tokio::sync::Mutex;

use super::redis_import::{self, CONCURRENT_KEYS};
use crate::command::store_client::{GetResult, ListedKey, StoreAddressArgs, StoreClient};

/// Redis clients can set longer TTLs than this, which an import would reject.
const MAX_TTL_SECONDS: u64 = 99_999 * 3600;

#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    /// Key prefix, such as flags/ [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,

    #[command(flatten)]
    store_address: StoreAddressArgs,
}

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// File written by export, - for standard input, or the URL of a Redis server, such as redis://:PASSWORD@HOST
    #[arg(default_value = "-", value_name = "SOURCE")]
    file: PathBuf,

    #[command(flatten)]
    redis: RedisImportArgs,

    /// Read the URL from the first line of standard input, and stop at its end
    #[arg(long, hide = true)]
    url_on_stdin: bool,

    #[command(flatten)]
    store_address: StoreAddressArgs,
}

impl ExportArgs {
    pub(super) fn execute(self) -> Result<ExitCode> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let store = StoreClient::new(self.store_address.address.clone());
        let mut output = terminal_output::data_stdout();
        for database in [None].into_iter().chain((0..DATABASE_COUNT).map(Some)) {
            runtime.block_on(self.export(&store, database, &mut output))?;
        }
        output.flush()?;
        Ok(ExitCode::SUCCESS)
    }

    async fn export(&self, store: &StoreClient, database: Option<u8>, output: &mut impl Write) -> Result<()> {
        let mut after = None;
        loop {
            let page = store.list_values(database, &self.prefix, after.as_deref()).await?;
            for ListedKey { key, value, ttl } in page.keys.into_iter().filter(|key| key.ttl != Some(0)) {
                let value = match value {
                    Some(value) => value,
                    None => match store.get(&key, None).await? {
                        GetResult::Value { value, .. } => Base64(value.into()),
                        GetResult::Missing | GetResult::Unchanged => continue,
                    },
                };
                Record { database, key, value, ttl: ttl.map(|ttl| ttl.min(MAX_TTL_SECONDS)) }
                    .write_line(output)?;
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }
}

impl ImportArgs {
    pub(super) fn execute(self) -> Result<ExitCode> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut line = String::new();
        if self.url_on_stdin {
            io::stdin().read_line(&mut line)?;
            // `kubectl exec` sends no signal when it is interrupted.
            thread::spawn(|| process::exit(io::stdin().read_line(&mut String::new()).map_or(1, |_| 130)));
        }
        if let Some(url) = redis_url(if self.url_on_stdin { line.trim().as_ref() } else { &self.file }) {
            return runtime.block_on(redis_import::run(url, &self.redis)).map(|()| ExitCode::SUCCESS);
        }
        let (count, records) = read_records(&self.file).context("nothing was imported")?;
        let store = StoreClient::new(self.store_address.address);
        // The lines of one key share a lock, which keeps them in order.
        let (locks, hasher) = ([const { Mutex::const_new(()) }; 256], RandomState::new());
        let writes = stream::iter(records).map(async |record| {
            let record = record.context("the file changed during the import")?;
            let _turn = locks[hasher.hash_one(&record.key) as usize % locks.len()].lock().await;
            let ttl = record.ttl_parameter();
            let written = store.put(record.database, &record.key, record.value.0, ttl).await;
            written.with_context(|| format!("the import stopped at key {:?}", record.key))
        });
        runtime.block_on(writes.buffered(CONCURRENT_KEYS).try_collect::<()>())?;
        writeln!(terminal_output::stdout(), "imported {}", crds::pluralize(count, "key", "keys"))?;
        Ok(ExitCode::SUCCESS)
    }
}
