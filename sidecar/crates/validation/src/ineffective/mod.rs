//! Finds valid settings that have no effect, or cannot work, in combination with others. `sidecar check`,
//! `kubectl sidecar check` and a policy's status all report these warnings.
//!
//! They are not errors, because stored configurations must stay valid. A field at its default counts as unset.

mod authentication;
mod backends;
mod cache;
mod files;
mod http;
mod l4;
mod mesh;
mod oauth2_proxy;
mod routes;

use crds::config::{AwsCredentials, SidecarConfig};

use super::{Problem, field_scope::FieldScope};

/// Returns a warning for each setting of `config` that has no effect or cannot work.
pub fn find_ineffective_settings(config: &SidecarConfig) -> Vec<Problem> {
    let mut warnings = Vec::new();
    for (index, listener) in config.http.iter().enumerate() {
        let scope = &mut FieldScope::new(format!("http[{index}]"), &mut warnings);
        http::check_listener(listener, scope);
        routes::check_routes(listener, scope);
        authentication::check_authentication(listener, scope);
        cache::check_cache(listener, &mut scope.field("cache"));
    }
    for (index, listener) in config.tcp.iter().enumerate() {
        l4::check_tcp(listener, &mut FieldScope::new(format!("tcp[{index}]"), &mut warnings));
    }
    for (index, listener) in config.udp.iter().enumerate() {
        l4::check_udp(listener, &mut FieldScope::new(format!("udp[{index}]"), &mut warnings));
    }
    config.listeners().for_each(|listener| backends::check_sources(&listener, &mut warnings));
    for (index, item) in config.files.iter().flat_map(|files| &files.items).enumerate() {
        let scope = &mut FieldScope::new(format!("files.items[{index}]"), &mut warnings);
        files::check_item(item, config.kv.is_some(), scope);
    }
    if let Some(store) = config.kv.as_ref().filter(|store| store.peers.is_none()) {
        let fields = [("digestKey", store.digest_key.is_some())];
        FieldScope::new("kv", &mut warnings).report_unused(&fields, "without peers", "add peers");
    }
    if let Some(mesh) = &config.mesh {
        warnings.extend(crate::mesh::check_requests(&mesh.access));
        mesh::check_access(&mesh.access, &mut FieldScope::new("mesh", &mut warnings));
    }
    if let Some(credentials) = &config.aws_credentials {
        check_aws_credentials(credentials, &mut FieldScope::new("awsCredentials", &mut warnings));
    }
    warnings
}

/// Returns the warning for an [empty feature key](crds::empty_settings::find_features) at `path`.
pub fn empty_feature_warning(path: &str) -> Problem {
    Problem::for_field(path, "the key is empty, so the feature is off", crds::empty_settings::remedy(path))
}

fn check_aws_credentials(credentials: &AwsCredentials, scope: &mut FieldScope<'_>) {
    match &credentials.settings.sts {
        Some(url) if !url.is_secure() => {
            let fields = [("caFile", credentials.ca_file.is_some())];
            scope.report_unused(&fields, "with an http URL in sts", "use an https URL");
        }
        None if credentials.settings.role_arn.is_none() => {
            let remedy = "set roleArn, or set sts to another service";
            scope.field("roleArn").report("AWS issues no credentials without a role", remedy);
        }
        _ => {}
    }
}
