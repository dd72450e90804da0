//! Renders Jinja templates from the latest value of each source. Errors never quote a value, which may be
//! secret.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::Bytes;
use crds::config::{FileTemplate, TemplateValueFile, TemplateValueSource};
use futures::{
    FutureExt, StreamExt,
    future::{OptionFuture, ready},
    stream::{self, BoxStream, SelectAll},
};
use minijinja::{Error, ErrorKind, value::Value};
use sidecar_base::problem::Problem;
use tokio::{
    task,
    time::{Instant, timeout_at},
};

use super::{
    lost_keys::{LostKeyGuard, SourceSample},
    readers::Readers,
    source::{self, KeyValueSource, SourceStream, SourceUpdate},
};
use validation::{
    template_depth::{MAX_DEPTH, find_line_exceeding_max_depth},
    template_environment::{build_environment, with_large_stack},
};

/// Maximum size of a template value, the same as the store's limit.
const MAX_VALUE_BYTES: u64 = 1 << 20;
/// Maximum size of the intermediate strings that template filters process. If a file's `maxSize` is larger,
/// that is used instead.
const MAX_INTERMEDIATE_BYTES: u64 = 16 << 20;
/// While values keep changing, an update is delayed by at most this many quiet periods.
const MAX_QUIET_PERIODS: u32 = 4;

/// The content of a template variable.
#[derive(Clone)]
enum Input {
    Text(Bytes, Readers),
    /// The default of a source that does not exist.
    Default(Bytes),
    /// The values under a key prefix.
    Map(Arc<[(String, Bytes)]>),
}

/// The content of a template variable, or the reason why it has none.
type InputResult = Result<Input, Problem>;

/// Variables that changed together, each with its index in the template's `values`.
type InputChanges = Vec<(usize, InputResult)>;

/// Renders a template whenever its variables change.
struct TemplateWatcher {
    template: Arc<FileTemplate<TemplateValueFile>>,
    max_size: u64,
    changes: SelectAll<BoxStream<'static, InputChanges>>,
    /// The latest state of each variable, or `None` until its source has responded.
    latest: Vec<Option<InputResult>>,
    guard: Option<LostKeyGuard>,
}

/// The reason why a template failed to render.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", Problem::from(self))]
enum TemplateError {
    Failed { line: usize, cause: String },
    InvalidUtf8(String),
    ValueTooLarge(String),
    ResourceLimitExceeded(usize),
    TooDeep(usize),
    SpawnThread(io::ErrorKind),
}

impl From<&TemplateError> for Problem {
    fn from(error: &TemplateError) -> Self {
        match error {
            TemplateError::Failed { line, cause } => Self::new(
                format!("failed to render template at line {line} ({cause})"),
                "fix the template or its values",
            ),
            TemplateError::InvalidUtf8(name) => {
                Self::new(format!("template value {name} is not valid UTF-8"), "save it as UTF-8")
            }
            TemplateError::ValueTooLarge(name) => {
                Self::new(format!("template value {name} exceeds 1 MiB"), "make it smaller")
            }
            TemplateError::ResourceLimitExceeded(line) => Self::new(
                format!("template needs too much memory or time at line {line}"),
                "simplify it, or make the values smaller",
            ),
            TemplateError::TooDeep(line) => Self::new(
                format!(
                    "template nests more than {MAX_DEPTH} operators, brackets or conditions at line {line}"
                ),
                "split it up",
            ),
            TemplateError::SpawnThread(cause) => Self::new(
                format!("failed to spawn a thread to render the template ({cause})"),
                "raise the process limit",
            ),
        }
    }
}

/// A buffer with a size limit. Writing past the limit fails, which aborts rendering.
struct LimitedOutput {
    bytes: Vec<u8>,
    limit: usize,
}

impl io::Write for LimitedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(self.limit - self.bytes.len());
        self.bytes.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Renders a template initially and whenever its values change. Oversized output is truncated to
/// `max_size + 1` bytes, which is enough for the later size check to reject it.
pub(super) fn watch_template(
    template: &FileTemplate<TemplateValueFile>,
    values: Option<&Arc<dyn KeyValueSource>>,
    max_size: u64,
    guard: Option<LostKeyGuard>,
) -> SourceStream {
    let changes = watch_inputs(template, values);
    let latest = vec![None; template.values.len()];
    let watcher = TemplateWatcher { template: Arc::new(template.clone()), max_size, changes, latest, guard };
    stream::unfold(watcher, |mut watcher| async move { Some((watcher.render_next().await?, watcher)) })
        .chain(stream::pending())
        .boxed()
}

