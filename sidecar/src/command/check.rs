//! `sidecar check`: validates a configuration file and, with `--online`, the stores it refers to. Prints the
//! problems or a summary.

use std::{
    io::{self, Write},
    net::SocketAddr,
    path::Path,
    process::ExitCode,
};

use crds::config::FileSource;
use sidecar_core::config::{
    ConfigWithWarnings, RuntimeConfig, ValidatedListener, load_strict,
    source::{ConfigUpdate, file},
};

use super::default_admin_address;
use crate::{
    preflight::{loops, stores},
    runtime::check::validate_files,
};

/// Prints errors and warnings to `err`, and a summary of a valid file to `out`. `admin` is the admin address
/// of the sidecar that will use the file.
pub(super) fn check(
    path: &Path,
    admin: Option<SocketAddr>,
    online: bool,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<ExitCode> {
    let document = match file::read(path) {
        ConfigUpdate::Found { document, .. } => document,
        ConfigUpdate::Missing { description: missing, .. } => {
            writeln!(err, "{missing}")?;
            return Ok(ExitCode::FAILURE);
        }
    };
    let admin = admin.unwrap_or_else(default_admin_address);
    let (config, problems, warnings) = match load_strict(&document.bytes, admin) {
        Ok(ConfigWithWarnings { config, mut warnings }) => {
            let text = String::from_utf8_lossy(&document.bytes);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let mut problems = validate_files(&text, &config)?;
            if online && problems.is_empty() {
                problems = runtime.block_on(stores::check(&text, &config));
            }
            warnings.extend(runtime.block_on(loops::check(&text, &config, online)));
            (Some(config), problems, warnings)
        }
        Err(rejected) => (None, rejected.problems, rejected.warnings),
    };
    for problem in &problems {
        writeln!(err, "{}", problem.display_in_file(&document.name))?;
    }
    for warning in &warnings {
        writeln!(err, "warning: {}", warning.display_in_file(&document.name))?;
    }
    let Some(config) = config.filter(|_| problems.is_empty()) else { return Ok(ExitCode::FAILURE) };
    writeln!(out, "OK: {}", document.name)?;
    print_summary(&config, out)?;
    Ok(ExitCode::SUCCESS)
}

fn print_summary(config: &RuntimeConfig, out: &mut dyn Write) -> io::Result<()> {
    for listener in config.listeners() {
        let captured =
            listener.captured_name_and_port().map(|(name, port)| format!("{name}:{port}, a captured name"));
        let name = listener.name();
        let address = captured.unwrap_or_else(|| listener.socket_address().to_string());
        match listener {
            ValidatedListener::Http(http) => {
                let kind = if http.tls.is_some() { "https" } else { "http" };
                write!(out, "  {kind} listener {name} on {address}")?;
                for (label, by_route) in [("sites in failover order", false), ("sites only by route", true)] {
                    let sites = http.sites.iter().filter(|site| site.settings.only_by_route == by_route);
                    let sites: Vec<&str> = sites.map(|site| site.name.as_str()).collect();
                    if !sites.is_empty() {
                        write!(out, ", {label}: {}", sites.join(", "))?;
                    }
                }
                writeln!(out)?;
            }
            ValidatedListener::Tcp(_) => writeln!(out, "  tcp listener {name} on {address}")?,
            ValidatedListener::Udp(_) => writeln!(out, "  udp listener {name} on {address}")?,
            ValidatedListener::Kv(_) | ValidatedListener::MeshEntry(_) => {
                writeln!(out, "  {name} on {address}")?
            }
        }
    }
    for item in config.files().iter().flat_map(|files| &files.items) {
        match item.source() {
            Some(FileSource::Key(key)) => writeln!(out, "  file {} from key {key}", item.settings.path)?,
            Some(FileSource::File(file)) => writeln!(out, "  file {} from {file}", item.settings.path)?,
            Some(FileSource::Template(template)) => {
                let names: Vec<&str> = template.values.iter().map(|value| value.name.as_str()).collect();
                writeln!(out, "  file {} from a template with {}", item.settings.path, names.join(", "))?;
            }
            None => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_order_omits_route_only_sites() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let site = |name: &str, more: &str| {
            format!("  - {{name: {name}, backends: [{{addresses: ['127.0.0.1:9']}}]{more}}}\n")
        };
        let sites = [site("one", ""), site("next", ", onlyByRoute: true"), site("two", "")].concat();
        std::fs::write(file.path(), format!("http:\n- name: web\n  port: 8080\n  sites:\n{sites}")).unwrap();
        let mut out = Vec::new();
        let mut err = Vec::new();
        assert_eq!(check(file.path(), None, false, &mut out, &mut err).unwrap(), ExitCode::SUCCESS);
        let out = String::from_utf8(out).unwrap();
        let err = String::from_utf8(err).unwrap();
        assert!(
            out.ends_with(", sites in failover order: one, two, sites only by route: next\n"),
            "{out}{err}"
        );
    }

    #[test]
    fn rejects_listener_on_admin_port() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "http:\n- name: web\n  port: 15470\n  sites: [{name: s, backends: [{addresses: ['127.0.0.1:9']}]}]\n";
        std::fs::write(file.path(), text).unwrap();
        for (admin, code) in [
            (None, ExitCode::FAILURE),
            (Some("127.0.0.1:15470"), ExitCode::FAILURE),
            (Some("127.0.0.1:15471"), ExitCode::SUCCESS),
        ] {
            let address = admin.map(|address| address.parse().unwrap());
            let actual = check(file.path(), address, false, &mut Vec::new(), &mut Vec::new()).unwrap();
            assert_eq!(actual, code, "{admin:?}");
        }
    }
}
