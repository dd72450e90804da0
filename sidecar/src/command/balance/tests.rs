//! Golden-file tests. Each command line in `tests/balance/*.args` must produce the recorded configuration or
//! one-line error. `UPDATE_GOLDEN=1` regenerates the files.

use std::{fs, path::Path};

use crds::config::TlsVersion;
use sidecar_core::config::ValidatedListener;

use super::{
    config::{HostEnvironment, build_config},
    secret::{CacheKeyPaths, SecretFiles, SecretPaths},
};
use crate::command::{SidecarCommand, SidecarSubcommand};

fn host_info() -> HostEnvironment {
    let path = |number: u32| format!("/proc/self/fd/{number}");
    let cache = CacheKeyPaths { access_key: path(6), secret_key: path(7), encryption_key: path(8) };
    HostEnvironment {
        supports_ipv6: true,
        secret_paths: SecretPaths { key_password: Some(path(9)), cache_key_paths: Some(cache) },
    }
}

fn render_config_or_error(line: &str) -> String {
    let arguments = line.split_whitespace().map(Into::into);
    let command = match SidecarCommand::parse_by_program_name(arguments) {
        Ok(command) => command,
        Err(error) => return format!("{}\n", super::super::usage::to_single_line(&error.to_string())),
    };
    let SidecarSubcommand::Balance(balance) = command.action else {
        panic!("{line} is not a balance command")
    };
    if let Err(error) = super::build_config_document(&balance, &host_info()) {
        return format!("{error:#}\n");
    }
    serde_yaml::to_string(&build_config(&balance, &host_info()).unwrap()).unwrap()
}

#[test]
fn command_lines_match_golden_files() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/balance");
    let mut files = 0;
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "args") {
            continue;
        }
        files += 1;
        let actual: String = fs::read_to_string(&path)
            .unwrap()
            .lines()
            .map(|line| format!("$ {line}\n{}", render_config_or_error(line)))
            .collect::<Vec<_>>()
            .join("\n");
        let golden = path.with_extension("txt");
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            fs::write(&golden, &actual).unwrap();
        }
        let expected = fs::read_to_string(&golden).unwrap_or_default();
        assert_eq!(actual, expected, "{}: set UPDATE_GOLDEN=1 if the new output is correct", path.display());
    }
    assert!(files >= 2);
}

#[test]
fn binds_ipv4_wildcard_without_ipv6() {
    let command = SidecarCommand::parse_by_program_name(["sidekick", "http://a:1"].map(Into::into)).unwrap();
    let SidecarSubcommand::Balance(balance) = command.action else { panic!("expected the balance command") };
    let config = build_config(&balance, &HostEnvironment::default()).unwrap();
    assert_eq!(config.http[0].socket_address().to_string(), "0.0.0.0:8080");
}

#[test]
fn passes_cache_keys_through_files() {
    let line = "sidekick --cache-endpoint http://store:9000 --cache-bucket cache01 --cache-access-key user --cache-secret-key secret \
                --cache-min-size 64MB --cache-capacity 10GiB --cache-seal-key 0123456789abcdef http://a:1";
    let parse = |line: &str| SidecarCommand::parse_by_program_name(line.split_whitespace().map(Into::into));
    let SidecarSubcommand::Balance(balance) = parse(line).unwrap().action else {
        panic!("expected the balance command")
    };
    let secrets = SecretFiles::from_args(&balance).unwrap();
    let document = super::build_config_document(
        &balance,
        &HostEnvironment { supports_ipv6: true, secret_paths: secrets.paths.clone() },
    )
    .unwrap();
    let text = String::from_utf8(document.bytes).unwrap();
    assert!(!text.contains("\"secret\"") && !text.contains("\"user\""), "{text}");
    // Check the serialized document, because that is what the runtime serves.
    let loaded = sidecar_core::config::load(text.as_bytes(), balance.admin_address).unwrap();
    let ValidatedListener::Http(listener) = &loaded.config.listeners()[0] else {
        panic!("expected an HTTP listener")
    };
    let cache = listener.cache.as_ref().unwrap();
    assert_eq!((cache.name.as_str(), cache.settings.min_size.bytes()), ("sidecar", 64_000_000));
    assert_eq!(cache.settings.bucket_capacity().bytes(), 10 << 30);
    assert_eq!(fs::read_to_string(&cache.seal_key_file).unwrap(), "0123456789abcdef");
    assert!(
        parse(&line.replace("0123456789abcdef", "short")).is_err(),
        "a short seal key should be rejected"
    );
    let read_file = |path: &Option<String>| fs::read_to_string(path.as_ref().unwrap()).unwrap();
    assert_eq!([&cache.access_key_file, &cache.secret_key_file].map(read_file), ["user", "secret"]);
    assert!(
        parse(&line.replace("--cache-bucket cache01", "")).is_err(),
        "a cache endpoint without a bucket should be rejected"
    );
    assert!(
        parse("sidekick --cache-bucket cache01 http://a:1").is_ok(),
        "a bucket without an endpoint should be accepted"
    );
}