fn watch_inputs(
    template: &FileTemplate<TemplateValueFile>,
    store: Option<&Arc<dyn KeyValueSource>>,
) -> SelectAll<BoxStream<'static, InputChanges>> {
    let mut streams = SelectAll::new();
    let mut paths = Vec::new();
    let mut file_variables = Vec::new();
    for (index, value) in template.values.iter().enumerate() {
        let default = value.default.clone().map(Bytes::from);
        match value.source() {
            Some(TemplateValueSource::Key(key)) => {
                let updates = source::watch_key(store, key);
                streams.push(
                    updates.map(move |update| vec![(index, to_input(update, default.as_ref()))]).boxed(),
                );
            }
            Some(TemplateValueSource::Prefix(prefix)) => {
                streams.push(watch_prefix(store, prefix).map(move |input| vec![(index, input)]).boxed());
            }
            Some(TemplateValueSource::File(path)) => {
                paths.push(path);
                file_variables.push((index, default));
            }
            None => {}
        }
    }
    if !paths.is_empty() {
        // Read the files as a group: a username and password, for example, are mounted and updated together.
        let to_changes = move |updates: Vec<SourceUpdate>| {
            let variables = file_variables.iter().zip(updates);
            variables.map(|((index, default), update)| (*index, to_input(update, default.as_ref()))).collect()
        };
        streams.push(source::watch_files(&paths, MAX_VALUE_BYTES).map(to_changes).boxed());
    }
    streams
}

fn watch_prefix(store: Option<&Arc<dyn KeyValueSource>>, prefix: &str) -> BoxStream<'static, InputResult> {
    let Some(store) = store else {
        return stream::once(ready(Err(source::no_store()))).chain(stream::pending()).boxed();
    };
    let snapshots = store.watch_values(prefix);
    let prefix = prefix.to_owned();
    let describe = move |error| {
        Problem::new(format!("prefix {prefix} has {error}"), "delete keys, or use a longer prefix")
    };
    snapshots.map(move |values| values.map(Input::Map).map_err(&describe)).boxed()
}

/// Applies the default to a source that does not exist. A source that exists but cannot be read stays an error.
fn to_input(update: SourceUpdate, default: Option<&Bytes>) -> InputResult {
    match update {
        SourceUpdate::Content(content, readers) => Ok(Input::Text(content, readers)),
        SourceUpdate::Missing(reason) => default.cloned().map(Input::Default).ok_or(reason),
        SourceUpdate::Unavailable(reason) => Err(reason),
    }
}

impl TemplateWatcher {
    /// Waits for a change and renders the template. The first version is rendered without a quiet period.
    async fn render_next(&mut self) -> Option<SourceUpdate> {
        let has_rendered = self.latest.iter().all(Option::is_some);
        let inputs = loop {
            let deletion = OptionFuture::from(self.guard.as_mut().map(LostKeyGuard::wait_for_deletion));
            let changes = tokio::select! {
                changes = self.changes.next() => changes?,
                Some(()) = deletion => Vec::new(),
            };
            self.record(changes);
            if let Some(period) = self.template.quiet_period.filter(|_| has_rendered) {
                self.wait_until_quiet(period.as_std()).await;
            }
            // Coalesce simultaneous changes into a single render.
            while let Some(Some(changes)) = self.changes.next().now_or_never() {
                self.record(changes);
            }
            if let Some(inputs) = self.latest.iter().cloned().collect::<Option<Vec<InputResult>>>() {
                break inputs;
            }
        };
        let template = Arc::clone(&self.template);
        let max_size = self.max_size;
        let samples = sample_store_sources(&template, &inputs);
        let update =
            task::spawn_blocking(move || render_from_sources(&template, inputs, max_size)).await.ok()?;
        if let (Some(guard), SourceUpdate::Content(content, _)) = (&mut self.guard, &update)
            && let Err(reason) = guard.check(samples, content).await
        {
            return Some(SourceUpdate::Unavailable(reason));
        }
        Some(update)
    }

    async fn wait_until_quiet(&mut self, period: Duration) {
        let deadline = Instant::now() + period * MAX_QUIET_PERIODS;
        while Instant::now() < deadline
            && let Ok(Some(changes)) =
                timeout_at(deadline.min(Instant::now() + period), self.changes.next()).await
        {
            self.record(changes);
        }
    }

