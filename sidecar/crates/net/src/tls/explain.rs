//! Turns TLS errors into user-facing messages, with a remedy if there is one.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, pki_types::UnixTime};

use super::peers::UntrustedPeerError;

/// Replaces the message of a handshake error with an actionable one, keeping the error kind.
pub(crate) fn explain_handshake_error(error: io::Error) -> io::Error {
    let text = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(error) => format!("TLS: {}", describe_error(error)),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "TLS: the peer closed the connection during the handshake".to_owned()
        }
        None => return error,
    };
    io::Error::new(error.kind(), text)
}

/// Like [`explain_handshake_error`], for an established session. In TLS 1.3, a server's rejection of the
/// client certificate arrives only after the handshake.
pub(crate) fn explain_session_error(error: io::Error) -> io::Error {
    if error.get_ref().is_some_and(|inner| inner.is::<Error>()) {
        explain_handshake_error(error)
    } else {
        error
    }
}

/// Like [`explain_handshake_error`], but suggests `startTls: Postgres` if the error is typical of a
/// PostgreSQL server that expected an SSLRequest.
pub(super) fn explain_handshake_error_with_postgres_hint(error: io::Error) -> io::Error {
    let alert = AlertDescription::NoApplicationProtocol;
    let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let may_be_postgres =
        tls_error == Some(&Error::AlertReceived(alert)) || error.kind() == io::ErrorKind::UnexpectedEof;
    let error = explain_handshake_error(error);
    if !may_be_postgres {
        return error;
    }
    let hint = "PostgreSQL does this unless it receives an SSLRequest first: set startTls: Postgres";
    io::Error::new(error.kind(), format!("{error}; {hint}"))
}

fn describe_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => describe_certificate_error(error),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the peer does not speak TLS on this port: correct the port, or connect without TLS".to_owned()
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the peer requires a client certificate (CertificateRequired): configure one for the site"
                .to_owned()
        }
        Error::AlertReceived(
            alert @ (AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateRevoked
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::AccessDenied),
        ) => {
            let remedy = match alert {
                AlertDescription::UnknownCA => {
                    "make it trust the issuing CA, or use a certificate that it trusts"
                }
                AlertDescription::CertificateExpired => "renew it",
                _ => "see the peer's log for the reason",
            };
            format!("the peer rejected our certificate ({alert:?}): {remedy}")
        }
        Error::AlertReceived(AlertDescription::UnrecognisedName) => {
            "the peer does not serve this name: set tls.serverName to one that it does".to_owned()
        }
        Error::AlertReceived(AlertDescription::NoApplicationProtocol) => {
            "the peer supports none of the offered protocols (ALPN): set the site's protocol to one \
             that it supports, or to Auto"
                .to_owned()
        }
        Error::AlertReceived(alert) => format!("the peer aborted the handshake ({alert:?})"),
        Error::NoCertificatesPresented => {
            "the client presented no certificate, but one is required".to_owned()
        }
        Error::NoApplicationProtocol => "no protocol in common (ALPN)".to_owned(),
        other => other.to_string(),
    }
}

fn describe_certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => {
            "the certificate was issued by an untrusted CA: add the CA to the tls settings".to_owned()
        }
        CertificateError::BadSignature => {
            "the certificate was issued by an untrusted CA with the same name as a trusted one: add the \
             issuing CA to the tls settings"
                .to_owned()
        }
        CertificateError::ExpiredContext { time, not_after } => {
            format!("the certificate expired {} ago: renew it", format_time_span(*not_after, *time))
        }
        CertificateError::Expired => "the certificate has expired: renew it".to_owned(),
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "the certificate is not valid for another {}: check the clocks on both sides",
            format_time_span(*time, *not_before)
        ),
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "the certificate is not valid for {}, only for {}: set tls.serverName to one of its names",
            expected.to_str(),
            format_names(presented)
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "the certificate is not valid for this TLS role: issue one with the extended key usage \
             serverAuth for a server, clientAuth for a client, or both for a member of a group"
                .to_owned()
        }
        CertificateError::Other(other) if other.0.is::<UntrustedPeerError>() => other.to_string(),
        CertificateError::Other(other) => match other.0.downcast_ref::<webpki::Error>() {
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "the certificate is a CA certificate and is not directly trusted: trust this exact \
                 certificate, or issue a server certificate with basicConstraints=CA:FALSE"
                    .to_owned()
            }
            Some(webpki::Error::UnsupportedCertVersion) => {
                "the certificate is X.509 version 1, and neither it nor its issuer is trusted: add one \
                 of them to the trusted certificates"
                    .to_owned()
            }
            _ => format!("the certificate cannot be used ({error})"),
        },
        _ => format!("the certificate is not valid ({error})"),
    }
}

/// Formats the time between two instants in whole days, hours or minutes.
fn format_time_span(from: UnixTime, to: UnixTime) -> String {
    let seconds = to.as_secs().saturating_sub(from.as_secs());
    match seconds {
        172_800.. => format!("{} days", seconds / 86_400),
        7_200.. => format!("{} hours", seconds / 3_600),
        _ => format!("{} minutes", seconds / 60),
    }
}

/// Extracts `reports.internal` from `DnsName("reports.internal")`.
fn unwrap_debug_name(name: &str) -> &str {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).trim_matches('"')
}

/// Formats a certificate's names. The peer controls them, so their number and length are limited.
fn format_names(presented: &[String]) -> String {
    let names: Vec<String> = presented
        .iter()
        .take(4)
        .map(|name| unwrap_debug_name(name).chars().filter(|c| !c.is_control()).take(80).collect())
        .collect();
    let more = if presented.len() > names.len() { ", ..." } else { "" };
    if names.is_empty() { "no name at all".to_owned() } else { format!("{}{more}", names.join(", ")) }
}
