//! The subset of the `admission.k8s.io/v1` AdmissionReview that the webhook uses. The pod is kept as raw
//! JSON.

use base64::{Engine, engine::general_purpose::STANDARD};
use crds::{names::annotations::INJECT, truncate};
use kube::core::Status;
use operator_injection::inject::{self, InjectDecision, InjectError, PatchOperation};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const API_VERSION: &str = "admission.k8s.io/v1";
const KIND: &str = "AdmissionReview";
/// The API server truncates warnings longer than 256 bytes, and recommends at most 120 characters.
const MAX_WARNING_LEN: usize = 120;
/// Maximum number of warnings that one message is split into.
const MAX_WARNING_LINES: usize = 6;

/// An error parsing a request body as an AdmissionReview.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReviewError {
    #[error("the body is not an AdmissionReview: {0}")]
    Json(#[from] serde_json::Error),
    #[error(
        "the body is {kind:?} of {api_version:?}; this webhook accepts AdmissionReview of admission.k8s.io/v1"
    )]
    UnsupportedKind { api_version: String, kind: String },
    #[error("the AdmissionReview has no request")]
    NoRequest,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ReviewEnvelope {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    request: Option<AdmissionRequest>,
}

/// The `request` field of an AdmissionReview.
#[serde_with::apply(_ => #[serde(default)])]
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AdmissionRequest {
    #[serde_with(skip_apply)]
    pub(crate) uid: String,
    #[serde_with(skip_apply)]
    kind: GroupKind,
    sub_resource: String,
    operation: String,
    name: String,
    pub(super) namespace: String,
    pub(super) dry_run: bool,
    pub(crate) object: Value,
    pub(super) old_object: Value,
}

#[derive(Debug, Deserialize)]
struct GroupKind {
    #[serde(default)]
    group: String,
    kind: String,
}

impl AdmissionRequest {
    pub(crate) fn parse(body: &[u8]) -> Result<Self, ReviewError> {
        let review: ReviewEnvelope = serde_json::from_slice(body)?;
        if review.api_version != API_VERSION || review.kind != KIND {
            return Err(ReviewError::UnsupportedKind {
                api_version: truncate_name(&review.api_version),
                kind: truncate_name(&review.kind),
            });
        }
        review.request.ok_or(ReviewError::NoRequest)
    }

    /// Returns whether this request creates a pod. Updates and deletions must never depend on this webhook.
    pub(super) fn is_pod_creation(&self) -> bool {
        self.operation == "CREATE"
            && self.kind.kind == "Pod"
            && self.kind.group.is_empty()
            && self.sub_resource.is_empty()
    }

    /// Returns whether the pod has no inject annotation, so that it opts neither in nor out.
    pub(super) fn lacks_inject_annotation(&self) -> bool {
        let annotations = self.object.get("metadata").and_then(|metadata| metadata.get("annotations"));
        annotations.is_none_or(|annotations| annotations.get(INJECT).is_none())
    }

    /// Describes the pod for messages. A pod created by a controller has only a `generateName` prefix at this
    /// point.
    pub(crate) fn describe_pod(&self) -> String {
        let metadata =
            |key: &str| self.object.get("metadata")?.get(key)?.as_str().filter(|text| !text.is_empty());
        let name = match (self.name.as_str(), metadata("name"), metadata("generateName")) {
            ("", None, None) => "pod".to_owned(),
            ("", None, Some(prefix)) => format!("pod {}*", truncate_name(prefix)),
            ("", Some(name), _) | (name, _, _) => format!("pod {}", truncate_name(name)),
        };
        format!("{name} in namespace {}", truncate_name(&self.namespace))
    }
}

/// The AdmissionReview that the webhook returns.
///
/// `kube::core::admission` is not used because it serializes the patch as a JSON array of numbers. The API
/// specifies base64, which is less than half the size.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReviewResponse {
    api_version: &'static str,
    kind: &'static str,
    response: AdmissionResponse,
}

#[serde_with::skip_serializing_none]
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct AdmissionResponse {
    uid: String,
    allowed: bool,
    patch_type: Option<&'static str>,
    patch: Option<String>,
    audit_annotations: Option<AuditAnnotations>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    status: Option<Status>,
}

/// Annotations for the audit log. The API server prefixes each key with the webhook's name.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize)]
struct AuditAnnotations {
    decision: String,
    policy: Option<String>,
    generation: Option<String>,
}

