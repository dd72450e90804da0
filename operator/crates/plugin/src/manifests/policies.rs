//! Loads policies from files and validates them as `kubectl apply` would.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use crds::{
    names::{self, API_GROUP},
    policy::{ClusterSidecarPolicy, ClusterSidecarPolicySpec, SidecarPolicy},
};
use kube::ResourceExt;
use operator_injection::resolve::validate::policy_errors;
use serde_json::Value;
use validation::LineIndex;

use super::{
    documents::{self, Document, DocumentError, all_objects, object_pointers},
    schema::{self, FieldError},
    templates::to_field_path,
    typed::find_type_error,
};

/// Maximum number of typos in a kind that is still recognized as a policy's.
const MAX_TYPOS: usize = 2;

/// An error loading policies from files.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error("no SidecarPolicy found in {paths}: pass a file that contains one with --policy")]
    NotFound { paths: String },
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Invalid(Vec<LocatedFieldError>),
}

/// A policy validation error with its file and line.
#[derive(Debug)]
pub struct LocatedFieldError {
    file: PathBuf,
    line: usize,
    object_name: String,
    error: FieldError,
}

impl fmt::Display for LocatedFieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, object_name: title, error } = self;
        let field = to_field_path(&error.path);
        let separator = if field.is_empty() { "" } else { ": " };
        write!(f, "{}:{line}: {title}: {field}{separator}{}", file.display(), error.message)
    }
}

/// Loads `files`, falling back to the policies in `manifests` if they contain none. Fails unless there is at
/// least one policy and all are valid.
pub(crate) fn load_policies(
    files: &[PathBuf],
    manifests: &[PathBuf],
) -> Result<LoadedPolicyFiles, PolicyError> {
    let mut loaded = load_files(files)?;
    if loaded.policies.is_empty() && loaded.errors.is_empty() {
        let LoadedPolicyFiles { policies, errors, .. } = load_files(manifests)?;
        loaded = LoadedPolicyFiles { policies, errors, ..loaded };
    }
    loaded.errors.append(&mut loaded.unreadable);
    if !loaded.errors.is_empty() {
        return Err(PolicyError::Invalid(loaded.errors));
    }
    if loaded.policies.is_empty() {
        let paths = files.iter().chain(manifests).map(|path| path.display().to_string());
        return Err(PolicyError::NotFound { paths: paths.collect::<Vec<String>>().join(" or ") });
    }
    Ok(loaded)
}

/// The contents of a set of files: all documents, the valid policies among them, and the errors of the
/// invalid ones.
#[derive(Debug, Default)]
pub(crate) struct LoadedPolicyFiles {
    pub(crate) documents: Vec<Document>,
    pub(crate) policies: Vec<SidecarPolicy>,
    pub(crate) errors: Vec<LocatedFieldError>,
    /// The errors of objects other than policies.
    pub(crate) unreadable: Vec<LocatedFieldError>,
}

impl LoadedPolicyFiles {
    /// Returns the ClusterSidecarPolicy that one of the `policies` was converted from, if any.
    pub(crate) fn cluster_policy(&self, policy: &SidecarPolicy) -> Option<ClusterSidecarPolicy> {
        let qualified = policy.name_any();
        let name = names::strip_cluster_prefix(&qualified)?;
        let is_source =
            |object: &&Value| object["kind"] == schema::POLICY_KINDS[1] && object["metadata"]["name"] == name;
        let mut fields = all_objects(&self.documents).filter(is_source).last()?["spec"].clone();
        schema::remove_nulls(&mut fields);
        let spec = ClusterSidecarPolicySpec {
            namespace_selector: serde_json::from_value(fields["namespaceSelector"].take())
                .unwrap_or_default(),
            defaults: serde_json::from_value(fields["defaults"].take()).ok(),
            policy: policy.spec.clone(),
        };
        let mut cluster_policy = ClusterSidecarPolicy::new(name, spec);
        cluster_policy.metadata.annotations.clone_from(&policy.metadata.annotations);
        Some(cluster_policy)
    }

    /// Describes the objects that were meant to be policies, but have another kind.
    pub(crate) fn misspelled_kinds(&self) -> Vec<String> {
        let describe = |object: &Value| {
            let kind = object["kind"].as_str().unwrap_or_default();
            let distance = |known: &str| strsim::osa_distance(&known.to_lowercase(), &kind.to_lowercase());
            let nearest = schema::POLICY_KINDS.into_iter().min_by_key(|known| distance(known))?;
            let group = object["apiVersion"].as_str().and_then(|version| version.split('/').next());
            let is_meant = group == Some(API_GROUP) || distance(nearest) <= MAX_TYPOS;
            let name = documents::display_name(object);
            (is_meant && kind != nearest).then(|| format!("{name}: unknown kind: did you mean {nearest}?"))
        };
        all_objects(&self.documents).filter_map(describe).collect()
    }
}

pub(crate) fn load_files(files: &[PathBuf]) -> Result<LoadedPolicyFiles, DocumentError> {
    let mut loaded = LoadedPolicyFiles::default();
    for path in &documents::expand_paths(files)? {
        for document in documents::read_documents(path)? {
            for pointer in object_pointers(&document.value) {
                let Some(object) = document.value.pointer(&pointer) else { continue };
                let kind = object.get("kind").and_then(Value::as_str);
                if !kind.is_some_and(|kind| schema::POLICY_KINDS.contains(&kind)) {
                    let error = find_type_error(object);
                    loaded
                        .unreadable
                        .extend(error.map(|error| locate_error(path, &document, &pointer, object, error)));
                    continue;
                }
                match schema::parse_policy(object).and_then(validate) {
                    Ok(policy) => loaded.policies.push(policy),
                    Err(errors) => loaded.errors.extend(
                        errors
                            .into_iter()
                            .map(|error| locate_error(path, &document, &pointer, object, error)),
                    ),
                }
            }
            loaded.documents.push(document);
        }
    }
    Ok(loaded)
}

/// Runs the operator's own validation, which rejects some policies that pass the API server's schema checks.
fn validate(policy: SidecarPolicy) -> Result<SidecarPolicy, Vec<FieldError>> {
    let error = |problem| FieldError { path: "/spec".to_owned(), message: problem };
    let errors: Vec<FieldError> = policy_errors(&policy).into_iter().map(error).collect();
    if errors.is_empty() { Ok(policy) } else { Err(errors) }
}

fn locate_error(
    path: &Path,
    document: &Document,
    pointer: &str,
    object: &Value,
    error: FieldError,
) -> LocatedFieldError {
    let line = LineIndex::parse(&document.text).find_pointer_line(&format!("{pointer}{}", error.path));
    let line = document.line_offset + line.unwrap_or(1);
    LocatedFieldError { file: path.to_owned(), line, object_name: documents::display_name(object), error }
}
