//! The template environment: Jinja with custom filters and resource limits. Used for both validation and
//! rendering.

use std::{
    fmt::{self, Write},
    io, panic,
    sync::Arc,
    thread,
};

use minijinja::{
    AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior, escape_formatter, filters,
    syntax::SyntaxConfig,
    value::{Rest, Value, ValueKind, ValueOrKwargs},
};

use super::{
    template_formats::{
        b64decode, b64encode, escape_xml_whitespace, from_json, from_yaml, make_json_portable, to_json_text,
        unescape_xml_whitespace, urlencode_path,
    },
    template_yaml::to_yaml,
};

/// The instruction limit (MiniJinja fuel) for rendering one template. Processing [`BYTES_PER_INSTRUCTION`]
/// bytes of data counts as one instruction.
const MAX_RENDER_INSTRUCTIONS: u64 = 1_000_000;
const BYTES_PER_INSTRUCTION: u64 = 64;

/// Stack size of the thread that processes templates. The parser and compiler recurse once per operator in an
/// expression.
const STACK_BYTES: usize = 64 << 20;

/// Filters that check the size of their result against the remaining execution budget before allocating it.
const SIZE_CHECKING_FILTERS: [&str; 4] = ["format", "indent", "join", "replace"];

/// Filters that can format a list or map as a string. That string can be far larger than the original value.
const FORMATTING_FILTERS: [&str; 11] =
    ["capitalize", "e", "escape", "lower", "pprint", "safe", "string", "title", "tojson", "trim", "upper"];

/// Builds a template environment whose filters accept strings of up to `max_value_bytes`.
pub fn build_environment(max_value_bytes: u64) -> Result<Environment<'static>, Error> {
    let mut environment = Environment::new();
    environment.set_syntax(SyntaxConfig::builder().keep_trailing_newline(true).build()?);
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    // The output is not HTML, so never escape it.
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(MAX_RENDER_INSTRUCTIONS));
    environment.set_formatter(move |output, state, value| {
        check_size(std::slice::from_ref(value), max_value_bytes)?;
        let text = match state.auto_escape() {
            _ if value.is_safe() => value.clone(),
            AutoEscape::Json => {
                Value::from_safe_string(make_json_portable(&filters::escape(state, value)?.to_string()))
            }
            AutoEscape::Html => escape_xml_whitespace(&filters::escape(state, &to_json_text(value)?)?)?,
            _ => to_json_text(value)?,
        };
        escape_formatter(output, state, &text)
    });
    for (names, fuel) in [
        (&SIZE_CHECKING_FILTERS[..], max_value_bytes / BYTES_PER_INSTRUCTION),
        (&FORMATTING_FILTERS, MAX_RENDER_INSTRUCTIONS),
    ] {
        let builtins = Arc::new(environment_with_builtin_filters(fuel)?);
        for &name in names {
            let builtins = Arc::clone(&builtins);
            environment.add_filter(name, move |state: &State, args: Rest<ValueOrKwargs>| {
                apply_filter_with_size_limit(&builtins, state, name, &args.into_values(), max_value_bytes)
            });
        }
    }
    let encode_path = move |value: &Value| -> Result<String, Error> {
        check_size(std::slice::from_ref(value), max_value_bytes / 3)?;
        urlencode_path(value)
    };
    environment.add_filter("urlencode_path", encode_path);
    // Jinja's `urlencode` leaves slashes unencoded, which would break a URL whose password contains one.
    environment.add_filter("urlencode", move |value: &Value| {
        encode_path(value).map(|text| text.replace('/', "%2F"))
    });
    environment.add_filter("from_json", from_json);
    environment.add_filter("from_yaml", from_yaml);
    environment.add_filter("to_yaml", move |value: &Value| {
        check_size(std::slice::from_ref(value), max_value_bytes)?;
        to_yaml(value, max_value_bytes)
    });
    environment.add_filter("b64encode", move |value: &Value| {
        check_size(std::slice::from_ref(value), max_value_bytes / 4 * 3)?;
        b64encode(value)
    });
    environment.add_filter("b64decode", b64decode);
    Ok(environment)
}

/// Runs `work` on a thread whose stack is large enough for any template within the nesting limit.
pub fn with_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work)?;
        Ok(thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload)))
    })
}