impl ReviewResponse {
    /// Admits the object unchanged and without warnings.
    pub(super) fn allow_unchanged(uid: String) -> Self {
        Self::new(uid, true)
    }

    /// Admits a policy. The warnings stay whole, because each ends with its fix. The API server shortens them
    /// only if they exceed 4 KiB in total.
    pub(super) fn allow_policy(admission: &AdmissionRequest, warnings: Vec<String>) -> Self {
        let mut review = Self::new(admission.uid.clone(), true);
        review.response.warnings = warnings;
        review
    }

    pub(super) fn from_decision(
        admission: &AdmissionRequest,
        decision: InjectDecision,
    ) -> Result<Self, serde_json::Error> {
        let uid = admission.uid.clone();
        Ok(match decision {
            InjectDecision::Inject { policy, generation, patch, warnings } => {
                let audit = AuditAnnotations {
                    decision: inject::describe_injection(&policy, generation),
                    policy: Some(policy),
                    generation: Some(generation.to_string()),
                };
                Self::new(uid, true).with_patch(&patch)?.with_audit_annotations(audit).with_warnings(warnings)
            }
            InjectDecision::Skip { reason, patch, warnings } => {
                let decision = format!("skipped: {reason}");
                let audit = AuditAnnotations { decision, policy: None, generation: None };
                Self::new(uid, true).with_patch(&patch)?.with_audit_annotations(audit).with_warnings(warnings)
            }
            InjectDecision::Deny { error } => Self::deny(uid, &admission.describe_pod(), &error),
        })
    }

    fn deny(uid: String, subject: &str, error: &InjectError) -> Self {
        let audit = AuditAnnotations { decision: format!("denied: {error}"), policy: None, generation: None };
        Self::new(uid, false).with_audit_annotations(audit).with_status(
            403,
            "Forbidden",
            format!("{subject}: {error}"),
        )
    }

    /// Admits the pod without its sidecar, and returns the reason as a warning.
    pub(super) fn allow_with_warning(admission: &AdmissionRequest, reason: &str) -> Self {
        let audit =
            AuditAnnotations { decision: format!("warned: {reason}"), policy: None, generation: None };
        let text = format!("admitted without a sidecar, because this namespace is warn-only: {reason}");
        Self::new(admission.uid.clone(), true)
            .with_audit_annotations(audit)
            .with_warnings(split_warning(&text))
    }

    /// Rejects the pod with 503 because the webhook itself failed. The client may retry.
    pub(super) fn unavailable(admission: &AdmissionRequest, reason: &str) -> Self {
        let message = format!("{}: {reason}; create the pod again", admission.describe_pod());
        Self::new(admission.uid.clone(), false).with_status(503, "ServiceUnavailable", message)
    }

    fn new(uid: String, allowed: bool) -> Self {
        let response = AdmissionResponse { uid, allowed, ..AdmissionResponse::default() };
        Self { api_version: API_VERSION, kind: KIND, response }
    }

    fn with_patch(mut self, patch: &[PatchOperation]) -> Result<Self, serde_json::Error> {
        if !patch.is_empty() {
            self.response.patch_type = Some("JSONPatch");
            self.response.patch = Some(STANDARD.encode(serde_json::to_vec(patch)?));
        }
        Ok(self)
    }

    fn with_audit_annotations(mut self, audit: AuditAnnotations) -> Self {
        self.response.audit_annotations = Some(audit);
        self
    }

    fn with_warnings(mut self, warnings: Vec<String>) -> Self {
        self.response.warnings =
            warnings.into_iter().map(|text| truncate(&text, MAX_WARNING_LEN).to_owned()).collect();
        self
    }

    fn with_status(mut self, code: u16, reason: &str, message: String) -> Self {
        self.response.status = Some(Status { code, reason: reason.to_owned(), message, ..Status::default() });
        self
    }
}

/// Splits a long message into several warnings at word boundaries.
fn split_warning(text: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.is_empty() => line.push_str(word),
            Some(line) if line.len() + 1 + word.len() <= MAX_WARNING_LEN => *line = format!("{line} {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.truncate(MAX_WARNING_LINES);
    lines
}

/// Truncates untrusted text to 253 characters, the maximum length of a Kubernetes name.
fn truncate_name(text: &str) -> String {
    truncate(text, 253).to_owned()
}
