//! Parses the rendered pages, and compares them with the schemas and with deserialization.

use std::{collections::BTreeMap, fmt::Debug};

use regex::Regex;
use schemars::schema_for;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{description::extract_default, file_reference, policy_reference};
use crate::{
    config::SidecarConfig,
    generate::{cluster_policy_crd, config_schema},
    policy::{SidecarPolicySpec, SidecarPolicyStatus},
    settings::Http2Settings,
    units::ByteSize,
};

const POLICY_PAGE: &str = "policy-reference.md";
const FILE_PAGE: &str = "file-reference.md";
const SPEC: &str = "policy-reference.md#spec";
const CLUSTER_SPEC: &str = "policy-reference.md#clustersidecarpolicyspec";
const STATUS: &str = "policy-reference.md#status";
const FILE_ROOT: &str = "file-reference.md#top-level-fields";

struct Section {
    title: String,
    description: String,
    rows: BTreeMap<String, Row>,
}

struct Row {
    value_type: String,
    /// The section that the type links to, as `FILE#ANCHOR`.
    link: Option<String>,
    /// `None` if the table has no Default column.
    default: Option<String>,
    description: String,
}

/// The sections of both pages, by `FILE#ANCHOR`.
struct References(BTreeMap<String, Section>);

impl References {
    fn parse() -> Self {
        let mut sections = BTreeMap::new();
        for (file, page) in [(POLICY_PAGE, policy_reference()), (FILE_PAGE, file_reference())] {
            for text in page.split("\n##").skip(1) {
                let mut lines = text.lines();
                let title = lines.next().unwrap().trim_matches(['#', ' ', '`']).to_owned();
                let anchor = title.to_lowercase().replace(['.', '[', ']'], "").replace(' ', "-");
                let description = lines.nth(1).unwrap().to_owned();
                let rows = lines.filter_map(|line| parse_row(file, line)).collect();
                let previous =
                    sections.insert(format!("{file}#{anchor}"), Section { title, description, rows });
                assert!(previous.is_none(), "{file} has two sections with the anchor {anchor}");
            }
        }
        Self(sections)
    }

    /// Follows the links along the dotted `path`, and returns the row of its last field.
    fn row(&self, root: &str, path: &str) -> &Row {
        match path.split_once('.') {
            Some((field, rest)) => self.row(self.0[root].rows[field].link.as_ref().unwrap(), rest),
            None => &self.0[root].rows[path],
        }
    }

    fn rows(&self) -> impl Iterator<Item = (String, &Row)> {
        self.0.values().flat_map(|section| {
            section.rows.iter().map(|(name, row)| (format!("{}.{name}", section.title), row))
        })
    }
}

fn parse_row(file: &str, line: &str) -> Option<(String, Row)> {
    let cells: Vec<&str> = line.strip_prefix("| `")?.strip_suffix(" |")?.split(" | ").collect();
    let link = cells[1].split_once("](").map(|(_, target)| target.trim_end_matches(')'));
    let row = Row {
        value_type: cells[1].to_owned(),
        link: link.map(|link| if link.starts_with('#') { format!("{file}{link}") } else { link.to_owned() }),
        default: (cells.len() == 4).then(|| cells[2].to_owned()),
        description: cells[cells.len() - 1].to_owned(),
    };
    Some((cells[0].trim_end_matches('`').to_owned(), row))
}

/// Returns the schema of a field's value, or of its items if it is a list.
fn value_schema<'a>(schema: &'a Value, root: &'a Value) -> &'a Value {
    if let Some(reference) = schema["$ref"].as_str() {
        return root.pointer(&reference[1..]).unwrap();
    }
    let optional = (schema["anyOf"][1]["type"] == "null").then(|| &schema["anyOf"][0]);
    schema.get("items").or(optional).map_or(schema, |inner| value_schema(inner, root))
}

