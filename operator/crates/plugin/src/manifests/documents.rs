//! Splits manifest files into documents. Each keeps its original text, so that unchanged documents are
//! printed byte for byte.

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use encoding_rs::UTF_8;
use serde_json::Value;

use super::yaml::{self, YamlError};

const MAX_FILE_BYTES: u64 = 64 << 20;
/// File extensions that are read from a directory.
const MANIFEST_EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// An error reading or parsing a manifest file.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    #[error("failed to read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} contains no .yaml, .yml or .json files", path.display())]
    Empty { path: PathBuf },
    #[error("{} is larger than 64 MiB", path.display())]
    TooLarge { path: PathBuf },
    #[error("{} is neither UTF-8 nor UTF-16: save it as UTF-8", path.display())]
    Encoding { path: PathBuf },
    #[error("{} is not valid YAML: {source}", path.display())]
    Yaml { path: PathBuf, source: YamlError },
}

/// One YAML or JSON document in a file.
#[derive(Debug)]
pub(crate) struct Document {
    /// The `---` that starts the document, and the whitespace after it. Empty if the document has none.
    pub(crate) start_marker: String,
    pub(crate) text: String,
    /// The parsed document. `Value::Null` if the document contains only comments.
    pub(crate) value: Value,
    pub(crate) is_json: bool,
    /// Number of lines in the file before `text`.
    pub(crate) line_offset: usize,
}

/// Expands each directory in `paths` to the manifest files that kubectl would read from it.
pub(crate) fn expand_paths(paths: &[PathBuf]) -> Result<Vec<PathBuf>, DocumentError> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let entries = fs::read_dir(path).and_then(|entries| entries.collect::<io::Result<Vec<_>>>());
        let entries = entries.map_err(|source| DocumentError::Read { path: path.clone(), source })?;
        let mut manifests: Vec<PathBuf> = entries.into_iter().map(|entry| entry.path()).collect();
        manifests.retain(|path| {
            path.extension()
                .is_some_and(|extension| MANIFEST_EXTENSIONS.iter().any(|expected| extension == *expected))
        });
        (!manifests.is_empty()).ok_or_else(|| DocumentError::Empty { path: path.clone() })?;
        manifests.sort();
        files.extend(manifests);
    }
    Ok(files)
}

/// Reads the documents of a file, or of standard input if `path` is `-`.
pub(crate) fn read_documents(path: &Path) -> Result<Vec<Document>, DocumentError> {
    let read_error = |source| DocumentError::Read { path: path.to_owned(), source };
    let bytes = match path.as_os_str() == "-" {
        true => read_stdin().map_err(read_error)?,
        false => fs::File::open(path).and_then(read_limited).map_err(read_error)?,
    };
    (bytes.len() as u64 <= MAX_FILE_BYTES)
        .ok_or_else(|| DocumentError::TooLarge { path: path.to_owned() })?;
    // A byte order mark, which Windows editors and shells write, overrides the encoding.
    let (text, _, is_malformed) = UTF_8.decode(&bytes);
    (!is_malformed).ok_or_else(|| DocumentError::Encoding { path: path.to_owned() })?;
    parse(&text).map_err(|source| DocumentError::Yaml { path: path.to_owned(), source })
}

/// Reads standard input once and caches it, because both manifests and policies may come from it.
fn read_stdin() -> io::Result<Vec<u8>> {
    static INPUT: OnceLock<Vec<u8>> = OnceLock::new();
    if let Some(bytes) = INPUT.get() {
        return Ok(bytes.clone());
    }
    let bytes = read_limited(io::stdin().lock())?;
    Ok(INPUT.get_or_init(|| bytes).clone())
}

