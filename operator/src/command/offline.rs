//! `operator inject`, `uninject` and `explain`: manifests and policies in, through the webhook's own function, text out.
//!
//! What a former injection put in is taken out first, so that the result is that of a manifest that never had a sidecar. Nothing
//! is printed before every document is decided: half a stream would be half an application for `kubectl apply`.

use std::{
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

use clap::CommandFactory;
use clap_complete::Shell;
use crds::policy::SidecarPolicy;
use json_patch::{AddOperation, Patch, PatchOperation, RemoveOperation, jsonptr::PointerBuf};
use kube::ResourceExt;
use serde_json::Value;

use super::{
    AutoMode, Cli, ManifestArgs, OfflineArgs,
    documents::{self, Document, DocumentError, objects},
    edit::edited,
    labels, limits, names as captured_names,
    policies::{self, PolicyError, Read},
    services::ServiceLookup,
    templates::{self, Remark},
};
use crate::inject::{self, Decision, InjectError, Platform, Request, Settings, cluster::Cluster, select};

const GIVE_SERVICES: &str =
    "write `kubectl get services -o yaml` to a file, and name it with --policy in addition to the policies";

/// Why manifests cannot be injected. Their author can fix it.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// One line for each pod that is refused.
    #[error("{}", .0.join("\n"))]
    Denied(Vec<String>),
    #[error("{title} cannot be changed: {why}")]
    Patch { title: String, why: String },
    #[error("the result cannot be written")]
    Output(#[from] io::Error),
}

/// Prints the manifests with the sidecar in every opted-in pod; `notes` takes what the user should know.
pub fn inject(args: &OfflineArgs, out: impl Write, mut notes: impl Write) -> Result<(), OfflineError> {
    let mut offline = Offline::new(args)?;
    let mut documents = manifests(&args.manifests.files)?;
    offline.add(&documents);
    let mut denied = Vec::new();
    let mut is_asked = false;
    for document in &mut documents {
        let mut edits = Vec::new();
        for pod in offline.pods(&document.value) {
            is_asked |= !matches!(pod.decision, Decision::Skip { .. });
            // With the sidecar it would say that it asks itself, for good.
            if pod.by_namespace {
                writeln!(
                    notes,
                    "{}: left to the webhook, since its namespace asks for the sidecar",
                    pod.title
                )?;
                continue;
            }
            match pod.decision {
                Decision::Deny { error } => {
                    denied.push(format!("{}: {}", pod.title, offline.explain(&error)))
                }
                Decision::Skip { reason, .. } => {
                    writeln!(notes, "{}: left without a sidecar: {reason}", pod.title)?
                }
                // No later admission could capture a name that is left out here.
                Decision::Inject { .. } if !pod.unknown.is_empty() => denied.extend(
                    pod.unknown.iter().map(|unknown| format!("{}: {unknown}; {GIVE_SERVICES}", pod.title)),
                ),
                Decision::Inject { warnings, .. } => {
                    warnings
                        .iter()
                        .try_for_each(|warning| writeln!(notes, "{}: warning: {warning}", pod.title))?;
                }
            }
            edits.extend(pod.edits);
        }
        remarks(&document.value).iter().try_for_each(|remark| writeln!(notes, "{}", remark.text))?;
        change(document, edits)?;
    }
    if !denied.is_empty() {
        return Err(OfflineError::Denied(denied));
    }
    if !is_asked {
        let annotation = crds::names::annotations::INJECT;
        writeln!(notes, "no pod here asks for a sidecar: annotate its pod template {annotation}: \"true\"")?;
    }
    print(&documents, out)
}

/// Prints the manifests without what [`inject`] put in.
pub fn uninject(args: &ManifestArgs, out: impl Write) -> Result<(), OfflineError> {
    let mut documents = manifests(&args.files)?;
    for document in &mut documents {
        let mut edits = Vec::new();
        for object in objects(&document.value) {
            let value = document.value.pointer(&object).unwrap_or(&Value::Null);
            for path in templates::pods(value) {
                let pod = value.pointer(&path).unwrap_or(&Value::Null);
                edits.extend(removals(&format!("{object}{path}"), &inject::undo::additions(pod)));
            }
        }
        change(document, edits)?;
    }
    print(&documents, out)
}

/// Prints one line for each pod and pod template.
pub fn explain(args: &OfflineArgs, mut out: impl Write) -> Result<(), OfflineError> {
    let mut offline = Offline::new(args)?;
    let documents = manifests(&args.manifests.files)?;
    offline.add(&documents);
    for document in documents {
        for Pod { title, decision, .. } in offline.pods(&document.value) {
            let (words, warnings) = match decision {
                Decision::Inject { policy, generation, warnings, .. } => {
                    (inject::in_words(&policy, generation), warnings)
                }
                Decision::Skip { reason, warnings, .. } => (format!("skipped: {reason}"), warnings),
                Decision::Deny { error } => (format!("denied: {}", offline.explain(&error)), Vec::new()),
            };
            writeln!(out, "{title}: {words}")?;
            for warning in warnings {
                writeln!(out, "{title}: warning: {warning}")?;
            }
        }
        remarks(&document.value).iter().try_for_each(|remark| writeln!(out, "{}", remark.text))?;
    }
    Ok(())
}

/// Prints completions for a shell.
pub fn completions(shell: Shell, mut out: impl Write) -> Result<(), OfflineError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "operator", &mut script);
    Ok(out.write_all(&script)?)
}

