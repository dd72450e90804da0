//! Tracks the field being validated, so that errors are reported with their path.

use std::fmt::Display;

use serde::Serialize;

use super::Problem;

/// The path of the field being validated, and the list that collects the file's problems.
#[derive(derive_ctor::ctor)]
pub(super) struct FieldScope<'a> {
    #[ctor(into)]
    path: String,
    problems: &'a mut Vec<Problem>,
}

impl<'a> FieldScope<'a> {
    /// Returns the full path of the field.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Returns the scope of a child field. `name` may be a dotted path.
    pub(super) fn field(&mut self, name: impl Display) -> FieldScope<'_> {
        FieldScope { path: format!("{}.{name}", self.path), problems: self.problems }
    }

    /// Returns the scope of element `index` in the child field `list`.
    pub(super) fn list_item(&mut self, list: &str, index: usize) -> FieldScope<'_> {
        self.field(format_args!("{list}[{index}]"))
    }

    /// Reports an error in this field, with a suggested fix.
    pub(super) fn report(&mut self, message: impl Into<String>, remedy: impl Into<String>) {
        self.problems.push(Problem::for_field(&self.path, message, remedy));
    }

    /// Warns that each child field marked `true` has no effect under `condition`, such as "without path".
    /// `remedy` is the change that would make it work.
    pub(super) fn report_unused(&mut self, fields: &[(&str, bool)], condition: &str, remedy: &str) {
        for (name, _) in fields.iter().filter(|(_, is_unused)| *is_unused) {
            self.field(name)
                .report(format!("has no effect {condition}"), format!("{remedy}, or remove {name}"));
        }
    }

    /// Like [`Self::report_unused`], for every field in which `settings` differs from `baseline`.
    pub(super) fn report_unused_changes<T: Serialize>(
        &mut self,
        settings: &T,
        baseline: &T,
        condition: &str,
        remedy: &str,
    ) {
        let settings = serde_json::to_value(settings).unwrap_or_default();
        let baseline = serde_json::to_value(baseline).unwrap_or_default();
        for (name, value) in settings.as_object().into_iter().flatten() {
            self.report_unused(&[(name, *value != baseline[name])], condition, remedy);
        }
    }
}
