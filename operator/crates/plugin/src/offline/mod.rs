//! `operator inject`, `uninject` and `explain`: runs the webhook's injection logic on manifest and policy
//! files.
//!
//! Any earlier injection is removed first, so the result is the same as for a manifest that never had a
//! sidecar. Nothing is printed until all documents are processed, because `kubectl apply` would deploy
//! partial output.

mod edit;

use std::{
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

use crds::{mesh::MeshCapture, policy::SidecarPolicy};
use json_patch::{AddOperation, Patch, PatchOperation, RemoveOperation, jsonptr::PointerBuf};
use kube::ResourceExt;
use operator_injection::{
    inject::{
        self, InjectDecision, InjectError, InjectRequest, InjectSettings, PlatformInfo, cluster::ClusterInfo,
        mesh::PodMesh, select,
    },
    prediction::{Outcome, Prediction, names as captured_names},
};
use serde::Serialize;
use serde_json::Value;

use self::edit::apply_edits;
use super::{
    AutoMode, ManifestArgs, OfflineArgs,
    finding::Finding,
    manifests::{
        documents::{self, Document, DocumentError, object_pointers},
        labels,
        policies::{self, LoadedPolicyFiles, PolicyError},
        templates,
    },
    output::{OutputArgs, Printable},
    prediction::{limits, services::ServiceLookup},
};

const MISSING_SERVICES_HINT: &str =
    "save `kubectl get services -o yaml` to a file and pass it with --policy, in addition to the policies";

/// An error from `inject`, `uninject` or `explain`.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// One message per denied pod.
    #[error("{}", .0.join("\n"))]
    Denied(Vec<String>),
    #[error("failed to patch {title}: {why}")]
    Patch { title: String, why: String },
    #[error("failed to write output")]
    Output(#[from] io::Error),
}

/// Prints the manifests with the sidecar injected into every opted-in pod. Warnings and notes go to `notes`.
pub fn inject(args: &OfflineArgs, out: impl Write, mut notes: impl Write) -> Result<(), OfflineError> {
    let mut injector = OfflineInjector::new(args)?;
    let mut documents = read_manifests(&args.manifests.files)?;
    injector.load_cluster_objects(&documents);
    let mut denied = Vec::new();
    let mut any_opted_in = false;
    for document in &mut documents {
        let mut edits = Vec::new();
        for pod in injector.evaluate_pods(&document.value) {
            any_opted_in |= !matches!(pod.decision, InjectDecision::Skip { .. });
            // Leave a pod to the webhook if it is opted in only by its namespace. Injecting it here would add
            // the inject annotation, which would opt it in permanently.
            if pod.namespace_opt_in {
                writeln!(
                    notes,
                    "{}: left to the webhook, because it is opted in by its namespace",
                    pod.display_name
                )?;
                continue;
            }
            match pod.decision {
                InjectDecision::Deny { error } => {
                    denied.push(format!("{}: {}", pod.display_name, injector.describe_denial(&error)))
                }
                InjectDecision::Skip { reason, .. } => {
                    writeln!(notes, "{}: not injected: {reason}", pod.display_name)?
                }
                // Fail if a Service could not be looked up, since it is then unknown whether to redirect its
                // hostname to the sidecar. The webhook cannot add the hostname later, because the pod is
                // already injected.
                InjectDecision::Inject { .. } if !pod.hostnames_with_unknown_service.is_empty() => denied
                    .extend(
                        pod.hostnames_with_unknown_service.iter().map(|unknown| {
                            format!("{}: {unknown}; {MISSING_SERVICES_HINT}", pod.display_name)
                        }),
                    ),
                InjectDecision::Inject { warnings, .. } => {
                    warnings.iter().try_for_each(|warning| {
                        writeln!(notes, "{}: warning: {warning}", pod.display_name)
                    })?;
                }
            }
            edits.extend(pod.edits);
        }
        for remark in misplaced_inject_findings(&document.value) {
            writeln!(notes, "{}", remark.text)?;
        }
        patch_document(document, edits)?;
    }
    if !denied.is_empty() {
        return Err(OfflineError::Denied(denied));
    }
    if !any_opted_in {
        let annotation = crds::names::annotations::INJECT;
        writeln!(
            notes,
            "no pod opts in to injection: annotate its pod template with {annotation}: \"true\""
        )?;
    }
    print_documents(&documents, out)
}

/// Prints the manifests with everything that [`inject`] added removed.
pub fn uninject(args: &ManifestArgs, out: impl Write) -> Result<(), OfflineError> {
    let mut documents = read_manifests(&args.files)?;
    for document in &mut documents {
        let mut edits = Vec::new();
        for object in object_pointers(&document.value) {
            let value = document.value.pointer(&object).unwrap_or(&Value::Null);
            for path in templates::find_pods(value) {
                let pod = value.pointer(&path).unwrap_or(&Value::Null);
                edits.extend(build_uninject_operations(&format!("{object}{path}"), pod));
            }
        }
        patch_document(document, edits)?;
    }
    print_documents(&documents, out)
}

/// The result of `operator explain`.
#[derive(Default, Serialize)]
struct ManifestExplanation {
    items: Vec<PodPrediction>,
    notes: Vec<String>,
}

#[derive(Serialize)]
struct PodPrediction {
    object: String,
    #[serde(flatten)]
    prediction: Prediction,
}

impl Printable for ManifestExplanation {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        for PodPrediction { object, prediction } in &self.items {
            let prefix = match prediction.outcome {
                Outcome::Skipped => "skipped: ",
                outcome => outcome.prefix(),
            };
            writeln!(out, "{object}: {prefix}{}", prediction.reason)?;
            prediction
                .warnings
                .iter()
                .try_for_each(|warning| writeln!(out, "{object}: warning: {warning}"))?;
        }
        self.notes.iter().try_for_each(|note| writeln!(out, "{note}"))
    }
}