/// Builds an environment with the unmodified built-in filters. A filter can only run in the context of a
/// template, so the environment has an empty template for each auto-escape mode. The file extension selects
/// the mode.
fn environment_with_builtin_filters(max_instructions: u64) -> Result<Environment<'static>, Error> {
    let mut builtins = Environment::new();
    builtins.set_undefined_behavior(UndefinedBehavior::Strict);
    builtins.set_fuel(Some(max_instructions));
    for name in [".txt", ".html", ".json"] {
        builtins.add_template(name, "")?;
    }
    Ok(builtins)
}

/// Applies a built-in filter unless its arguments or its result would be too large.
fn apply_filter_with_size_limit(
    builtins: &Environment<'_>,
    state: &State,
    name: &str,
    args: &[Value],
    mut max_bytes: u64,
) -> Result<Value, Error> {
    if let ("tojson", [_, options @ ..]) = (name, args) {
        let indent =
            |option: &Value| option.as_usize().or_else(|| option.get_attr("indent").ok()?.as_usize());
        max_bytes /= options.iter().find_map(indent).unwrap_or(1).max(1) as u64;
    }
    check_size(args, max_bytes)?;
    let template = builtins.get_template(match state.auto_escape() {
        AutoEscape::Html => ".html",
        AutoEscape::Json => ".json",
        _ => ".txt",
    })?;
    let mut inner = template.new_state();
    let result = apply_builtin_filter(&mut inner, name, with_input_as_json_text(name, args)?)?;
    state.consume_fuel(inner.fuel_levels().map_or(0, |(consumed, _)| consumed))?;
    Ok(result)
}

/// Applies a built-in filter, and adapts output that is meant for HTML to the parsers of configuration files.
fn apply_builtin_filter(state: &mut State, name: &str, mut args: Vec<Value>) -> Result<Value, Error> {
    // `escape | trim` must still see the line breaks of the original text.
    if matches!(name, "indent" | "replace" | "trim")
        && let Some(input) = args.first().and_then(unescape_xml_whitespace)
    {
        args[0] = input;
        return escape_xml_whitespace(&state.apply_filter(name, &args)?);
    }
    let result = state.apply_filter(name, &args)?;
    let portable_json = || make_json_portable(result.as_str().unwrap_or_default());
    match (name, state.auto_escape()) {
        ("e" | "escape", _) if args.first().is_some_and(Value::is_safe) => Ok(result),
        // Drop the "safe" mark, which would turn a following `escape` off.
        ("tojson", AutoEscape::None) => Ok(portable_json().into()),
        ("tojson", _) | ("e" | "escape", AutoEscape::Json) => Ok(Value::from_safe_string(portable_json())),
        ("e" | "escape", _) => escape_xml_whitespace(&result),
        _ => Ok(result),
    }
}

/// Converts the input of a filter that treats it as text, so that the filter sees what `{{ input }}` would
/// write.
fn with_input_as_json_text(filter: &str, args: &[Value]) -> Result<Vec<Value>, Error> {
    let mut args = args.to_vec();
    match (filter, args.first_mut()) {
        // Existing templates use `replace` to convert `True` and `None` themselves.
        ("tojson" | "pprint" | "replace", _) | (_, None) => {}
        ("join", Some(items)) if matches!(items.kind(), ValueKind::Seq | ValueKind::Iterable) => {
            let texts = items.try_iter()?.map(|item| to_json_text(&item));
            *items = texts.collect::<Result<Vec<_>, _>>()?.into();
        }
        ("join", _) => {}
        (_, Some(input)) => *input = to_json_text(input)?,
    }
    Ok(args)
}

/// Fails if the values would exceed `max_bytes` when formatted. Does not allocate the formatted string.
fn check_size(values: &[Value], max_bytes: u64) -> Result<(), Error> {
    struct LimitedWriter(u64);

    impl Write for LimitedWriter {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0 = self.0.checked_sub(text.len() as u64).ok_or(fmt::Error)?;
            Ok(())
        }
    }

    let mut writer = LimitedWriter(max_bytes);
    values.iter().try_for_each(|value| write!(writer, "{value}")).map_err(|_| ErrorKind::OutOfFuel.into())
}
