//! Deserializes a configuration and checks all validation rules. If parsing or deserialization fails, a
//! slower pass collects all errors with their line numbers.

use std::net::SocketAddr;

use crds::{config::SidecarConfig, empty_settings};
use encoding_rs::UTF_8;
use serde::Deserialize;
use serde_json::Value;

use super::{
    InvalidConfig, Problem, blocked_parts::empty_blocked_parts, check_nesting, diagnose,
    empty_feature_warning, file_items, find_ineffective_settings, lines::LineIndex, listeners::ListenerSet,
    mesh, rules, schema_check, sockets, yaml,
};

/// Maximum size of a configuration in bytes, which is also the size limit of a ConfigMap.
pub const MAX_CONFIG_BYTES: usize = 1024 * 1024;

/// Validates configurations. Creating one takes about a millisecond, because it generates the schema.
#[derive(Debug, derive_ctor::ctor)]
pub struct Validator {
    #[ctor(expr(crds::generate::config_schema()))]
    schema: Value,
    /// The address of the sidecar's admin endpoints, which no listener may use.
    admin_address: SocketAddr,
    #[ctor(default)]
    template_errors_are_warnings: bool,
}

/// A configuration that passed validation, with any warnings.
#[derive(Debug, Clone, PartialEq)]
pub struct ValidatedConfig {
    pub config: SidecarConfig,
    /// The warnings, in file order.
    pub warnings: Vec<Problem>,
    /// Fields that a newer operator has written. The part that has one must keep its previous configuration.
    pub unknown_fields: Vec<Problem>,
}

impl Validator {
    /// Downgrades template errors to warnings, because a sidecar must be able to start from a stored
    /// configuration that has them.
    #[must_use]
    pub fn with_template_errors_as_warnings(self) -> Self {
        Self { template_errors_are_warnings: true, ..self }
    }

    pub fn validate(&self, bytes: &[u8]) -> Result<ValidatedConfig, InvalidConfig> {
        let schema = &self.schema;
        let admin = self.admin_address;
        let text = &*decode_config_file(bytes)?;
        check_nesting(text).map_err(|error| {
            let problem = Problem::new(error.to_string(), "close the brackets that are open at this line");
            invalid_config(Some(error.line), problem)
        })?;
        let mut value = match yaml::parse(text) {
            Ok(value) => value,
            Err(error) => {
                return Err(match yaml::parse_lenient(text) {
                    // The strict parse failed on a duplicate key. Report it together with all other errors.
                    Ok(value) => diagnose::diagnose_undecodable(schema, text, &value, admin),
                    Err(_) => syntax_error(&error),
                });
            }
        };
        if value.get("spec").is_some() {
            let problem = Problem::for_field(
                "spec",
                "this is a Kubernetes object, not a configuration file",
                "apply it with kubectl, or keep only the contents of its spec and replace Services with \
                 addresses or DNS names",
            );
            return Err(invalid_config(LineIndex::parse(text).find_line("spec"), problem));
        }
        let mut findings = schema_check::SchemaFindings::check(schema, text, &value);
        if !findings.unknown_fields.is_empty() {
            empty_blocked_parts(&mut value, &findings.unknown_fields);
            findings.problems = schema_check::SchemaFindings::check(schema, text, &value).problems;
        }
        let Ok(mut config) = SidecarConfig::deserialize(&value) else {
            return Err(diagnose::diagnose_undecodable(schema, text, &value, admin));
        };
        let mut problems = rules::check_listeners(&ListenerSet::from(&config), admin);
        problems.extend(sockets::check_missing_ports(&value));
        problems.extend(rules::check_identity_issuer_uses_https(&value));
        problems.extend(config.aws_credentials.iter().filter_map(rules::check_aws_credentials));
        problems.extend(config.mesh.iter().flat_map(mesh::check_mesh));
        if let Some(mesh) = config.mesh.as_mut().filter(|_| config.policy.is_none()) {
            if mesh.access.has_rules() {
                mesh.access.written_mode.get_or_insert(crds::config::MeshMode::Strict);
            }
            // A policy's status warns about these instead, so that they cannot delay a revocation.
            problems.extend(mesh::check_requests(&mesh.access));
        }
        problems.extend(config.files.iter().flat_map(file_items::check_files));
        let mut template_errors: Vec<_> = config.files.iter().flat_map(file_items::check_templates).collect();
        // A policy's status warns about these instead.
        if config.policy.is_none() {
            template_errors.extend(config.files.iter().flat_map(file_items::find_latent_template_errors));
        }
        if !self.template_errors_are_warnings {
            problems.append(&mut template_errors);
        }
        if !problems.is_empty() || !findings.problems.is_empty() {
            return Err(diagnose::merge_into_invalid_config(text, problems, findings));
        }
        let mut warnings = findings.custom_fields;
        warnings.extend(findings.unknown_fields.iter().take(schema_check::MAX_PROBLEMS).cloned());
        warnings.extend(template_errors);
        warnings.extend(warn_about_empty_features(value));
        // A policy's status has these warnings, with the paths that its author wrote.
        if config.policy.is_none() {
            warnings.extend(find_ineffective_settings(&config));
        }
        if config.listeners().next().is_none()
            && config.kv.is_none()
            && config.files.is_none()
            && config.mesh.is_none()
            && config.aws_credentials.is_none()
        {
            warnings.push(Problem::for_field(
                "http",
                "there are no listeners, so the sidecar does nothing",
                "add a listener under http, tcp or udp",
            ));
        }
        if !warnings.is_empty() {
            LineIndex::parse(text).assign_lines(&mut warnings);
        }
        Ok(ValidatedConfig { config, warnings, unknown_fields: findings.unknown_fields })
    }

