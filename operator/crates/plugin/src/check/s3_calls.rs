//! Finds the policies whose `s3` listener gets no calls, although their pods have its address.

use std::collections::BTreeMap;

use crds::{diagnosis::Code, names::S3_LISTENER};
use futures::{StreamExt, stream};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::Client;
use operator_diagnosis::{
    diagnosis::Problem,
    traffic::{MeshSurvey, SurveyedPod},
};
use top_view::{MetricsSource, for_each_sample};

use crate::cluster::pod_proxy::{MAX_CONCURRENT_QUERIES, PodProxy};

/// A younger pod may not have needed S3 yet.
const MIN_POD_AGE: SignedDuration = SignedDuration::from_mins(10);

/// Reports a policy only if all of its pods are known to be idle, because it may also select some that never use S3.
pub(super) async fn check_idle_listeners(client: &Client, survey: &MeshSurvey) -> Vec<Problem> {
    let mut policies = BTreeMap::<_, Vec<&SurveyedPod>>::new();
    for pod in survey.pods.iter().filter(|pod| pod.has_s3_clients && matches!(pod.status, Some(Ok(_)))) {
        policies.entry((pod.namespace(), &pod.policy_name)).or_default().push(pod);
    }
    let mut problems = Vec::new();
    for pods in policies.into_values() {
        let is_old = |created| Timestamp::now().duration_since(created) >= MIN_POD_AGE;
        let Some(old) = pods.iter().find(|pod| pod.created_at.is_some_and(is_old)) else { continue };
        let queries = stream::iter(&pods).map(async |pod| {
            PodProxy::new(client, pod.namespace(), &pod.name).scrape().await.is_ok_and(|text| is_idle(&text))
        });
        if queries.buffer_unordered(MAX_CONCURRENT_QUERIES).all(async |is_idle| is_idle).await {
            let detail =
                format!("Pod {} has had no call to listener s3, nor has any other with its policy", old.name);
            let fix = "If it uses S3, its client has an endpoint of its own, ignores AWS_ENDPOINT_URL_S3, or finds no \
                       region or keys. See docs/reference/s3-clients.md, and `s3.injectRegionAndKeys`.";
            problems.push(Problem::new(Code::S3CacheUnused, &old.workload, detail, fix));
        }
    }
    problems
}

/// Returns `true` if the listener has a cache, and that has counted no request.
fn is_idle(metrics: &str) -> bool {
    let mut requests = None;
    let parsed = for_each_sample(metrics, |sample| {
        if sample.name == "sidecar_http_cache_requests_total" && sample.label("listener") == Some(S3_LISTENER)
        {
            *requests.get_or_insert(0.0) += sample.value;
        }
    });
    parsed.is_ok() && requests == Some(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_is_idle_only_if_its_counters_are_zero() {
        let line = |listener, count| {
            format!(
                "sidecar_http_cache_requests_total{{listener=\"{listener}\",result=\"Bypass\"}} {count}\n"
            )
        };
        for (metrics, expected) in [
            (line("s3", 0) + &line("web", 1), true),
            (line("s3", 0) + &line("s3", 1), false),
            (line("web", 0), false),
        ] {
            assert_eq!(is_idle(&(metrics.clone() + "# EOF\n")), expected, "{metrics}");
        }
    }
}
