//! Fuzz targets for command-line parsing. They panic if an invariant is violated.

#![allow(clippy::unwrap_used, reason = "fuzz targets panic on a violated invariant")]

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
};

use clap::error::ErrorKind;

use super::{
    config::{HostEnvironment, build_config},
    describe_problem_with_flag_name,
    ellipses::MAX_EXPANDED_URLS,
    secret::SecretFiles,
    site::SiteArgument,
};
use crate::command::{SidecarCommand, SidecarSubcommand, usage};

const CANARY_PASSWORD: &str = "5ecret-5ecret-5ecret";

/// Checks that a command line for `sidecar balance` yields either a configuration or a one-line error, and
/// that neither leaks the password. Each input line is one argument.
pub(crate) fn fuzz_command_line(bytes: &[u8]) {
    let fuzzed_args = bytes.split(|byte| *byte == b'\n').map(OsStr::from_bytes).map(OsStr::to_owned);
    let fixed_args = ["sidekick".into(), OsString::from(format!("--key-password={CANARY_PASSWORD}"))];
    let input_has_password = memchr::memmem::find(bytes, CANARY_PASSWORD.as_bytes()).is_some();
    let assert_no_leak =
        |text: &str| assert!(input_has_password || !text.contains(CANARY_PASSWORD), "{text}");
    let assert_one_line_error = |line: &str| {
        assert!(!line.is_empty() && !line.contains('\n'), "{line:?}");
        assert_no_leak(line);
    };
    let command = match SidecarCommand::parse_by_program_name(fixed_args.into_iter().chain(fuzzed_args)) {
        Ok(command) => command,
        Err(error) if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => return,
        Err(error) => return assert_one_line_error(&usage::to_single_line(&error.to_string())),
    };
    let SidecarSubcommand::Balance(arguments) = command.action else {
        panic!("sidekick should always parse as the balance command")
    };
    let secrets = SecretFiles::from_args(&arguments).unwrap();
    let host_info = HostEnvironment { supports_ipv6: true, secret_paths: secrets.paths.clone() };
    let config = match build_config(&arguments, &host_info) {
        Ok(config) => config,
        Err(error) => return assert_one_line_error(&error.to_string()),
    };
    let text = serde_json::to_string(&config).unwrap();
    assert_no_leak(&text);
    if let Err(rejected) = sidecar_core::config::load(text.as_bytes(), arguments.admin_address) {
        rejected
            .problems
            .iter()
            .for_each(|problem| assert_one_line_error(&describe_problem_with_flag_name(problem)));
    }
}

/// Checks that a SITE argument yields either a bounded list of distinct endpoints or a one-line error.
pub(crate) fn fuzz_site_argument(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    match SiteArgument::parse(text) {
        Ok(site) => {
            assert!((1..=MAX_EXPANDED_URLS).contains(&site.endpoints.len()));
            let (first, rest) = site.endpoints.split_first().unwrap();
            assert!(!rest.contains(first));
        }
        Err(error) => assert!(!error.to_string().contains('\n'), "{error}"),
    }
}
