//! Runs `sidecar login`. All argument errors are reported before any listener is opened.

use std::io::Write;

use sidecar_auth::oauth2_proxy::{LoginArgs, LoginSetup, collect_warnings};
use sidecar_core::telemetry::log;

use super::inline_config;
use crate::runtime;

/// Serves until a signal arrives.
pub(super) fn execute(arguments: LoginArgs) -> anyhow::Result<()> {
    let setup = LoginSetup::new(&arguments)?;
    let document = inline_config::to_validated_document(&setup.config, setup.admin_address, |problem| {
        setup.describe_problem_with_flag_name(&arguments, problem)
    })?;
    log::init(log::Level::Info, None);
    for warning in collect_warnings(&arguments) {
        tracing::warn!("{warning}");
    }
    if arguments.config_test {
        return Ok(writeln!(terminal_output::stdout(), "configuration is valid")?);
    }
    Ok(runtime::run(inline_config::runtime_options(document, setup.admin_address, arguments.threads))?)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::command::Oauth2ProxyCommand;

    const REQUIRED_FLAGS: &str = "--config-test --upstream=http://127.0.0.1:8080/ --client-id=a \
        --client-secret=b --cookie-secret=0123456789abcdef --email-domain=* --provider=oidc \
        --oidc-issuer-url=https://login.example.com";

    #[test]
    fn validation_errors_name_the_flag() {
        for (original, replacement, expected) in [
            (
                "--cookie-secret=0123456789abcdef",
                "--cookie-secret=short",
                "--cookie-secret: the cookie secret on line 1 of --cookie-secret ",
            ),
            (
                "--client-secret=b",
                "--client-secret-file=/nowhere",
                "--client-secret-file: /nowhere cannot be read",
            ),
            (
                "--client-secret=b",
                "--client-secret=b --htpasswd-file=/nowhere",
                "--htpasswd-file: /nowhere cannot be read",
            ),
            (
                "--client-secret=b",
                "--client-secret=b --cookie-expire=1ms",
                "--cookie-expire, --cookie-refresh: ",
            ),
            ("--client-secret=b", "--client-secret=b --api-route=(", "--api-route: "),
            ("--client-id=a", "--client-id=a --session-store-type=redis", "--redis-connection-url: required"),
            (
                "--client-id=a",
                "--client-id=a --session-store-type=redis --redis-connection-url=http://a",
                "--redis-connection-url: a Redis URL is invalid",
            ),
        ] {
            let flags = REQUIRED_FLAGS.replace(original, replacement);
            let program =
                Oauth2ProxyCommand::try_parse_from(["login"].into_iter().chain(flags.split_whitespace()))
                    .unwrap();
            let error = execute(program.login).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn email_domain_suffices_for_open_issuer() {
        for domain in ["*", "example.com"] {
            let flags =
                REQUIRED_FLAGS.replace("login.example.com", "accounts.google.com").replace('*', domain);
            let flags = ["login"].into_iter().chain(flags.split_whitespace());
            let setup = LoginSetup::new(&Oauth2ProxyCommand::try_parse_from(flags).unwrap().login).unwrap();
            inline_config::to_validated_document(&setup.config, setup.admin_address, ToString::to_string)
                .unwrap();
        }
    }
}