/// Prints the injection decision for each pod and pod template.
pub fn explain(args: &OfflineArgs, output: OutputArgs, out: impl Write) -> Result<(), OfflineError> {
    let mut injector = OfflineInjector::new(args)?;
    let documents = read_manifests(&args.manifests.files)?;
    injector.load_cluster_objects(&documents);
    let mut explanation = ManifestExplanation::default();
    for document in documents {
        for pod in injector.evaluate_pods(&document.value) {
            let prediction = match pod.decision {
                InjectDecision::Deny { error } => Prediction::denied(injector.describe_denial(&error)),
                decision => Prediction::from_decision(decision),
            };
            explanation.items.push(PodPrediction { object: pod.display_name, prediction });
        }
        explanation
            .notes
            .extend(misplaced_inject_findings(&document.value).into_iter().map(|note| note.text));
    }
    Ok(output.print(&explanation, out)?)
}

/// Injects manifests using policies and cluster state that were loaded up front.
struct OfflineInjector {
    namespace: String,
    /// The available policies. A policy that sets no namespace applies in every document's namespace.
    policies: Vec<SidecarPolicy>,
    native_sidecars: bool,
    settings: InjectSettings,
    services: ServiceLookup,
    /// The ResourceQuotas and LimitRanges that constrain the sidecar's resources.
    cluster: ClusterInfo,
    /// Namespaces in which pods without an inject annotation get a sidecar.
    opted_in_namespaces: Vec<String>,
}

/// The injection result for one pod or pod template in a document.
struct PodInjectionResult {
    display_name: String,
    decision: InjectDecision,
    /// The patch that applies the decision to the document.
    edits: Vec<PatchOperation>,
    /// Whether the pod has no inject annotation and is opted in by its namespace.
    namespace_opt_in: bool,
    /// Hostnames that may or may not be redirected to the sidecar, because their Services are unknown.
    hostnames_with_unknown_service: Vec<String>,
}