    /// Validates only the policy reference and the mesh's mode and rules, and returns a configuration that has
    /// nothing else. Returns `None` if there is no mesh, or if an error may affect its rules.
    pub fn validate_mesh_access(&self, bytes: &[u8]) -> Option<ValidatedConfig> {
        let text = decode_config_file(bytes).ok()?;
        check_nesting(&text).ok()?;
        let excerpt = mesh::extract_access(yaml::parse(&text).ok()?)?;
        self.validate(excerpt.to_string().as_bytes()).ok()
    }
}

/// Applies the check for a policy's spec, whose settings have the same paths.
fn warn_about_empty_features(config: Value) -> Vec<Problem> {
    let policy = Value::from_iter([("spec", config)]);
    let features = empty_settings::find_features(&policy, &policy).into_iter();
    features.map(|path| empty_feature_warning(path.trim_start_matches("spec."))).collect()
}

fn decode_config_file(bytes: &[u8]) -> Result<String, InvalidConfig> {
    if bytes.len() > MAX_CONFIG_BYTES {
        let message = format!("the file has {} bytes, but the limit is {MAX_CONFIG_BYTES}", bytes.len());
        return Err(invalid_config(None, Problem::new(message, "make it smaller")));
    }
    let mut bytes = bytes.to_vec();
    // A tool that adds a final newline to a UTF-16 file from PowerShell writes only the first of its two bytes.
    if matches!(bytes[..], [0xff, 0xfe, .., b'\n']) && bytes.len() % 2 == 1 {
        bytes.push(0);
    }
    // A byte order mark, which Windows editors and shells write, overrides the encoding.
    let (text, encoding, is_malformed) = UTF_8.decode(&bytes);
    if is_malformed {
        let line = text.lines().position(|line| line.contains(char::REPLACEMENT_CHARACTER));
        let problem = Problem::new(format!("the file is not {}", encoding.name()), "save it as UTF-8");
        return Err(invalid_config(line.map(|index| index + 1), problem));
    }
    if text.trim().is_empty() {
        let problem = Problem::new("the file is empty", "add at least one listener under http, tcp or udp");
        return Err(invalid_config(None, problem));
    }
    Ok(text.into_owned())
}