fn plain_text(markdown: &str) -> String {
    markdown.replace(['`', '\\'], "").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Asserts that the section at `link` describes `object`, and likewise for every link in its table.
fn assert_describes(references: &References, link: &str, object: &Value, root: &Value) {
    let section = &references.0[link];
    let description = object["description"].as_str().unwrap_or_else(|| panic!("{link} needs a doc comment"));
    assert_eq!(plain_text(&section.description), plain_text(description), "{link}");
    let properties = object["properties"].as_object().unwrap();
    assert!(section.rows.keys().eq(properties.keys()), "{link} lists the wrong fields");
    for (name, property) in properties {
        let row = &section.rows[name];
        let text =
            property["description"].as_str().unwrap_or_else(|| panic!("{link}: {name} needs a doc comment"));
        let (text, _) = extract_default(&plain_text(text));
        assert!(plain_text(&row.description).starts_with(&text), "{link}: {name} has the wrong description");
        let value = value_schema(property, root);
        match &row.link {
            Some(link) => assert_describes(references, link, value, root),
            None => assert!(
                value.get("properties").is_none() || row.value_type.contains("Kubernetes"),
                "{link}: {name} has no link"
            ),
        }
    }
}

#[test]
fn every_link_opens_the_type_of_its_field() {
    let references = References::parse();
    for (link, schema) in [
        (SPEC, schema_for!(SidecarPolicySpec).to_value()),
        (STATUS, schema_for!(SidecarPolicyStatus).to_value()),
        (FILE_ROOT, config_schema()),
    ] {
        assert_describes(&references, link, &schema, &schema);
    }
}

#[test]
fn shared_types_have_their_own_name() {
    let references = References::parse();
    for (path, title) in [
        ("http.tls.certificateSecret", "SecretReference"),
        ("http.authentication.oidc.clientSecret", "SecretReference"),
        ("http.sites.tls.caSecret", "CaSecretReference"),
        ("http.sites.backends.service", "ServiceReference"),
        ("injection.resources.requests", "ResourceAmounts"),
    ] {
        assert_eq!(references.0[references.row(SPEC, path).link.as_ref().unwrap()].title, title, "{path}");
    }
}

#[test]
fn every_crd_field_is_documented() {
    fn assert_documented(references: &References, root: &str, path: &str, schema: &Value) {
        if references.row(root, path).link.is_some() {
            for (name, property) in value_schema(schema, schema)["properties"].as_object().unwrap() {
                assert_documented(references, root, &format!("{path}.{name}"), property);
            }
        }
    }
    let references = References::parse();
    let crd = cluster_policy_crd().unwrap();
    let spec = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
    for (name, property) in spec["properties"].as_object().unwrap() {
        let root = if references.0[SPEC].rows.contains_key(name) { SPEC } else { CLUSTER_SPEC };
        assert_documented(&references, root, name, property);
    }
}

#[test]
fn identical_types_link_to_policy_reference() {
    let references = References::parse();
    assert_eq!(references.row(FILE_ROOT, "http.health").link, references.row(SPEC, "http.health").link);
    assert_eq!(references.row(FILE_ROOT, "http.tls").link.as_deref(), Some("file-reference.md#httptls"));
}

#[test]
fn shared_types_keep_field_path_anchors() {
    assert!(policy_reference().contains("<a id=\"spechttpsitestls\"></a>\n\n### `BackendTls`"));
}

#[test]
fn stated_defaults_are_in_default_column() {
    let statement = Regex::new("(?i)defaults? (to|is)|by default|the default|unset means").unwrap();
    for (field, row) in References::parse().rows() {
        assert!(
            row.default.as_deref() != Some("") || !statement.is_match(&row.description),
            "{field}: state the default in a sentence of the form \"Defaults to X.\""
        );
    }
}

#[test]
fn ranges_are_meaningful() {
    for (field, row) in References::parse().rows().filter(|(_, row)| row.description.contains("Range: ")) {
        assert!(row.value_type.starts_with("integer"), "{field} is not a number");
        for range in ["0 to 65535.", "2147483647", "4294967295", "999999999"] {
            assert!(!row.description.contains(range), "{field} shows the range of its integer type");
        }
    }
}

/// Returns a value that matches `schema` and has only the required fields.
fn minimal_value(schema: &Value, root: &Value) -> Value {
    const SAMPLES: [&str; 6] = ["abc", "http://abc", "/abc", "1s", "abc/abc", "10.0.0.1:80"];
    let value = value_schema(schema, root);
    if schema.get("items").is_some() {
        json!([minimal_value(value, root)])
    } else if let Some(properties) = value["properties"].as_object() {
        let required = value["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
        // A backend needs one source, which its schema cannot express.
        let source = properties.contains_key("addresses").then_some("addresses");
        required.chain(source).map(|name| (name, minimal_value(&properties[name], root))).collect()
    } else if let Some(variant) = value["enum"].get(0) {
        variant.clone()
    } else if value["type"] == "string" {
        let pattern = Regex::new(value["pattern"].as_str().unwrap_or_default()).unwrap();
        json!(SAMPLES.iter().find(|sample| pattern.is_match(sample)).unwrap())
    } else {
        json!(1)
    }
}

/// Checks the Default column of the section at `link`, and of the sections below it. `document` is a valid
/// `T` that has the section's object at `pointer`.
fn assert_defaults_match<T: DeserializeOwned + PartialEq + Debug>(
    references: &References,
    link: &str,
    (object, root): (&Value, &Value),
    (document, pointer): (&Value, &str),
) {
    let parse = |document: &Value| serde_json::from_value::<T>(document.clone());
    let with_field = |name: &str, value: Value| {
        let mut document = document.clone();
        let fields = document.pointer_mut(pointer).unwrap().as_object_mut().unwrap();
        if value.is_object() {
            // A backend has only one source.
            fields.remove("addresses");
        }
        fields.insert(name.to_owned(), value);
        document
    };
    let implicit = parse(document).unwrap_or_else(|error| panic!("{pointer}: {error}"));
    for (name, row) in &references.0[link].rows {
        let property = &object["properties"][name];
        let default = row.default.as_deref().unwrap();
        let is_option = property["type"][1] == "null" || property["anyOf"][1]["type"] == "null";
        if !is_option && default.is_empty() {
            // These fields deserialize to a value that their schema rejects, which stands for "unset".
            let has_no_default = property["minItems"] == 1
                || name == "port"
                || name == "sealKeyFile"
                || property["enum"] == json!([true]);
            assert!(has_no_default, "{pointer}/{name}: add \"Defaults to `VALUE`.\" to the doc comment");
        }
        // The defaults of an `Option` and of `scopes` are applied after deserialization.
        if let Some(literal) = parse_literal(default).filter(|_| !is_option && name != "scopes") {
            let explicit = parse(&with_field(name, literal));
            assert_eq!(
                explicit.as_ref().ok(),
                Some(&implicit),
                "{pointer}/{name} does not default to {default}"
            );
        }
        if let Some(link) = &row.link {
            let document = with_field(name, minimal_value(property, root));
            let pointer =
                format!("{pointer}/{name}{}", if property.get("items").is_some() { "/0" } else { "" });
            assert_defaults_match::<T>(
                references,
                link,
                (value_schema(property, root), root),
                (&document, &pointer),
            );
        }
    }
}

/// Parses a Default cell that consists of one code span.
fn parse_literal(cell: &str) -> Option<Value> {
    let text = cell.strip_prefix('`')?.strip_suffix('`').filter(|text| !text.contains('`'))?;
    Some(serde_yaml::from_str(text).unwrap())
}

#[test]
fn policy_defaults_match_deserialization() {
    let schema = schema_for!(SidecarPolicySpec).to_value();
    assert_defaults_match::<SidecarPolicySpec>(
        &References::parse(),
        SPEC,
        (&schema, &schema),
        (&json!({}), ""),
    );
}

#[test]
fn file_defaults_match_deserialization() {
    let schema = config_schema();
    assert_defaults_match::<SidecarConfig>(
        &References::parse(),
        FILE_ROOT,
        (&schema, &schema),
        (&json!({}), ""),
    );
}

#[test]
fn http2_defaults_match_accessors() {
    let references = References::parse();
    let default = |name: &str| {
        parse_literal(references.row(SPEC, &format!("http.http2.{name}")).default.as_ref().unwrap()).unwrap()
    };
    let bytes = |name: &str| serde_json::from_value::<ByteSize>(default(name)).unwrap().bytes();
    let settings = Http2Settings::default();
    assert_eq!(default("maxConcurrentStreams"), settings.max_concurrent_streams());
    assert_eq!(default("backendMaxConcurrentStreams"), settings.backend_max_concurrent_streams());
    assert_eq!(bytes("streamWindow"), u64::from(settings.stream_window()));
    assert_eq!(bytes("connectionWindow"), u64::from(settings.connection_window()));
    assert_eq!(default("pingTimeout"), format!("{}s", settings.ping_timeout().as_secs()));
}

#[test]
fn rules_have_condition_and_prescriptive_message() {
    fn collect_rules<'a>(schema: &'a Value, rules: &mut Vec<&'a Value>) {
        match schema {
            Value::Object(members) if members.contains_key("rule") => rules.push(schema),
            Value::Object(members) => members.values().for_each(|member| collect_rules(member, rules)),
            Value::Array(items) => items.iter().for_each(|item| collect_rules(item, rules)),
            _ => {}
        }
    }
    let schema = schema_for!(SidecarPolicySpec).to_value();
    let mut rules = Vec::new();
    collect_rules(&schema, &mut rules);
    assert!(rules.len() > 70, "found only {} rules", rules.len());
    for rule in rules {
        let message = rule["message"].as_str().unwrap();
        assert!(rule["refusedIf"].is_string(), "add refusedIf to the rule with the message: {message}");
        // A validation error must state the requirement, or it could be misread as describing the current
        // state.
        let keywords =
            ["must", "need", "required", "cannot", "allowed", "only", "reserved", "write", "remove"];
        assert!(
            keywords.iter().any(|word| message.contains(word)),
            "message must state a requirement: {message}"
        );
    }
}