#[test]
fn public_prefixes_apply_to_either_cache_tier() {
    let bucket =
        "--cache-endpoint http://store:9000 --cache-bucket cache01 --cache-access-key a --cache-secret-key b";
    for tier in ["--cache /cache", bucket] {
        let line = format!(
            "sidekick {tier} --cache-public-prefix /a/,s3.test/b/ -cache-public-prefix=/c http://a:1"
        );
        let command = SidecarCommand::parse_by_program_name(line.split_whitespace().map(Into::into)).unwrap();
        let SidecarSubcommand::Balance(balance) = command.action else {
            panic!("expected the balance command")
        };
        let config = build_config(&balance, &host_info()).unwrap();
        let prefixes = &config.http[0].cache.as_ref().unwrap().settings.public_prefixes;
        let prefixes: Vec<String> = prefixes.iter().map(ToString::to_string).collect();
        assert_eq!(prefixes, ["/a/", "s3.test/b/", "/c"], "{tier}");
    }
}

#[test]
fn too_many_public_prefixes_error_names_flag() {
    let prefixes: Vec<String> = (0..65).map(|number| format!("/{number}/")).collect();
    let line = format!("sidekick --cache /cache --cache-public-prefix {} http://a:1", prefixes.join(","));
    assert_eq!(
        render_config_or_error(&line),
        "--cache-public-prefix: the list has 65 entries; at most 64 are allowed\n"
    );
}

#[test]
fn tls_flags_configure_listener_and_backends() {
    let line = "sidekick --cert a.crt --key a.key --key-password secret --tls-max 1.2 --cacert ca.crt \
                --client-cert c.crt --client-key c.key https://a:1 http://b:1";
    let command = SidecarCommand::parse_by_program_name(line.split_whitespace().map(Into::into)).unwrap();
    let SidecarSubcommand::Balance(balance) = command.action else { panic!("expected the balance command") };
    let config = build_config(&balance, &host_info()).unwrap();
    let listener = config.http[0].tls.as_ref().unwrap();
    assert_eq!(
        (listener.certificate_file.as_deref(), listener.key_file.as_deref(), listener.max_version),
        (Some("a.crt"), Some("a.key"), TlsVersion::V12)
    );
    assert_eq!(
        listener.key_password_file.as_deref(),
        Some("/proc/self/fd/9"),
        "the config should hold a path, not the password"
    );
    let [secure, plain] = &config.http[0].sites[..] else { panic!("expected two sites") };
    let servers = secure.tls.as_ref().unwrap();
    let pair = servers.client_certificate.as_ref().unwrap();
    assert_eq!(servers.ca_file.as_deref(), Some("ca.crt"));
    assert_eq!((pair.certificate_file.as_str(), pair.key_file.as_str()), ("c.crt", "c.key"));
    assert_eq!(servers.settings.max_version, TlsVersion::V12);
    assert!(!servers.settings.insecure_skip_verify && plain.tls.is_none());
}

#[test]
fn signs_only_for_loopback_unless_host_is_written() {
    for (flag, expected) in [
        ("", "address: 127.0.0.1\n"),
        ("--address 0.0.0.0:9000", "address: 0.0.0.0\n"),
        ("--address :9000", "--address: needs a host with --sign-region"),
    ] {
        let output =
            render_config_or_error(&format!("sidekick --sign-region eu-central-1 {flag} http://a:1"));
        assert!(output.contains(expected), "{flag}: {output}");
    }
}