/// What every document is injected with.
pub(super) struct Offline {
    namespace: String,
    /// Those that name no namespace take that of each document in turn.
    policies: Vec<SidecarPolicy>,
    native_sidecars: bool,
    settings: Settings,
    services: ServiceLookup,
    /// Quotas and LimitRanges.
    cluster: Cluster,
    /// Namespaces that ask for a sidecar in pods that say nothing themselves.
    asking: Vec<String>,
}

/// A pod or pod template of a document.
struct Pod {
    title: String,
    decision: Decision,
    /// What makes of the document's pod what the decision is for.
    edits: Vec<PatchOperation>,
    /// Its namespace asks for the sidecar, and it says nothing itself.
    by_namespace: bool,
    /// Names of which it is not known whether they lead to the sidecar.
    unknown: Vec<String>,
}

impl Offline {
    fn new(args: &OfflineArgs) -> Result<Self, OfflineError> {
        let Read { documents, policies, .. } = policies::read(&args.policies, &args.manifests.files)?;
        let mut offline = Self {
            namespace: args.namespace.clone(),
            policies,
            native_sidecars: args.mode == AutoMode::Native,
            settings: Settings::new(&*args.sidecar_image, ""),
            services: ServiceLookup::default(),
            cluster: Cluster::default(),
            asking: Vec::new(),
        };
        offline.add(&documents);
        Ok(offline)
    }

    /// Adds what else than policies and pods has a say.
    fn add(&mut self, documents: &[Document]) {
        self.services.add(documents, &self.namespace);
        limits::add(&mut self.cluster, documents, &self.namespace);
        labels::add_asking(&mut self.asking, documents);
    }

    /// With the policies of a cluster whose nodes run native sidecars.
    pub(super) fn with(
        namespace: &str,
        policies: Vec<SidecarPolicy>,
        (services, cluster): (ServiceLookup, Cluster),
        asking: Vec<String>,
    ) -> Self {
        let settings = Settings::new(concat!("sidecar:", env!("CARGO_PKG_VERSION")), "");
        Self {
            namespace: namespace.to_owned(),
            policies,
            native_sidecars: true,
            settings,
            services,
            cluster,
            asking,
        }
    }

    /// What the webhook would do with each pod and pod template that asks for a sidecar, itself or by its namespace.
    pub(super) fn decisions(&self, document: &Value) -> Vec<(String, Decision)> {
        let says_nothing = |decision: &Decision| matches!(decision, Decision::Skip { reason, .. } if reason.starts_with("not annotated"));
        let pods = self.pods(document).into_iter().map(|pod| (pod.title, pod.decision));
        pods.filter(|(_, decision)| !says_nothing(decision)).collect()
    }

    fn pods(&self, document: &Value) -> Vec<Pod> {
        let mut pods = Vec::new();
        for object_path in objects(document) {
            let object = document.pointer(&object_path).unwrap_or(&Value::Null);
            let paths = templates::pods(object);
            for path in &paths {
                let title = match paths.len() {
                    1 => documents::title(object),
                    _ => format!("{}, {}", documents::title(object), templates::readable(path)),
                };
                pods.push(self.pod(title, object, path, &format!("{object_path}{path}")));
            }
        }
        pods
    }

