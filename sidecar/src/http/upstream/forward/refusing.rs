//! What a client gets when no backend responds.

use super::{Forward, NoResponse};
use crate::http::reply::Refusal;

impl Forward<'_> {
    /// All have as many requests as they may.
    pub(super) fn full(&self) -> NoResponse {
        NoResponse::Refused(Refusal::Full { listener: self.upstream.listener.to_string() })
    }

    /// A line for each backend that leads back, since the request has come through it.
    fn circles(&self) -> String {
        let Some(passed) = &self.client.context.peer.passed else { return String::new() };
        let backends = self.upstream.backends();
        let circles = backends.picker.backends.iter().filter_map(|backend| {
            let name = &backend.find_in(passed)?.name;
            let (site, address) = (&backend.site, &backend.address);
            Some(format!(
                "site {site} backend {address}: the request has come through this listener, {name}\n"
            ))
        });
        circles.collect()
    }

    pub(super) fn refusal(&self) -> NoResponse {
        self.client.context.is_unprocessed.set(self.tries.is_first());
        let listener = self.upstream.listener.to_string();
        if self.tries.is_empty() || self.tries.goes_round() && self.tries.is_first() {
            let backends = self.upstream.backends();
            let reasons = backends.picker.reasons(&self.hint);
            let reasons = [reasons, &self.tries.text(), &self.circles()].concat();
            return NoResponse::Refused(Refusal::NoBackend { listener, reasons });
        }
        let tries = self.tries.text();
        NoResponse::Refused(if self.tries.last_timed_out() {
            Refusal::TimedOut { listener, tries }
        } else {
            Refusal::Failed { listener, tries }
        })
    }
}