impl OfflineInjector {
    fn new(args: &OfflineArgs) -> Result<Self, OfflineError> {
        let LoadedPolicyFiles { documents, policies, .. } =
            policies::load_policies(&args.policies, &args.manifests.files)?;
        let mut injector = Self {
            namespace: args.namespace.clone(),
            policies,
            native_sidecars: args.mode == AutoMode::Native,
            settings: InjectSettings {
                node_agent: args.node_agent,
                ..InjectSettings::new(&*args.sidecar_image, "")
            },
            services: ServiceLookup::offline(args.node_agent),
            cluster: ClusterInfo::default(),
            opted_in_namespaces: Vec::new(),
        };
        injector.load_cluster_objects(&documents);
        Ok(injector)
    }

    /// Loads the Services, ResourceQuotas, LimitRanges and Namespaces in `documents`.
    fn load_cluster_objects(&mut self, documents: &[Document]) {
        self.services.add_from_manifests(documents, &self.namespace);
        limits::load_limits_from_manifests(&mut self.cluster, documents, &self.namespace);
        labels::update_opted_in_namespaces(&mut self.opted_in_namespaces, documents);
    }

    fn evaluate_pods(&self, document: &Value) -> Vec<PodInjectionResult> {
        let mut pods = Vec::new();
        for object_path in object_pointers(document) {
            let object = document.pointer(&object_path).unwrap_or(&Value::Null);
            let paths = templates::find_pods(object);
            for path in &paths {
                let title = match paths.len() {
                    1 => documents::display_name(object),
                    _ => format!("{}, {}", documents::display_name(object), templates::to_field_path(path)),
                };
                pods.push(self.evaluate_pod(title, object, path, &format!("{object_path}{path}")));
            }
        }
        pods
    }

    fn evaluate_pod(
        &self,
        title: String,
        object: &Value,
        path: &str,
        document_path: &str,
    ) -> PodInjectionResult {
        let pod = object.pointer(path).unwrap_or(&Value::Null);
        let namespace =
            object.pointer("/metadata/namespace").and_then(Value::as_str).unwrap_or(&self.namespace);
        let mut uninjected = inject::uninject::without_sidecar(pod);

        let claims = templates::volume_claim_names(object);
        let is_unannotated = uninjected.pointer("/metadata/annotations/sidecar.io~1inject").is_none();
        let namespace_opt_in =
            is_unannotated && self.opted_in_namespaces.iter().any(|opted_in| opted_in == namespace);
        let request = InjectRequest {
            pod: &uninjected,
            namespace,
            claim_templates: &claims,
            namespace_opted_in: namespace_opt_in,
            uid: "",
            services: &self.services,
        };
        let platform = PlatformInfo {
            supports_native_sidecars: self.native_sidecars,
            ..self.cluster.platform_for_pod(&request)
        };
        let mut decision =
            inject::inject(&request, &self.policies_for_namespace(namespace), platform, &self.settings);
        if namespace_opt_in {
            decision = decision.skip_instead_of_deny_for_namespace_opt_in(&uninjected);
        }
        let mut edits = build_uninject_operations(document_path, pod);
        let mut undetermined_names = Vec::new();
        if let InjectDecision::Inject { patch, .. } = &decision {
            edits.extend(build_add_operations(document_path, patch));
            if json_patch::patch(&mut uninjected, &build_add_operations("", patch)).is_ok()
                && uninjected == *pod
            {
                edits.clear();
            }
            undetermined_names = captured_names::undetermined_hostnames(&uninjected);
        }
        if let InjectDecision::Inject { warnings, .. } = &mut decision
            && has_hosts_file_mesh(&uninjected)
        {
            warnings
                .push(format!("the mesh captures only the Services in these files; {MISSING_SERVICES_HINT}"));
        }
        PodInjectionResult {
            display_name: title,
            decision,
            edits,
            namespace_opt_in,
            hostnames_with_unknown_service: undetermined_names,
        }
    }

    fn policies_for_namespace(&self, namespace: &str) -> Vec<Arc<SidecarPolicy>> {
        let mut policies = self.policies.clone();
        // Offline, a ClusterSidecarPolicy applies to every namespace.
        for policy in policies.iter_mut().filter(|policy| !select::is_cluster_scoped(policy)) {
            policy.metadata.namespace.get_or_insert_with(|| namespace.to_owned());
        }
        policies.into_iter().map(Arc::new).collect()
    }

