//! Common TLS configuration errors.

use sidecar_base::problem::{Problem, REPORT_BUG_REMEDY};

pub(super) fn no_certificate_error() -> Problem {
    Problem::new("no certificate is configured", "set certificateFile and keyFile, acme or selfSigned")
}

pub(super) fn no_identity_error() -> Problem {
    Problem::new("this sidecar has no valid identity yet", "see its log for the reason")
}

pub fn tls_error(error: rustls::Error) -> Problem {
    Problem::new(format!("failed to set up TLS: {error}"), REPORT_BUG_REMEDY)
}

pub fn certificate_error(error: rcgen::Error) -> Problem {
    Problem::new(format!("failed to generate a certificate: {error}"), REPORT_BUG_REMEDY)
}
