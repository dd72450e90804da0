//! Maps each string pattern in the schema to a parser that validates the string and suggests a remedy.

use std::{str::FromStr, sync::LazyLock};

use crds::{
    config::{
        ACCOUNT_NAME_PATTERN, AWS_NAME_PATTERN, CORS_ORIGIN_PATTERN, CorsOrigin, GRPC_METHOD_PATTERN,
        GRPC_NAME_PATTERN, HEADER_PATTERN, HOST_PATTERN, METHOD_PATTERN, PORT_NAME_PATTERN,
        PRINTABLE_PATTERN, ROLE_ARN_PATTERN, ROUTE_PATH_PATTERN, TEMPLATE_VARIABLE_PATTERN,
    },
    units::{
        AccountPattern, AddressPattern, BucketName, ByteSize, CallerPattern, DnsName, Duration, FileMode,
        FilePath, HexBytes, HttpUrl, IpNetwork, ListenAddress, PathGlob, PathPrefix, RedirectHost,
        ServerNamePattern, StatusRange, ValueError,
    },
};
use serde_json::Value;

pub(super) static DURATION_PATTERN: LazyLock<Option<String>> = LazyLock::new(schema_pattern::<Duration>);

pub(super) type StringValidator = fn(&str) -> Result<(), ValueError>;

/// Returns the validator for the `pattern` of a string schema.
pub(super) fn validator_for(schema: &Value) -> Option<StringValidator> {
    static VALIDATORS: LazyLock<Vec<(Option<String>, StringValidator)>> = LazyLock::new(|| {
        vec![
            (schema_pattern::<AccountPattern>(), validate_parsed::<AccountPattern>),
            (schema_pattern::<AddressPattern>(), validate_parsed::<AddressPattern>),
            (schema_pattern::<BucketName>(), validate_parsed::<BucketName>),
            (schema_pattern::<ByteSize>(), validate_parsed::<ByteSize>),
            (schema_pattern::<CallerPattern>(), validate_parsed::<CallerPattern>),
            (DURATION_PATTERN.clone(), validate_parsed::<Duration>),
            (schema_pattern::<DnsName>(), validate_parsed::<DnsName>),
            (schema_pattern::<FileMode>(), validate_parsed::<FileMode>),
            (schema_pattern::<FilePath>(), validate_parsed::<FilePath>),
            (schema_pattern::<HexBytes>(), validate_parsed::<HexBytes>),
            (schema_pattern::<HttpUrl>(), validate_parsed::<HttpUrl>),
            (schema_pattern::<ListenAddress>(), validate_parsed::<ListenAddress>),
            (schema_pattern::<IpNetwork>(), validate_parsed::<IpNetwork>),
            (schema_pattern::<PathGlob>(), validate_parsed::<PathGlob>),
            (schema_pattern::<PathPrefix>(), validate_parsed::<PathPrefix>),
            (schema_pattern::<RedirectHost>(), validate_parsed::<RedirectHost>),
            (schema_pattern::<ServerNamePattern>(), validate_parsed::<ServerNamePattern>),
            (schema_pattern::<StatusRange>(), validate_parsed::<StatusRange>),
            (Some("^/[!-~]*$".to_owned()), validate_request_path),
            (Some("^/[!-:<-~]*$".to_owned()), validate_cookie_path),
            (Some("^(/[A-Za-z0-9._~-]+)+$".to_owned()), validate_login_prefix),
            (Some(ACCOUNT_NAME_PATTERN.to_owned()), validate_account_name),
            (Some(GRPC_METHOD_PATTERN.to_owned()), validate_grpc_method),
            (Some(GRPC_NAME_PATTERN.to_owned()), validate_grpc_name),
            (Some(PORT_NAME_PATTERN.to_owned()), validate_port_name),
            (Some(ROLE_ARN_PATTERN.to_owned()), validate_role_arn),
            (Some(ROUTE_PATH_PATTERN.to_owned()), validate_route_path),
            (Some(AWS_NAME_PATTERN.to_owned()), validate_aws_name),
            (Some(CORS_ORIGIN_PATTERN.to_owned()), validate_cors_origin),
            (Some(HEADER_PATTERN.to_owned()), validate_header_name),
            (Some(HOST_PATTERN.to_owned()), validate_host_header),
            (Some(METHOD_PATTERN.to_owned()), validate_method),
            (Some(PRINTABLE_PATTERN.to_owned()), validate_server_name),
            (Some(TEMPLATE_VARIABLE_PATTERN.to_owned()), validate_template_variable_name),
        ]
    });
    let pattern = schema.get("pattern")?.as_str();
    VALIDATORS.iter().find(|(candidate, _)| candidate.as_deref() == pattern).map(|(_, parser)| *parser)
}

fn schema_pattern<T: schemars::JsonSchema>() -> Option<String> {
    let schema = schemars::schema_for!(T);
    schema.get("pattern").and_then(Value::as_str).map(str::to_owned)
}

fn validate_parsed<T: FromStr<Err = ValueError>>(text: &str) -> Result<(), ValueError> {
    text.parse::<T>().map(drop)
}

/// Fails with the quoted `text` and the `complaint` about it, unless it is valid.
fn require(is_valid: bool, text: &str, complaint: &str, remedy: &str) -> Result<(), ValueError> {
    let error = || ValueError { message: format!("{text:?} {complaint}"), remedy: remedy.to_owned() };
    if is_valid { Ok(()) } else { Err(error()) }
}

