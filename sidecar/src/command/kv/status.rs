//! `sidecar kv status`: fetches `/status` from a store and prints it as a table or as raw JSON.

use std::{io::Write, process::ExitCode};

use anyhow::Context;
use clap::Args;
use sidecar_kv_server as kv;

use crate::command::store_client::{StoreAddressArgs, StoreClient};

#[derive(Debug, Args)]
pub(super) struct KvStatusArgs {
    #[command(flatten)]
    store_address: StoreAddressArgs,

    /// Print the status as JSON
    #[arg(long)]
    json: bool,
}

impl KvStatusArgs {
    pub(super) fn execute(self) -> anyhow::Result<ExitCode> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let store = StoreClient::new(self.store_address.address);
        let json = runtime.block_on(store.fetch_json("/status"))?;
        let text = if self.json {
            json.to_vec()
        } else {
            store.parse::<kv::KvStatus>(&json)?.to_string().into_bytes()
        };
        terminal_output::stdout().write_all(&text).context("failed to print the status")?;
        Ok(ExitCode::SUCCESS)
    }
}
