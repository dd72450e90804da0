//! Policies from files, checked as `kubectl apply` checks them.

use std::{
    fmt::{self, Write as _},
    path::{Path, PathBuf},
};

use crds::policy::SidecarPolicy;
use serde_json::Value;

use super::{
    documents::{self, Document, DocumentError, objects},
    schema::{self, Mistake},
    templates::readable,
    yaml,
};
use crate::resolve::validate::policy_errors;

/// Why there are no policies. Their author can fix it.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error("no SidecarPolicy is in {paths}: name a file that has one with --policy")]
    None { paths: String },
    #[error("{}", lines(.0))]
    Mistakes(Vec<LocatedMistake>),
}

/// A mistake, and where it is.
#[derive(Debug)]
pub struct LocatedMistake {
    file: PathBuf,
    line: usize,
    title: String,
    mistake: Mistake,
}

impl fmt::Display for LocatedMistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, title, mistake } = self;
        let field = readable(&mistake.path);
        let separator = if field.is_empty() { "" } else { ": " };
        write!(f, "{}:{line}: {title}: {field}{separator}{}", file.display(), mistake.problem)
    }
}

/// What files say, with the policies of the manifests where they have none.
pub(super) fn read(files: &[PathBuf], manifests: &[PathBuf]) -> Result<Read, PolicyError> {
    let mut read = read_all(files)?;
    if read.policies.is_empty() && read.mistakes.is_empty() {
        let Read { policies, mistakes, .. } = read_all(manifests)?;
        read = Read { policies, mistakes, ..read };
    }
    if !read.mistakes.is_empty() {
        return Err(PolicyError::Mistakes(read.mistakes));
    }
    if read.policies.is_empty() {
        let all = files.iter().chain(manifests).map(|path| path.display().to_string());
        return Err(PolicyError::None { paths: all.collect::<Vec<String>>().join(" or ") });
    }
    Ok(read)
}

/// What is in files: the policies that are right, the mistakes of the others, and all documents, of whatever kind.
#[derive(Debug, Default)]
pub(super) struct Read {
    pub(super) documents: Vec<Document>,
    pub(super) policies: Vec<SidecarPolicy>,
    pub(super) mistakes: Vec<LocatedMistake>,
}

pub(super) fn read_all(files: &[PathBuf]) -> Result<Read, DocumentError> {
    let mut read = Read::default();
    for path in &documents::files(files)? {
        for document in documents::read(path)? {
            for pointer in objects(&document.value) {
                let Some(object) = document.value.pointer(&pointer) else { continue };
                let kind = object.get("kind").and_then(Value::as_str);
                if !kind.is_some_and(|kind| schema::KINDS.contains(&kind)) {
                    continue;
                }
                match schema::policy(object).and_then(validate) {
                    Ok(policy) => read.policies.push(policy),
                    Err(found) => read.mistakes.extend(
                        found.into_iter().map(|mistake| located(path, &document, &pointer, object, mistake)),
                    ),
                }
            }
            read.documents.push(document);
        }
    }
    Ok(read)
}

/// Rejects a policy that the API server would store and the operator would not accept.
fn validate(policy: SidecarPolicy) -> Result<SidecarPolicy, Vec<Mistake>> {
    let mistake = |problem| Mistake { path: "/spec".to_owned(), problem };
    let mistakes: Vec<Mistake> = policy_errors(&policy).into_iter().map(mistake).collect();
    if mistakes.is_empty() { Ok(policy) } else { Err(mistakes) }
}

fn located(
    path: &Path,
    document: &Document,
    pointer: &str,
    object: &Value,
    mistake: Mistake,
) -> LocatedMistake {
    let line = 1 + document.line + yaml::line(&document.text, &format!("{pointer}{}", mistake.path));
    LocatedMistake { file: path.to_owned(), line, title: documents::title(object), mistake }
}

fn lines(mistakes: &[LocatedMistake]) -> String {
    let mut text = String::new();
    for (index, located) in mistakes.iter().enumerate() {
        let _ = write!(text, "{}{located}", if index == 0 { "" } else { "\n" });
    }
    text
}
