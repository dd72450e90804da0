//! Calls several URLs in one run, because `kubectl exec` costs far more than a request.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use clap::Args;
use futures::future::join_all;

use super::{
    client::{Client, RequestArgs},
    print_result,
};

/// The response body or the error, by URL.
pub type Responses = BTreeMap<String, Result<String, String>>;

#[derive(Debug, Args)]
pub struct SendArgs {
    /// URLs such as http://web/, grpc://web:8090/SERVICE/METHOD or tcp://web:9090.
    #[arg(required = true)]
    urls: Vec<String>,
    #[command(flatten)]
    request: RequestArgs,
}

impl SendArgs {
    pub(super) async fn run(self) -> Result<()> {
        let results = join_all(self.urls.iter().map(|url| self.send(url))).await;
        let results = results.into_iter().map(|result| result.map_err(|error| format!("{error:#}")));
        let responses: Responses = self.urls.iter().cloned().zip(results).collect();
        print_result(&serde_json::to_string(&responses)?)
    }

    async fn send(&self, url: &str) -> Result<String> {
        let (status, body) = Client::new(&url.parse()?, self.request.clone(), false)?.send().await?;
        ensure!(status.is_success(), "{status}: {body}");
        Ok(body)
    }
}