    fn record(&mut self, changes: InputChanges) {
        changes.into_iter().for_each(|(index, input)| self.latest[index] = Some(input));
    }
}

fn sample_store_sources(
    template: &FileTemplate<TemplateValueFile>,
    inputs: &[InputResult],
) -> Vec<SourceSample> {
    let samples = template.values.iter().zip(inputs).filter_map(|(value, input)| {
        let (TemplateValueSource::Key(source) | TemplateValueSource::Prefix(source)) = value.source()? else {
            return None;
        };
        let key = match input.as_ref().ok()? {
            Input::Text(..) => Some(source.to_owned()),
            Input::Default(_) => None,
            Input::Map(entries) => entries.first().map(|(name, _)| format!("{source}{name}")),
        };
        Some((source.to_owned(), key))
    });
    samples.collect()
}

fn render_from_sources(
    template: &FileTemplate<TemplateValueFile>,
    inputs: Vec<InputResult>,
    max_size: u64,
) -> SourceUpdate {
    let readers = inputs.iter().flatten().map(Input::readers).fold(Readers::Everyone, Readers::intersect);
    let named = template.values.iter().zip(inputs).map(|(value, input)| Ok((value.name.as_str(), input?)));
    let rendered = named
        .collect::<Result<Vec<_>, Problem>>()
        .and_then(|values| render(&template.text, &values, max_size).map_err(|error| Problem::from(&error)));
    rendered.map_or_else(SourceUpdate::Unavailable, |content| SourceUpdate::Content(content.into(), readers))
}

impl Input {
    fn readers(&self) -> Readers {
        match self {
            Self::Text(_, readers) => *readers,
            Self::Default(_) | Self::Map(_) => Readers::Everyone,
        }
    }

    fn to_value(&self, name: &str) -> Result<Value, TemplateError> {
        match self {
            // Reject an oversized value, because it was truncated when its file was read.
            Self::Text(text, _) if text.len() as u64 > MAX_VALUE_BYTES => {
                Err(TemplateError::ValueTooLarge(name.to_owned()))
            }
            Self::Text(text, _) | Self::Default(text) => {
                str::from_utf8(text).map(Value::from).map_err(|_| TemplateError::InvalidUtf8(name.to_owned()))
            }
            Self::Map(entries) => {
                let values = entries.iter().map(|(key, value)| match str::from_utf8(value) {
                    Ok(text) => Ok((key.clone(), Value::from(text))),
                    Err(_) => Err(TemplateError::InvalidUtf8(format!("{name}[{key:?}]"))),
                });
                values.collect::<Result<BTreeMap<_, _>, _>>().map(Value::from)
            }
        }
    }
}

fn render(text: &str, values: &[(&str, Input)], max_size: u64) -> Result<Vec<u8>, TemplateError> {
    let mut context = BTreeMap::new();
    for (name, input) in values {
        context.insert((*name).to_owned(), input.to_value(name)?);
    }
    let mut output = LimitedOutput { bytes: Vec::new(), limit: max_size as usize + 1 };
    let render = || {
        let environment = build_environment(max_size.max(MAX_INTERMEDIATE_BYTES))?;
        if let Some(line) = find_line_exceeding_max_depth(text, &environment) {
            return Err(TemplateError::TooDeep(line));
        }
        environment.template_from_str(text)?.render_captured_to(Value::from(context), &mut output)?;
        Ok(())
    };
    match with_large_stack(render).map_err(|error| TemplateError::SpawnThread(error.kind()))? {
        Err(error) if output.bytes.len() < output.limit => Err(error),
        _ => Ok(output.bytes),
    }
}