    /// Formats the reason for denying a pod. If the pod's namespace has no policy, the suggested fix refers
    /// to the input files instead of the cluster.
    fn describe_denial(&self, error: &InjectError) -> String {
        let Some(namespace) = error.namespace_without_policies() else { return error.to_string() };
        let provided = self.policies.iter().map(|policy| {
            format!("{} is in namespace {}", policy.name_any(), policy.namespace().unwrap_or_default())
        });
        let provided = provided.collect::<Vec<String>>().join(", ");
        format!(
            "the pod is in namespace {namespace}, but none of the provided policies is: {provided}; set \
             metadata.namespace in the manifest, or pass --namespace"
        )
    }
}

fn has_hosts_file_mesh(pod: &Value) -> bool {
    let annotations = serde_json::from_value(pod["metadata"]["annotations"].clone()).unwrap_or_default();
    PodMesh::from_annotations(&annotations).capture == Some(MeshCapture::HostsFile)
}

/// Returns a note for each inject annotation or label that is set somewhere other than a pod's annotations.
pub(super) fn misplaced_inject_findings(document: &Value) -> Vec<Finding> {
    let mut notes = Vec::new();
    for path in object_pointers(document) {
        let object = document.pointer(&path).unwrap_or(&Value::Null);
        let object_notes = templates::find_misplaced_inject_keys(object, &templates::find_pods(object));
        let prefix = format!("{}: ", documents::display_name(object));
        notes.extend(object_notes.iter().map(|note| note.prefixed(&prefix)));
    }
    notes
}

fn read_manifests(files: &[PathBuf]) -> Result<Vec<Document>, DocumentError> {
    let mut all = Vec::new();
    for path in documents::expand_paths(files)? {
        all.extend(documents::read_documents(&path)?);
    }
    Ok(all)
}

fn patch_document(document: &mut Document, edits: Vec<PatchOperation>) -> Result<(), OfflineError> {
    if edits.is_empty() {
        return Ok(());
    }
    let edits = Patch(edits);
    json_patch::patch(&mut document.value, &edits).map_err(|error| OfflineError::Patch {
        title: documents::display_name(&document.value),
        why: error.to_string(),
    })?;
    document.text = apply_edits(&document.text, document.is_json, &edits, &document.value);
    Ok(())
}

fn print_documents(documents: &[Document], mut out: impl Write) -> Result<(), OfflineError> {
    let is_yaml = documents.iter().any(|document| !document.is_json && !document.value.is_null());
    let mut text = String::new();
    for document in documents {
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        if is_yaml && !text.is_empty() && document.start_marker.is_empty() {
            text.push_str("---\n");
        }
        text.push_str(&document.start_marker);
        text.push_str(&document.text);
    }
    Ok(out.write_all(text.as_bytes())?)
}

/// Converts an injection patch to operations on a document in which the pod is at `prefix`.
fn build_add_operations(prefix: &str, patch: &[inject::PatchOperation]) -> Vec<PatchOperation> {
    let add = |added: &inject::PatchOperation| {
        PatchOperation::Add(AddOperation {
            path: join_pointers(prefix, &added.path),
            value: added.value.clone(),
        })
    };
    patch.iter().map(add).collect()
}

/// Returns the operations that undo the injection of the pod at `prefix`.
fn build_uninject_operations(prefix: &str, pod: &Value) -> Vec<PatchOperation> {
    let remove =
        |path: &String| PatchOperation::Remove(RemoveOperation { path: join_pointers(prefix, path) });
    let mut operations = build_add_operations(prefix, &inject::uninject::restoring_patch(pod));
    operations.extend(inject::uninject::injected_paths(pod).iter().map(remove));
    operations
}

/// Joins two JSON pointers. Their keys are already escaped, so parsing cannot fail.
fn join_pointers(prefix: &str, path: &str) -> PointerBuf {
    PointerBuf::parse(format!("{prefix}{path}")).unwrap_or_default()
}
