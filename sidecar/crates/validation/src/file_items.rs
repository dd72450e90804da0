//! Validation of the files written for the application. Each needs exactly one source and a path that
//! conflicts with no other.

use crds::config::{
    FileItem, FileItemSettings, Files, MAX_FILE_KEY_LEN, MAX_FILE_SIZE, MAX_FILES_START_TIMEOUT, Reload,
};

use super::{
    Problem,
    field_scope::FieldScope,
    template_check::{self, Strictness},
};

pub(super) fn check_files(files: &Files) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut scope = FieldScope::new("files", &mut problems);
    let start_timeout = files.settings.start_timeout;
    if start_timeout > MAX_FILES_START_TIMEOUT {
        let message = format!("{start_timeout} exceeds the time that a pod may take to start");
        scope.field("startTimeout").report(message, format!("use at most {MAX_FILES_START_TIMEOUT}"));
    }
    for (index, item) in files.items.iter().enumerate() {
        let mut scope = scope.list_item("items", index);
        self::check_item(item, &mut scope);
        for (earlier, other) in files.items[..index].iter().enumerate() {
            let path = &item.settings.path;
            let other = &other.settings.path;
            let message = if path == other {
                format!("{path} is already used by files.items[{earlier}]")
            } else if path.is_ancestor_of(other) || other.is_ancestor_of(path) {
                format!("{other} and {path} conflict, because one would have to be a directory")
            } else {
                continue;
            };
            scope.field("path").report(message, "give each file a unique path");
        }
    }
    problems
}

/// Returns an error for each template that can never render. Each error affects only its own file.
pub(super) fn check_templates(files: &Files) -> Vec<Problem> {
    let items = files.items.iter().enumerate();
    items.filter_map(|(index, item)| check_template(index, item, Strictness::Lenient)).collect()
}

/// Returns the errors in templates that may still render for some values, such as a misspelled name in a loop.
/// The `check` commands reject these. Elsewhere they are warnings, because stored policies must stay valid.
pub fn find_latent_template_errors(files: &Files) -> Vec<Problem> {
    let check = |(index, item)| {
        check_template(index, item, Strictness::Strict)
            .filter(|_| check_template(index, item, Strictness::Lenient).is_none())
    };
    files.items.iter().enumerate().filter_map(check).collect()
}

fn check_template(index: usize, item: &FileItem, strictness: Strictness) -> Option<Problem> {
    let template = item.template.as_ref()?;
    let names = |is_map: bool| {
        let values = template.values.iter().filter(|value| value.prefix.is_some() == is_map);
        values.map(|value| value.name.as_str()).collect::<Vec<_>>()
    };
    let error =
        template_check::check_template(&template.text, &names(false), &names(true), strictness).err()?;
    let message = format!("line {} of the template has an error: {}", error.line, error.cause);
    Some(Problem::for_field(format!("files.items[{index}].template.text"), message, error.remedy))
}

fn check_item(item: &FileItem, scope: &mut FieldScope<'_>) {
    let FileItemSettings { key, max_size, reload, .. } = &item.settings;
    if item.source().is_none() {
        let message = match (key, &item.file, &item.template) {
            (None, None, None) => "no content source is configured",
            _ => "more than one content source is configured",
        };
        scope.report(message, "set exactly one of key, file and template");
    }
    if item.settings.path.is_directory() && key.is_none() {
        let message = "a path with a trailing slash is a directory for all keys with the prefix in key";
        scope.field("path").report(message, "set key, or use a file name");
    }
    for (index, value) in item.template.iter().flat_map(|template| &template.values).enumerate() {
        if value.source().is_none() {
            let message = format!("the value {} must have exactly one source", value.name);
            scope
                .list_item("template.values", index)
                .report(message, "set either key, prefix or exactly one of the other sources");
        }
        if value.prefix.is_some() && value.default.is_some() {
            let message = "has no effect with prefix, which is an empty map if it has no keys";
            scope.list_item("template.values", index).field("default").report(message, "remove it");
        }
    }
    // Count characters rather than bytes, as the API server does.
    if key.as_ref().is_some_and(|key| key.chars().count() > MAX_FILE_KEY_LEN as usize) {
        let message = format!("the key is longer than {MAX_FILE_KEY_LEN} characters");
        scope.field("key").report(message, "use a shorter key");
    }
    if !(1..=MAX_FILE_SIZE).contains(&max_size.bytes()) {
        let message = format!("{max_size} is out of range for a file");
        scope.field("maxSize").report(message, "use a size from 1 to 64Mi");
    }
    if let Some(reload) = reload
        && reload.action().is_none()
    {
        let Reload { request, signal, process, .. } = reload;
        let message = match (&request.url, signal, process) {
            (None, None, None) => "no method of notifying the application is configured",
            (None, Some(_), None) => "the process name is missing",
            (None, None, Some(_)) => "the signal is missing",
            _ => "more than one method of notifying the application is configured",
        };
        scope.field("reload").report(message, "set either url, or signal and process");
    }
}
