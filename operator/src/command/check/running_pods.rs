//! Checks the pods in a cluster for ineffective opt-ins and for listeners without a healthy backend.

use std::collections::BTreeMap;

use kube::{Client, api::ListParams};

use crate::command::{
    cluster::{
        health,
        injected_pods::{InjectedPod, visit_unfinished_pods},
    },
    finding::{Finding, Severity},
    manifests::opt_in,
};

#[derive(Default)]
struct PodSurvey {
    injected: Vec<InjectedPod>,
    /// The names of the affected pods, by namespace and message.
    ineffective_keys: BTreeMap<(String, String), Vec<String>>,
}

/// Checks `only_namespace`, or all namespaces if it is `None`. If the user cannot list pods cluster-wide,
/// checks only `fallback_namespace`. `context_flags` is appended to suggested commands.
pub(crate) async fn check_pods(
    client: &Client,
    only_namespace: Option<&str>,
    fallback_namespace: &str,
    context_flags: &str,
) -> Vec<Finding> {
    let survey = match survey_pods(client, only_namespace).await {
        Err(kube::Error::Api(status)) if status.is_forbidden() && only_namespace.is_none() => {
            survey_pods(client, Some(fallback_namespace)).await
        }
        survey => survey,
    };
    let survey = match survey {
        Ok(survey) => survey,
        Err(error) => return vec![Finding::unknown("pods and their backends", &error)],
    };
    let mut findings = Vec::new();
    for ((namespace, message), pods) in survey.ineffective_keys {
        let Some((first, others)) = pods.split_first() else { continue };
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        findings.push(Finding::new(Severity::Error, format!("pod {namespace}/{first}{more}: {message}")));
    }
    findings.extend(health::check_backends(client, &survey.injected, context_flags).await);
    findings
}

async fn survey_pods(client: &Client, namespace: Option<&str>) -> Result<PodSurvey, kube::Error> {
    let mut survey = PodSurvey::default();
    visit_unfinished_pods(client, namespace, ListParams::default(), |pod| {
        if pod.deletion_timestamp.is_some() {
            return;
        }
        survey.injected.extend(InjectedPod::from_metadata(&pod));
        for message in opt_in::ineffective_keys(&pod) {
            let key = (pod.namespace.clone().unwrap_or_default(), message);
            survey.ineffective_keys.entry(key).or_default().extend(pod.name.clone());
        }
    })
    .await?;
    Ok(survey)
}
