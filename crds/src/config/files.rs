//! Configuration files that the sidecar keeps up to date for the application.

use super::{
    FileItemSettings, FileTemplate, FilesSettings, MAX_FILES, ReloadMethod, ReloadSettings, ReloadSignal,
    TemplateValue,
};
use crate::units::{Duration, HttpUrl};

/// Maximum number of arguments of a check command, including the program name.
pub(crate) const MAX_COMMAND_ARGS: u32 = 32;
/// Maximum size of a managed file, in bytes. The limit exists because files are held in memory during
/// validation.
pub const MAX_FILE_SIZE: u64 = 64 * 1024 * 1024;
/// Maximum time that startup may wait for files. It must stay below ten minutes, because a pod that takes
/// longer to start is restarted.
pub const MAX_FILES_START_TIMEOUT: Duration = Duration::from_secs(540);

/// Files kept in sync with their sources. Each is replaced atomically when its source changes. If the source
/// is missing or invalid, the last valid version is kept.
#[apply(api_object)]
pub struct Files {
    /// Directory for the files. Mount the whole directory in the application's container, because an
    /// individually mounted file is never updated.
    #[schemars(length(min = 1, max = 1024))]
    pub directory: String,

    #[serde(flatten)]
    pub settings: FilesSettings,

    /// The files to manage. Removing an entry deletes its file.
    #[serde(default)]
    #[schemars(length(max = MAX_FILES))]
    #[serde_with(skip_apply)]
    pub items: Vec<FileItem>,
}

/// A managed file. Exactly one of `key`, `file` and `template` must be set.
#[apply(api_object)]
pub struct FileItem {
    /// Source file to copy whenever it changes, such as one in a mounted ConfigMap.
    #[schemars(length(min = 1, max = 1024))]
    pub file: Option<String>,

    /// Template that combines values from multiple keys and files.
    pub template: Option<FileTemplate<TemplateValueFile>>,

    #[serde(flatten)]
    pub settings: FileItemSettings<ReloadTarget>,

    /// Command that must succeed before new content is accepted. `{}` is replaced with the path of a file
    /// with that content. For use outside Kubernetes only, as the sidecar image contains no other programs.
    #[schemars(length(max = MAX_COMMAND_ARGS))]
    pub command: Vec<String>,
}

/// The file that a template variable is read from, if it does not come from the key-value store.
#[apply(api_object)]
#[derive(Default, Eq)]
pub struct TemplateValueFile {
    /// File that contains the value.
    #[schemars(length(min = 1, max = 1024))]
    pub file: Option<String>,
}

/// How to notify the application of a changed file: by an HTTP request to `url`, or by sending `signal` to
/// `process`. See [`Reload::action`].
pub type Reload = ReloadSettings<ReloadTarget>;

/// The URL to call, or the PID file of the process to signal, when a file changes.
#[apply(api_object)]
#[derive(Eq, Hash)]
pub struct ReloadTarget {
    /// URL to call. Retried a few times with backoff until it returns a 2xx status.
    pub url: Option<HttpUrl>,

    /// File with the PID of the process to signal, if multiple processes have the same name.
    #[schemars(length(min = 1, max = 1024))]
    pub pid_file: Option<String>,
}

/// The source of a managed file's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileSource<'a> {
    Key(&'a str),
    File(&'a str),
    Template(&'a FileTemplate<TemplateValueFile>),
}

/// The source of a template variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TemplateValueSource<'a> {
    Key(&'a str),
    Prefix(&'a str),
    File(&'a str),
}

/// How the application is notified of a changed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReloadAction<'a> {
    HttpRequest(&'a HttpUrl, ReloadMethod),
    /// The signal, the process name, and an optional PID file that selects the process.
    Signal(ReloadSignal, &'a str, Option<&'a str>),
}

impl FileItem {
    /// Returns the source, or `None` unless exactly one is set.
    pub fn source(&self) -> Option<FileSource<'_>> {
        match (&self.settings.key, &self.file, &self.template) {
            (Some(key), None, None) => Some(FileSource::Key(key)),
            (None, Some(file), None) => Some(FileSource::File(file)),
            (None, None, Some(template)) => Some(FileSource::Template(template)),
            _ => None,
        }
    }
}

impl TemplateValue<TemplateValueFile> {
    /// Returns the source of this value, or `None` unless exactly one is set.
    pub fn source(&self) -> Option<TemplateValueSource<'_>> {
        match (&self.key, &self.prefix, &self.source.file) {
            (Some(key), None, None) => Some(TemplateValueSource::Key(key)),
            (None, Some(prefix), None) => Some(TemplateValueSource::Prefix(prefix)),
            (None, None, Some(file)) => Some(TemplateValueSource::File(file)),
            _ => None,
        }
    }
}

impl Reload {
    /// Returns the reload action, or `None` unless exactly one is fully specified.
    pub fn action(&self) -> Option<ReloadAction<'_>> {
        let ReloadTarget { url, pid_file } = &self.request;
        match (url, self.signal, &self.process) {
            (Some(url), None, None) if pid_file.is_none() => {
                Some(ReloadAction::HttpRequest(url, self.method))
            }
            (None, Some(signal), Some(process)) => {
                Some(ReloadAction::Signal(signal, process, pid_file.as_deref()))
            }
            _ => None,
        }
    }
}
