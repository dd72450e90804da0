//! Races a late request against a copy of it on another backend. Dropping the loser closes its connection or resets its
//! stream, which counts as no failure.

use std::{
    pin::pin,
    rc::Rc,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use futures::{FutureExt, future::FusedFuture};
use sidecar_core::balance::{AttemptOutcome, PickHint, SiteId};
use sidecar_http_types::message::{Framing, ResponseHead};
use tokio::{
    sync::oneshot,
    time::{sleep_until, timeout},
};

use super::{ForwardError, Forwarder, Result, ResumeContext, UpstreamRequest};
use crate::{
    context::{HasBackend, RequestContext},
    downstream::Downstream,
    hedging::{HedgePolicy, RequestClass},
    settings::Timeouts,
    stream::{MirrorFanout, MirroredBody, RequestUpload, Transport},
    upstream::{Upstream, UpstreamExchange},
};

/// The state needed to send a request again while its client's stream is in use.
struct Hedge<'a> {
    upstream: &'a Rc<Upstream>,
    request: &'a UpstreamRequest<'a>,
    context: Rc<RequestContext>,
    /// The client's attempts before this request, which may be one of several for its response.
    earlier_attempts: u32,
    timeouts: Timeouts,
    is_client_http2: bool,
    /// The copy of a gRPC call's messages, and the signal that it is complete.
    body: Option<(MirroredBody, oneshot::Receiver<()>)>,
}

/// The successful answer to a hedge.
struct HedgeAnswer {
    exchange: UpstreamExchange,
    response: ResponseHead,
    winner: Rc<dyn HasBackend>,
    loser: Rc<dyn HasBackend>,
}

impl<'a> Forwarder<'a> {
    /// Like [`Self::run`], for a route that hedges.
    pub(super) async fn run_hedged(&mut self, policy: &HedgePolicy) -> Result<UpstreamExchange> {
        // Another backend may lack the state of a session.
        let is_sticky = self.attempts.session.is_some() || self.upstream.backends().picker.has_affinity();
        let may_hedge = !self.upstream_request.at_most_once && (policy.is_origin || !is_sticky);
        let class = may_hedge.then(|| policy.admit(self.upstream_request.request)).flatten();
        let started_at = Instant::now();
        let result = match class.and_then(|class| Some((class, policy.delay(class)?))) {
            Some((class, delay)) => self.race(policy, class, started_at, delay).await,
            None => self.run().await,
        };
        match (result.as_ref().ok().and_then(UpstreamExchange::outcome), class) {
            (Some(AttemptOutcome::Success), Some(class)) => class.record_response_time(started_at.elapsed()),
            (Some(AttemptOutcome::Throttled), _) => policy.record_throttling(Instant::now()),
            _ => {}
        }
        result
    }

    async fn race(
        &mut self,
        policy: &HedgePolicy,
        class: &RequestClass,
        started_at: Instant,
        delay: Duration,
    ) -> Result<UpstreamExchange> {
        let hedge = self.prepare_hedge();
        let mut hedge = pin!(
            async {
                sleep_until((started_at + delay).into()).await;
                Box::pin(hedge.send(policy, class)).await
            }
            .fuse()
        );
        let result = tokio::select! {
            biased;
            result = self.run() => result,
            Some(answer) = &mut hedge => {
                answer.loser.backend().record_outcome(AttemptOutcome::Outrun, started_at.elapsed());
                return Ok(self.adopt(answer));
            }
        };
        let has_failed = match &result {
            Ok(exchange) => {
                !matches!(exchange.outcome(), Some(AttemptOutcome::Success | AttemptOutcome::ClientError))
            }
            Err(error) => !matches!(error, ForwardError::ClientDisconnected),
        };
        // A hedge that is under way gets as long again as the failure took.
        if has_failed
            && !hedge.is_terminated()
            && started_at.elapsed() >= delay
            && let Some(Ok(Some(answer))) =
                self.client.deadlines.with_total_timeout(timeout(started_at.elapsed(), hedge)).await
        {
            result.iter().for_each(UpstreamExchange::report_completion);
            self.client.context.explain(None);
            self.client.context.is_unprocessed.set(false);
            return Ok(self.adopt(answer));
        }
        result
    }

    fn prepare_hedge(&mut self) -> Hedge<'a> {
        let body = (self.upstream_request.request.framing != Framing::None).then(|| {
            let mut fanout = MirrorFanout::new(&self.upstream.hedge_buffer_usage);
            let body = fanout.add_mirror();
            self.upload.add_tap(Box::new(fanout));
            body
        });
        Hedge {
            upstream: self.upstream,
            request: self.upstream_request,
            context: Rc::clone(&self.client.context),
            earlier_attempts: self.client.context.attempts.get(),
            timeouts: self.client.deadlines.timeouts,
            is_client_http2: self.is_client_http2,
            body,
        }
    }

    /// Makes a hedge's answer that of the request, whose own attempt has ended.
    fn adopt(&mut self, answer: HedgeAnswer) -> UpstreamExchange {
        answer.loser.backend().metrics.hedge_wins.fetch_add(1, Relaxed);
        self.client.context.record_attempt(answer.winner);
        *self.response = answer.response;
        self.upload.release_replay_buffer();
        // A retry may have begun to send the body again.
        if !self.upload.is_complete() {
            self.upload.stop();
        }
        answer.exchange
    }
}

impl Hedge<'_> {
    /// Sends the hedge if that is allowed, to another backend of the same site. An origin's sole address will do.
    async fn send(self, policy: &HedgePolicy, class: &RequestClass) -> Option<HedgeAnswer> {
        let body = match self.body {
            Some((body, mut complete)) => complete.try_recv().ok().map(|()| body)?,
            None => MirroredBody::empty(),
        };
        let is_first_attempt = self.context.attempts.get() == self.earlier_attempts + 1;
        let loser = self.context.backend.borrow().clone().filter(|_| is_first_attempt)?;
        let late_id = loser.backend().id;
        let site = Some(SiteId::from_name(&loser.backend().site));
        let picker = &self.upstream.backends().picker;
        let has_other =
            picker.has_untried_backend(&PickHint { hash: None, site }, |other| other.id == late_id);
        if !(has_other || policy.is_origin) || !policy.try_start(class, Instant::now()) {
            return None;
        }
        loser.backend().metrics.hedges.fetch_add(1, Relaxed);

        let resume = Some(ResumeContext { failed_backend: Some(late_id) });
        let request = UpstreamRequest { site, resume, at_most_once: true, ..*self.request };
        let context = RequestContext::for_peer(Rc::clone(&self.context.peer));
        let client = &mut Downstream::new(self.timeouts, Transport::Mirrored(Box::new(body)), context);
        let upload = &mut RequestUpload::new(request.request, &client.stream, u64::MAX);
        let mut response = ResponseHead::default();
        let mut forwarder = Forwarder::new(self.upstream, client, upload, &request, &mut response);
        forwarder.is_client_http2 = self.is_client_http2;
        let exchange = forwarder.run().await.ok()?;
        // The first backend may still succeed, and an error is often quicker than that.
        if exchange.outcome() != Some(AttemptOutcome::Success) || !upload.is_complete() {
            if exchange.outcome() == Some(AttemptOutcome::Throttled) {
                policy.record_throttling(Instant::now());
            }
            exchange.report_completion();
            return None;
        }
        class.record_win();
        Some(HedgeAnswer { exchange, response, winner: client.context.backend.take()?, loser })
    }
}