fn read_limited(input: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Parses a YAML stream. A document may also consist of concatenated JSON values.
pub(crate) fn parse(text: &str) -> Result<Vec<Document>, YamlError> {
    let mut documents = Vec::new();
    let mut line = 0;
    for (mut marker, text) in split_documents(text) {
        line += count_newlines(&marker);
        let texts = parse_json_stream(&text);
        let is_json = texts.is_some();
        let texts = match texts {
            Some(texts) => texts,
            None => {
                let value = yaml::parse(&text).map_err(|error| {
                    // Parse again with leading blank lines, so that the error has the line number in the
                    // file.
                    yaml::parse(&format!("{}{text}", "\n".repeat(line))).err().unwrap_or(error)
                })?;
                vec![(text, value)]
            }
        };
        for (text, value) in texts {
            let line_offset = line;
            line += count_newlines(&text);
            documents.push(Document {
                start_marker: std::mem::take(&mut marker),
                text,
                value,
                is_json,
                line_offset,
            });
        }
    }
    Ok(documents)
}

fn count_newlines(text: &str) -> usize {
    text.bytes().filter(|byte| *byte == b'\n').count()
}

/// Splits a YAML stream into (marker, text) pairs. In the first column, `---` can only be a document marker.
fn split_documents(text: &str) -> Vec<(String, String)> {
    let mut documents = vec![(String::new(), String::new())];
    for line in text.split_inclusive('\n') {
        let rest = line
            .strip_prefix("---")
            .filter(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\r', '\n']));
        match (rest, documents.last_mut()) {
            (Some(rest), _) => {
                let text = rest.trim_start();
                documents.push((line[..line.len() - text.len()].to_owned(), text.to_owned()));
            }
            (None, Some((_, document))) => document.push_str(line),
            (None, None) => {}
        }
    }
    documents.retain(|(marker, text)| !marker.is_empty() || !text.is_empty());
    documents
}

/// Parses concatenated JSON values, each with its text and trailing whitespace. Returns `None` if `text` is
/// not JSON.
fn parse_json_stream(text: &str) -> Option<Vec<(String, Value)>> {
    text.trim_start().starts_with('{').then_some(())?;
    let mut texts = Vec::new();
    let mut start = 0;
    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    while let Some(value) = stream.next() {
        let value = value.ok()?;
        let end = stream.byte_offset();
        let space = text[end..].len() - text[end..].trim_start().len();
        texts.push((text[start..end + space].to_owned(), value));
        start = end + space;
    }
    Some(texts)
}

/// Returns an object's kind and name, for use in messages.
pub(crate) fn display_name(value: &Value) -> String {
    let kind = value["kind"].as_str().unwrap_or("document");
    match value["metadata"]["name"].as_str().or(value["metadata"]["generateName"].as_str()) {
        Some(name) => format!("{kind} {name}"),
        None => format!("{kind} without a name"),
    }
}

/// Returns JSON pointers to the objects in a document: the items of a List, or else the document itself.
pub(crate) fn object_pointers(document: &Value) -> Vec<String> {
    let is_list = document.get("kind").and_then(Value::as_str).is_some_and(|kind| kind.ends_with("List"));
    match document.get("items").and_then(Value::as_array) {
        Some(items) if is_list => (0..items.len()).map(|index| format!("/items/{index}")).collect(),
        _ => vec![String::new()],
    }
}

/// Iterates over the objects in all documents.
pub(crate) fn all_objects(documents: &[Document]) -> impl Iterator<Item = &Value> {
    documents.iter().flat_map(|document| {
        let paths = object_pointers(&document.value).into_iter();
        paths.filter_map(|path| document.value.pointer(&path))
    })
}

/// Finds an object. One without a namespace is taken to be in `namespace`.
pub(crate) fn find_object<'a>(
    documents: &'a [Document],
    kind: &str,
    namespace: &str,
    name: &str,
) -> Option<&'a Value> {
    all_objects(documents).find(|object| {
        object["kind"] == kind
            && object["metadata"]["name"] == name
            && object["metadata"]["namespace"].as_str().is_none_or(|owner| owner == namespace)
    })
}