fn validate_cors_origin(text: &str) -> Result<(), ValueError> {
    let remedy = "use a scheme and a host without a path, as in https://*.example.com, or * for all origins";
    require(CorsOrigin::is_valid_pattern(text), text, "is not an origin", remedy)
}

fn validate_method(text: &str) -> Result<(), ValueError> {
    let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || b"_-".contains(&byte);
    let is_valid = text.starts_with(|first: char| first.is_ascii_uppercase()) && text.bytes().all(is_allowed);
    require(is_valid, text, "is not an HTTP method", "use a single uppercase method, such as PUT")
}

fn validate_request_path(text: &str) -> Result<(), ValueError> {
    let is_valid = text.starts_with('/') && text.bytes().all(|byte| byte.is_ascii_graphic());
    let remedy = "use a leading slash and no spaces, as in /health/ready";
    require(is_valid, text, "is not a valid request path", remedy)
}

fn validate_route_path(text: &str) -> Result<(), ValueError> {
    validate_request_path(text)?;
    let is_valid = !text.contains(['?', '#', '"', '<', '>']);
    require(is_valid, text, "contains more than a path", "remove the query and fragment")
}

fn validate_cookie_path(text: &str) -> Result<(), ValueError> {
    validate_request_path(text)?;
    require(!text.contains(';'), text, "is not a valid cookie path", "remove the semicolon")
}

fn validate_login_prefix(text: &str) -> Result<(), ValueError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._~-".contains(&byte);
    let is_segment = |segment: &str| !segment.is_empty() && segment.bytes().all(is_allowed);
    let is_valid = text.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_segment));
    let remedy = "use a path without a trailing slash or special characters, such as /oauth2";
    require(is_valid, text, "is not a valid path prefix", remedy)
}

fn validate_account_name(text: &str) -> Result<(), ValueError> {
    let is_valid =
        text == "*" || crds::names::is_valid_object_name(text) || text.parse::<AccountPattern>().is_ok();
    let remedy = "use NAME, NAMESPACE/NAME, or * for all accounts";
    require(is_valid, text, "is not a valid ServiceAccount name", remedy)
}

fn validate_grpc_name(text: &str) -> Result<(), ValueError> {
    let is_valid = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.".contains(&byte))
        && text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_');
    let remedy = "use an exact name without slashes, as in pay.Pay or Charge";
    require(is_valid, text, "is not a valid gRPC name", remedy)
}

fn validate_grpc_method(text: &str) -> Result<(), ValueError> {
    let is_name = |name| validate_grpc_name(name).is_ok();
    let is_valid = text.split_once('/').is_some_and(|(service, method)| {
        is_name(service) && (method == "*" || is_name(method) && !method.contains('.'))
    });
    require(
        is_valid,
        text,
        "is not a valid gRPC method",
        "write SERVICE/METHOD or SERVICE/*, as in shop.Catalog/GetItem",
    )
}

fn validate_port_name(text: &str) -> Result<(), ValueError> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_valid = text.bytes().all(is_allowed) && text.bytes().any(|byte| byte.is_ascii_lowercase());
    let remedy = "use the name of a container port, or a number without quotes";
    require(is_valid, text, "is not a valid port name", remedy)
}

fn validate_aws_name(text: &str) -> Result<(), ValueError> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_valid = !text.is_empty() && text.bytes().all(is_allowed) && text.trim_matches('-') == text;
    let remedy = "use lowercase, as in eu-central-1 or execute-api";
    require(is_valid, text, "is not a valid AWS region or service", remedy)
}

fn validate_role_arn(text: &str) -> Result<(), ValueError> {
    let parts: Vec<&str> = text.splitn(6, ':').collect();
    let is_name = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
    let is_valid = matches!(parts[..], ["arn", partition, _, _, _, role]
        if !partition.is_empty() && role.strip_prefix("role/").is_some_and(is_name));
    let remedy = "use an ARN such as arn:aws:iam::123456789012:role/orders";
    require(is_valid, text, "is not a valid role ARN", remedy)
}

fn validate_header_name(text: &str) -> Result<(), ValueError> {
    let is_valid = http::HeaderName::from_bytes(text.as_bytes()).is_ok();
    require(is_valid, text, "is not a valid header name", "use the name without a colon, as in X-Tenant")
}

fn validate_host_header(text: &str) -> Result<(), ValueError> {
    let is_valid = text.parse::<http::uri::Authority>().is_ok_and(|host| !host.as_str().contains('@'));
    let remedy = "use a name or address with an optional port, as in s3.example.com:9000";
    require(is_valid, text, "is not a valid host", remedy)
}

fn validate_server_name(text: &str) -> Result<(), ValueError> {
    let has_control = text.bytes().any(|byte| byte.is_ascii_control());
    require(!has_control, text, "is not a valid server name", "remove control characters")
}

fn validate_template_variable_name(text: &str) -> Result<(), ValueError> {
    let is_valid = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && text.starts_with(|first: char| !first.is_ascii_digit());
    let remedy = "use letters, digits and underscores, as in db_host";
    require(is_valid, text, "is not a valid template variable name", remedy)
}