impl From<Error> for TemplateError {
    fn from(error: Error) -> Self {
        let line = error.line().unwrap_or(1);
        let detail = match error.kind() {
            ErrorKind::OutOfFuel => return Self::ResourceLimitExceeded(line),
            ErrorKind::SyntaxError
            | ErrorKind::BadEscape
            | ErrorKind::UnknownFilter
            | ErrorKind::UnknownFunction
            | ErrorKind::UnknownMethod
            | ErrorKind::UnknownTest => error.detail(),
            // Omit the details of other errors, because they may quote secret values.
            _ => None,
        };
        Self::Failed { line, cause: detail.map_or_else(|| error.kind().to_string(), str::to_owned) }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use serde_json::json;

    use super::*;

    fn render(text: &str, values: &[(&str, Bytes)], max_size: u64) -> Result<Vec<u8>, TemplateError> {
        let inputs =
            values.iter().map(|(name, value)| (*name, Input::Text(value.clone(), Readers::Everyone)));
        super::render(text, &inputs.collect::<Vec<_>>(), max_size)
    }

    fn rendered(text: &str) -> Result<String, String> {
        let values = [
            ("db", Bytes::from_static(b"{\"host\": \"a<b\", \"ports\": [1, 2]}")),
            ("password", Bytes::from_static(b"hunter2\n")),
        ];
        render(text, &values, 1 << 20)
            .map(|bytes| String::from_utf8(bytes).unwrap())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn renders_values_verbatim() {
        for (text, expected) in [
            ("a: {{ password }}", "a: hunter2\n"),
            ("a: {{ password | trim }}\r\n", "a: hunter2\r\n"),
            ("{{ (db | from_json).host }}", "a<b"),
            ("{% for port in (db | from_json).ports %}{{ port }};{% endfor %}", "1;2;"),
            ("{{ password | tojson }}", "\"hunter2\\n\""),
            ("{{ (db | from_json).optional | tojson }}", "null"),
            ("{{ (db | from_json).optional | urlencode }}", ""),
            ("{{ (db | from_json).optional | urlencode_path }}", ""),
            ("{{ 'a/b c' | urlencode_path }}", "a/b%20c"),
            ("{{ {'a': 'b/c'} | urlencode }}", "a=b%2Fc"),
            ("{{ 'aaa' | replace('a', 'b', count=2) | indent(2, first=true) }}", "  bba"),
            ("{% autoescape true %}{{ ['<', '>' | safe] | join('&') }}{% endautoescape %}", "&lt;&amp;>"),
            ("{# nothing #}ä\n", "ä\n"),
        ] {
            assert_eq!(rendered(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn json_values_render_as_json() {
        let document = r#"{"on": true, "off": null, "list": [1, "a", false], "map": {"a": null}}"#;
        for (text, expected) in [
            ("{{ v.on }} {{ v.off }} {{ not v.on }}", "true null false"),
            ("{{ v.list }} {{ v.map }}", r#"[1, "a", false] {"a": null}"#),
            ("{{ v.list | join(',') }} {{ v.on | string }} {{ v.on | urlencode }}", "1,a,false true true"),
            ("{{ v.map | escape }}", "{&quot;a&quot;: null}"),
        ] {
            let text = format!("{{% set v = v | from_json %}}{text}");
            assert_eq!(render(&text, &[("v", document.into())], 100).unwrap(), expected.as_bytes(), "{text}");
        }
    }

    #[test]
    fn converts_base64_and_yaml() {
        for (text, expected) in [
            ("{{ password | b64encode }}", "aHVudGVyMgo="),
            ("{{ 'aHVudG\\nVyMgo=\\n' | b64decode }}{{ 'Pz8_Pg' | b64decode }}", "hunter2\n???>"),
            ("{{ db | from_json | to_yaml }}", "host: a<b\nports:\n- 1\n- 2"),
            ("{{ 'true' | to_yaml }}", "'true'"),
            ("{{ ('a: &x {b: [1, ~]}\\nc: {<<: *x}' | from_yaml).c }}", r#"{"b": [1, null]}"#),
            ("{{ ('a: &x {b: 1}\\nc: &y {<<: *x}\\nd: {<<: [*y, {b: 2}]}' | from_yaml).d }}", r#"{"b": 1}"#),
        ] {
            assert_eq!(rendered(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn limits_yaml_alias_expansion() {
        let document = format!("a: &a [{}]\nb: [{}]", "1,".repeat(1000), "*a,".repeat(1000));
        let result = render("{{ v | from_yaml | length }}", &[("v", document.into())], 100);
        assert_eq!(result, Err(TemplateError::ResourceLimitExceeded(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn mounted_values_update_atomically() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        let names = ["host", "user", "password"];
        // Swap the `..data` symlink, as the kubelet does.
        let mount = |version: usize| {
            let data = format!("..{version}");
            fs::create_dir(at(&data)).unwrap();
            names.iter().for_each(|name| fs::write(at(&data).join(name), version.to_string()).unwrap());
            symlink(data, at("..new")).unwrap();
            fs::rename(at("..new"), at("..data")).unwrap();
        };
        mount(0);
        names.iter().for_each(|name| symlink(format!("..data/{name}"), at(name)).unwrap());
        let values = names.map(|name| json!({"name": name, "file": at(name)}));
        let template = json!({"text": "{{ host }}{{ user }}{{ password }}", "values": values});
        let mut contents = watch_template(&serde_json::from_value(template).unwrap(), None, 1 << 20, None);
        for version in 1..10 {
            let expected = Bytes::from((version - 1).to_string().repeat(3));
            assert_eq!(contents.next().await, Some(SourceUpdate::Content(expected, Readers::Everyone)));
            mount(version);
        }
    }

    #[test]
    fn error_reports_line_without_values() {
        for (text, expected) in [
            ("a\n{{ pasword }}", "line 2 (undefined value)"),
            ("{{ (db | from_json).user }}", "line 1 (undefined value)"),
            ("{{ (db | from_json).user | trim }}", "line 1 (undefined value)"),
            ("{% if %}", "line 1 (unexpected end of block)"),
            ("{{ db | from_toml }}", "filter from_toml is unknown"),
            ("{{ (password ~ ': [') | from_yaml }}", "cannot deserialize"),
            ("{{ (password ~ '!') | b64decode }}", "cannot deserialize"),
            ("{{ (db | from_json).user | b64encode }}", "undefined value"),
            ("{{ (db | from_json).user | to_yaml }}", "undefined value"),
            ("{{ password | from_json }}", "cannot deserialize"),
            ("{{ password | int }}", "invalid operation"),
            (
                "{% for a in range(1000) %}{% for b in range(10000) %}{% set c = b %}{% endfor %}{% endfor %}",
                "too much",
            ),
            ("{{ 'x' * 1000000000 }}", "too much"),
        ] {
            let error = rendered(text).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
        let error = render("", &[("a", Bytes::from_static(b"\xff"))], 1).unwrap_err();
        assert_eq!(error, TemplateError::InvalidUtf8("a".to_owned()));
    }

    #[test]
    fn documented_url_keeps_credentials() {
        let manual = include_str!("../../../../../docs/guides/configuration-files.md");
        let text = manual.lines().find_map(|line| line.trim().strip_prefix("url = ")).unwrap();
        let secret: String = ('!'..='~').chain([' ', 'ä']).collect();
        let value = Bytes::from(format!("{secret}\n"));
        let values = [("user", value.clone()), ("password", value), ("db", r#"{"host": "db"}"#.into())];
        let url = http::Uri::try_from(render(text, &values, 1000).unwrap()).unwrap();
        assert_eq!((url.host(), url.path()), (Some("db"), "/orders"));
        let credentials = url.authority().unwrap().as_str().strip_suffix("@db").unwrap();
        let decode = |part| percent_encoding::percent_decode_str(part).decode_utf8().unwrap();
        assert_eq!(credentials.split(':').map(decode).collect::<Vec<_>>(), [&*secret; 2]);
    }

    #[test]
    fn output_stops_after_max_size() {
        let values = [("v", Bytes::from(vec![b'x'; 100]))];
        assert_eq!(render("{{ v }}", &values, 100).unwrap().len(), 100);
        let endless = "{% for a in range(100000) %}{{ v }}{% endfor %}";
        assert_eq!(render(endless, &values, 1000).unwrap().len(), 1001);
    }

    #[test]
    fn limits_intermediate_values() {
        let values = [("v", Bytes::from(vec![b'x'; 1 << 20]))];
        for expression in [
            "[v] * 20",
            "([v] * 20) | join | length",
            "([v] * 20) | string | length",
            "([v] * 20) | upper | length",
            "([v] * 20) | urlencode | length",
            "range(20) | join(v) | length",
            "v | replace('x', 'x' * 20) | length",
            "v | indent(20000000) | length",
            "[1] | tojson(indent=20000000) | length",
        ] {
            let text = format!("{{% set text %}}{{{{ {expression} }}}}{{% endset %}}");
            assert_eq!(
                render(&text, &values, 1 << 20),
                Err(TemplateError::ResourceLimitExceeded(1)),
                "{expression}"
            );
        }
        let text = "{{ v | tojson | from_json | urlencode | replace('x', 'yy') | length }}";
        assert_eq!(render(text, &values, 10).unwrap(), b"2097152");
    }

    #[test]
    fn rejects_truncated_value() {
        let values = [("v", Bytes::from(vec![b'x'; MAX_VALUE_BYTES as usize + 1]))];
        assert_eq!(render("{{ v }}", &values, 8 << 20), Err(TemplateError::ValueTooLarge("v".to_owned())));
    }
}
