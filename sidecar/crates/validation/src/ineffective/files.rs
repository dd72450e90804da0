//! Ineffective settings of a managed file.

use crds::config::{FileItem, ReloadMethod};

use crate::field_scope::FieldScope;

pub(super) fn check_item(item: &FileItem, has_store: bool, scope: &mut FieldScope<'_>) {
    let report_missing_store =
        |mut scope: FieldScope<'_>| scope.report("there is no key-value store to read from", "add kv: {}");
    if item.settings.key.is_some() && !has_store {
        report_missing_store(scope.field("key"));
    }
    if let Some(template) = &item.template {
        for (index, value) in template.values.iter().enumerate() {
            let mut scope = scope.list_item("template.values", index);
            let mut words = template.text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            if !words.any(|word| word == value.name) {
                scope.report(
                    format!("the template does not use {}", value.name),
                    "use the value, or remove it",
                );
            } else if (value.key.is_some() || value.prefix.is_some()) && !has_store {
                report_missing_store(scope);
            }
        }
    }
    let Some(reload) = &item.settings.reload else { return };
    let mut scope = scope.field("reload");
    if reload.signal.is_some() {
        let fields =
            [("method", reload.method != ReloadMethod::default()), ("timeout", reload.timeout.is_some())];
        scope.report_unused(&fields, "with signal", "reload with an HTTP request");
    } else if reload.timeout.is_some_and(|timeout| timeout < reload.timeout()) {
        scope.field("timeout").report("is below the minimum", format!("use at least {}", reload.timeout()));
    }
}
