//! The state with which a cache reads immutable objects before its clients do. The [predictor] decides, and
//! [`forward::prefetch`](super::forward) sends the requests.

mod footer;
mod ledger;
mod listing;
mod predictor;

use std::sync::Arc;

use parking_lot::Mutex;
use quick_cache::sync::Cache as Map;
use sidecar_http_types::message::{Method, RequestHead};
use tokio::{sync::Semaphore, task::spawn_blocking};

pub(super) use self::{
    footer::Footer,
    ledger::{Claim, Prefetch},
    listing::{ListingTap, is_listing},
    predictor::{Event, Limits, Name, Part, Prediction},
};
use self::{ledger::Ledger, predictor::Predictor};
use super::{
    key::split_target,
    path::canonicalize,
    signing::{Principal, copy_for_signing},
};

const MAX_TEMPLATES: usize = 64;

#[derive(educe::Educe)]
#[educe(Default)]
pub(super) struct Prefetcher {
    pub(super) predictor: Mutex<Predictor>,
    pub(super) ledger: Ledger,
    /// The last GET and the last HEAD of each principal. A prefetch has the same headers, so that its grant applies to
    /// that client's next read. The key's flag is set for a HEAD.
    #[educe(Default = Map::new(MAX_TEMPLATES))]
    templates: Map<(Option<Principal>, bool), Arc<RequestHead>>,
    /// A footer takes ten times its size while it is decoded, so they take turns.
    #[educe(Default = Semaphore::new(1))]
    footer_turn: Semaphore,
}

pub(super) fn object_name(host: &[u8], path: &[u8]) -> Name {
    [host, &canonicalize(path)].concat().into()
}

impl Prefetcher {
    pub(super) fn record_template(&self, principal: Option<Principal>, request: &RequestHead) {
        if let Some(template) =
            copy_for_signing(request, request.method(), request.host(), request.path(), None)
        {
            self.templates.insert((principal, request.method == Method::Head), Arc::new(template));
        }
    }

    /// Returns the request for a prediction, unless the principal has sent none of its kind.
    pub(super) fn build_request(
        &self,
        principal: Option<Principal>,
        host: &[u8],
        prediction: &Prediction,
    ) -> Option<RequestHead> {
        let template = self.templates.get(&(principal, prediction.part == Part::Head))?;
        let query = &template.path()[split_target(template.path()).0.len()..];
        let target = [prediction.name.strip_prefix(host)?, query].concat();
        let range = prediction.range();
        let range = matches!(prediction.part, Part::Range(_) | Part::Tail(_))
            .then(|| format!("bytes={}-{}", range.start, range.end - 1));
        copy_for_signing(&template, template.method(), host, &target, range.as_deref())
    }

    pub(super) async fn parse_footer(&self, tail: Vec<u8>, file_size: u64) -> Footer {
        let _turn = self.footer_turn.acquire().await;
        spawn_blocking(move || Footer::parse(&tail, file_size)).await.unwrap_or(Footer::Absent)
    }
}