fn syntax_error(error: &serde_yaml::Error) -> InvalidConfig {
    let remedy = "check the indentation, colons and brackets on this line and the previous one";
    let problem = Problem::new(format!("invalid YAML: {error}"), remedy);
    invalid_config(error.location().map(|location| location.line()), problem)
}

fn invalid_config(line: Option<usize>, problem: Problem) -> InvalidConfig {
    InvalidConfig { problems: vec![Problem { line, ..problem }], warnings: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_in_mesh_rules_fail_closed() {
        let validator = Validator::new(([127, 0, 0, 1], 15470).into());
        let policy = "policy: {namespace: shop, name: mesh, generation: 1}";
        for (request, loads_by_hand, loads_from_operator) in [
            ("{method: POST, grpcMethod: {service: pay.Pay}}", true, true),
            ("{}", false, true),
            ("{path: {type: RegularExpression, value: (}}", false, true),
            ("{method: GET, pth: {value: /a}}", false, false),
            ("{path: {vaule: /a}}", false, false),
            ("{grpcMethod: {service: /pay.Pay}}", false, false),
            ("", false, false),
        ] {
            let rule = format!("{{to: [shop/a], from: [./*], ports: [http, 80], requests: [{request}]}}");
            let loads = |rest: &str| {
                let text = format!("mesh: {{allow: [{rule}]}}\n{rest}");
                validator
                    .validate_mesh_access(text.as_bytes())
                    .is_some_and(|valid| valid.unknown_fields.is_empty())
            };
            assert_eq!((loads(""), loads(policy)), (loads_by_hand, loads_from_operator), "{request}");
            assert!(!loads("default: Deny"), "a misplaced default was ignored");
        }
    }

    #[test]
    fn empty_guard_is_rejected_and_empty_feature_only_warns() {
        let validator = Validator::new(([127, 0, 0, 1], 15470).into());
        let validate = |line: &str| {
            let sites = "sites: [{name: main, backends: [{addresses: ['10.0.0.1:80']}]}]";
            validator.validate(format!("http:\n- name: web\n  port: 8000\n  {line}\n  {sites}\n").as_bytes())
        };
        for (line, path) in [
            ("authentication:", "authentication"),
            ("authentication: {apiKeys: {file: /k}, allow: []}", "authentication.allow"),
            (
                "authentication: {apiKeys: {file: /k}, public: [{method: GET, path: {}}]}",
                "authentication.public[0].path",
            ),
            ("tls: {selfSigned: {hosts: [a]}, clientCa: }", "tls.clientCa"),
            ("routes: []", "routes"),
        ] {
            let problems = validate(line).unwrap_err().problems;
            let found: Vec<_> = problems.iter().map(|problem| (problem.line, problem.path.clone())).collect();
            assert_eq!(found, [(Some(4), format!("http[0].{path}"))], "{line}");
            assert_eq!(problems[0].remedy, "set or remove this key");
        }
        assert!(validate("authentication: {apiKeys: {file: /k}, public: []}").is_ok());
        let warnings = validate("accessLog:").unwrap().warnings;
        assert!(
            matches!(&warnings[..], [warning] if warning.remedy.contains("accessLog: {}")),
            "{warnings:?}"
        );
    }

    #[test]
    fn malformed_text_is_rejected_with_its_line() {
        for (bytes, expected) in [
            (&b"a: 1\nb: \xe4\n"[..], "the file is not UTF-8"),
            (b"\xff\xfea\0\n\0\0\xd8b\0", "the file is not UTF-16LE"),
            (b"\xff\xfea\0\n\0b", "the file is not UTF-16LE"),
            (b"\xfe\xff\0a\0\n\0", "the file is not UTF-16BE"),
        ] {
            let problem = &decode_config_file(bytes).unwrap_err().problems[0];
            assert_eq!((problem.line, problem.message.as_str()), (Some(2), expected));
            assert_eq!(problem.remedy, "save it as UTF-8");
        }
    }

    #[test]
    fn utf16_may_end_in_a_one_byte_newline() {
        assert_eq!(decode_config_file(b"\xff\xfea\0\r\0\n\0\n").unwrap(), "a\r\n\n");
    }
}