    fn pod(&self, title: String, object: &Value, path: &str, place: &str) -> Pod {
        let pod = object.pointer(path).unwrap_or(&Value::Null);
        let namespace =
            object.pointer("/metadata/namespace").and_then(Value::as_str).unwrap_or(&self.namespace);
        let former = inject::undo::additions(pod);
        let mut bare = inject::undo::without_sidecar(pod);

        let claims = templates::claims(object);
        let is_silent = bare.pointer("/metadata/annotations/sidecar.io~1inject").is_none();
        let by_namespace = is_silent && self.asking.iter().any(|asking| asking == namespace);
        let request = Request {
            pod: &bare,
            namespace,
            claims: &claims,
            by_namespace,
            uid: "",
            services: &self.services,
        };
        let platform = Platform { native_sidecars: self.native_sidecars, ..self.cluster.platform(&request) };
        let mut decision = inject::inject(&request, &self.policies_of(namespace), platform, &self.settings);
        if by_namespace {
            decision = decision.for_namespace(&bare);
        }
        let mut edits = removals(place, &former);
        let mut unknown = Vec::new();
        if let Decision::Inject { patch, .. } = &decision {
            edits.extend(additions(place, patch));
            if json_patch::patch(&mut bare, &additions("", patch)).is_ok() && bare == *pod {
                edits.clear();
            }
            unknown = captured_names::unknown(&bare);
        }
        Pod { title, decision, edits, by_namespace, unknown }
    }

    fn policies_of(&self, namespace: &str) -> Vec<Arc<SidecarPolicy>> {
        let mut policies = self.policies.clone();
        // Without a cluster, one of the cluster is for every namespace.
        for policy in policies.iter_mut().filter(|policy| !select::is_of_cluster(policy)) {
            policy.metadata.namespace.get_or_insert_with(|| namespace.to_owned());
        }
        policies.into_iter().map(Arc::new).collect()
    }

    /// The denial, with a remedy that fits files: the webhook's would send to a cluster for a policy that is given here.
    fn explain(&self, error: &InjectError) -> String {
        let Some(namespace) = error.without_policies() else { return error.to_string() };
        let given = self.policies.iter().map(|policy| {
            format!("{} is of namespace {}", policy.name_any(), policy.namespace().unwrap_or_default())
        });
        let given = given.collect::<Vec<String>>().join(", ");
        format!(
            "the pod is of namespace {namespace} and no policy given here is: {given}; write metadata.namespace in the manifest, or \
             add --namespace"
        )
    }
}

/// What may not work as its author meant, without being a pod.
pub(super) fn remarks(document: &Value) -> Vec<Remark> {
    let mut remarks = Vec::new();
    for path in objects(document) {
        let object = document.pointer(&path).unwrap_or(&Value::Null);
        let elsewhere = templates::elsewhere(object, &templates::pods(object));
        let titled = |remark: Remark| Remark {
            text: format!("{}: {}", documents::title(object), remark.text),
            ..remark
        };
        remarks.extend(elsewhere.into_iter().map(titled));
    }
    remarks
}

fn manifests(files: &[PathBuf]) -> Result<Vec<Document>, DocumentError> {
    let mut all = Vec::new();
    for path in documents::files(files)? {
        all.extend(documents::read(&path)?);
    }
    Ok(all)
}

fn change(document: &mut Document, edits: Vec<PatchOperation>) -> Result<(), OfflineError> {
    if edits.is_empty() {
        return Ok(());
    }
    let edits = Patch(edits);
    json_patch::patch(&mut document.value, &edits).map_err(|error| OfflineError::Patch {
        title: documents::title(&document.value),
        why: error.to_string(),
    })?;
    document.text = edited(&document.text, document.is_json, &edits, &document.value);
    Ok(())
}

fn print(documents: &[Document], mut out: impl Write) -> Result<(), OfflineError> {
    let is_yaml = documents.iter().any(|document| !document.is_json && !document.value.is_null());
    let mut text = String::new();
    for document in documents {
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        if is_yaml && !text.is_empty() && document.marker.is_empty() {
            text.push_str("---\n");
        }
        text.push_str(&document.marker);
        text.push_str(&document.text);
    }
    Ok(out.write_all(text.as_bytes())?)
}

/// The same for a pod that is at `place` in its document.
fn additions(place: &str, patch: &[inject::PatchOperation]) -> Vec<PatchOperation> {
    let add = |added: &inject::PatchOperation| {
        PatchOperation::Add(AddOperation { path: pointer(place, &added.path), value: added.value.clone() })
    };
    patch.iter().map(add).collect()
}

fn removals(place: &str, paths: &[String]) -> Vec<PatchOperation> {
    let remove = |path: &String| PatchOperation::Remove(RemoveOperation { path: pointer(place, path) });
    paths.iter().map(remove).collect()
}

/// The pointers here are made of keys that are escaped.
fn pointer(place: &str, path: &str) -> PointerBuf {
    PointerBuf::parse(format!("{place}{path}")).unwrap_or_default()
}
