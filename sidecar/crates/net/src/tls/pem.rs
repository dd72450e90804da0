//! A lenient PEM parser that reports the line number of each section.
//!
//! Files get concatenated with `cat`, edited by hand and saved on Windows. Sections may therefore share a
//! line, and lines may be indented, start with a byte order mark or have trailing whitespace. A malformed
//! section is an error, so that none is ignored silently. `pem::parse_many` would skip a truncated last
//! section and reject one that is commented out, so the `pem` crate only decodes single sections.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::parse_x509_certificate;

const DASHES: &str = "-----";

/// The ASN.1 SEQUENCE tag. A file that starts with it may be DER instead of PEM.
const DER_SEQUENCE_TAG: u8 = 0x30;

/// A decoded section of a PEM file.
#[derive(Debug)]
pub(super) struct PemSection {
    /// The one-based line number where the section starts.
    pub(super) line: usize,
    pub(super) kind: SectionKind,
    pub(super) content: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SectionKind {
    Certificate,
    Key,
    /// An encrypted PKCS #8 key.
    EncryptedKey,
    /// A key in OpenSSL's legacy encryption format, with its cipher name and initialization vector.
    LegacyEncryptedKey {
        cipher: String,
        iv: Vec<u8>,
    },
    /// A section that is ignored, such as EC parameters.
    Other,
}

/// The location and kind of a malformed section.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PemError {
    pub(super) line: usize,
    pub(super) kind: PemErrorKind,
}

/// The kind of a PEM syntax error. Its message completes a sentence that starts with "line N".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PemErrorKind {
    #[error("starts a PEM section that has no END marker")]
    MissingEnd,
    #[error("ends a PEM section that has no BEGIN marker")]
    MissingBegin,
    #[error("starts a malformed PEM section")]
    Malformed,
}

/// Returns the sections of a file in order, or an empty list if it is neither PEM nor DER.
pub(super) fn parse_sections(file: &[u8]) -> Result<Vec<PemSection>, PemError> {
    scan_sections(file).into_iter().collect()
}

/// Like [`parse_sections`], but continues after a malformed section.
pub(super) fn scan_sections(file: &[u8]) -> Vec<Result<PemSection, PemError>> {
    if file.first() == Some(&DER_SEQUENCE_TAG) {
        return parse_der(file).into_iter().map(Ok).collect();
    }
    let text = decode_markers_and_base64(file);
    let missing_end = |section: UnterminatedSection<'_>| {
        Err(PemError { line: section.line, kind: PemErrorKind::MissingEnd })
    };
    let mut sections = Vec::new();
    let mut open: Option<UnterminatedSection<'_>> = None;
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim().trim_start_matches('\u{feff}').trim();
        if open.is_none() && line.starts_with('#') {
            continue;
        }
        for (index, token) in line.split_inclusive(DASHES).enumerate() {
            let has_dashes_on_both_sides = index > 0 && token.ends_with(DASHES);
            let marker = if has_dashes_on_both_sides { token.trim_matches('-') } else { "" };
            if let Some(label) = marker.strip_prefix("BEGIN ") {
                let section = UnterminatedSection { line: number, label, lines: Vec::new() };
                sections.extend(open.replace(section).map(missing_end));
            } else if let Some(label) = marker.strip_prefix("END ") {
                let section = open.take().ok_or(PemError { line: number, kind: PemErrorKind::MissingBegin });
                sections.push(section.and_then(|section| {
                    let malformed = PemError { line: section.line, kind: PemErrorKind::Malformed };
                    section.finish().filter(|_| section.label == label).ok_or(malformed)
                }));
            } else if let Some(open) = &mut open {
                open.lines.push(token.trim_end_matches(DASHES));
            }
        }
    }
    sections.extend(open.map(missing_end));
    sections
}

/// Returns the certificates in a file, re-encoded as standard PEM.
pub fn normalize_certificates(file: &[u8]) -> Result<Vec<String>, String> {
    let sections = parse_sections(file).map_err(|PemError { line, kind }| format!("line {line} {kind}"))?;
    let certificates = sections.into_iter().filter(|part| part.kind == SectionKind::Certificate);
    Ok(certificates.map(|part| pem::encode(&pem::Pem::new("CERTIFICATE", part.content))).collect())
}

/// A section whose END marker has not been reached yet.
struct UnterminatedSection<'a> {
    line: usize,
    label: &'a str,
    lines: Vec<&'a str>,
}

impl UnterminatedSection<'_> {
    fn finish(&self) -> Option<PemSection> {
        let part = |kind, content| Some(PemSection { line: self.line, kind, content });
        match self.label {
            "CERTIFICATE" | "X509 CERTIFICATE" => {
                part(SectionKind::Certificate, self.decode()?.into_contents())
            }
            "TRUSTED CERTIFICATE" => {
                // Strip OpenSSL's trust settings, which follow the certificate.
                let mut content = self.decode()?.into_contents();
                let rest = parse_x509_certificate(&content).ok()?.0.len();
                content.truncate(content.len() - rest);
                part(SectionKind::Certificate, content)
            }
            "ENCRYPTED PRIVATE KEY" => part(SectionKind::EncryptedKey, self.decode()?.into_contents()),
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => {
                let key = self.decode()?;
                let Some(encryption) = key.headers().get("DEK-Info") else {
                    return part(SectionKind::Key, key.into_contents());
                };
                let (cipher, iv) = encryption.split_once(',')?;
                let cipher = cipher.trim().to_owned();
                let iv = hex::decode(iv.trim()).ok()?;
                part(SectionKind::LegacyEncryptedKey { cipher, iv }, key.into_contents())
            }
            _ => part(SectionKind::Other, Vec::new()),
        }
    }

    fn decode(&self) -> Option<pem::Pem> {
        let (headers, base64): (Vec<&str>, Vec<&str>) =
            self.lines.iter().partition(|line| line.contains(':'));
        let body = format!("{}\n\n{}", headers.join("\n"), base64.concat());
        pem::parse(format!("-----BEGIN {0}-----\n{body}\n-----END {0}-----", self.label)).ok()
    }
}

/// Decodes the ASCII in a file. UTF-16 only loses its zero bytes, so that UTF-8 which was appended to it stays
/// readable. Other characters may be garbled, which is harmless between sections and an error in base64.
fn decode_markers_and_base64(file: &[u8]) -> String {
    match file {
        [0xff, 0xfe, utf16 @ ..] | [0xfe, 0xff, utf16 @ ..] => {
            String::from_utf8_lossy(utf16).replace('\0', "")
        }
        _ => String::from_utf8_lossy(file).into_owned(),
    }
}

/// Parses a file that contains a single DER certificate or key.
fn parse_der(file: &[u8]) -> Option<PemSection> {
    let kind = if parse_x509_certificate(file).is_ok_and(|(rest, _)| rest.is_empty()) {
        SectionKind::Certificate
    } else if pkcs8::EncryptedPrivateKeyInfoRef::try_from(file).is_ok() {
        SectionKind::EncryptedKey
    } else if PrivateKeyDer::try_from(file).is_ok() {
        SectionKind::Key
    } else {
        return None;
    };
    Some(PemSection { line: 1, kind, content: file.to_vec() })
}

impl PemSection {
    pub(super) fn into_certificate(self) -> Option<CertificateDer<'static>> {
        (self.kind == SectionKind::Certificate).then(|| self.content.into())
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{KeyPair, generate_simple_self_signed};

    use super::*;

    /// Returns the line number and kind of each section in a file.
    fn section_kinds(file: &[u8]) -> Result<Vec<(usize, SectionKind)>, PemError> {
        Ok(parse_sections(file)?.into_iter().map(|part| (part.line, part.kind)).collect())
    }

    #[test]
    fn parses_irregularly_formatted_files() {
        let certificate = generate_simple_self_signed(["a.test".to_owned()]).unwrap().cert;
        let pem = certificate.pem();
        let der = certificate.der();
        let pem = pem.trim_end();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
        let key = key.trim_end();
        let lines = pem.lines().count();
        let two = |second: usize| Ok(vec![(1, SectionKind::Certificate), (second, SectionKind::Certificate)]);
        let windows = pem.replace('\n', " \r\n");
        let commented = pem.replace('\n', "\n# ");
        for (file, expected) in [
            (format!("{pem}\n{pem}\n"), two(lines + 1)),
            (format!("{pem}{pem}"), two(lines)),
            (format!("{windows}\r\n{windows}\r\n"), two(lines + 1)),
            (format!("\u{feff}{pem}\n\u{feff}{pem}"), two(lines + 1)),
            (format!("{pem}\nthe CA's:{pem}"), two(lines + 1)),
            (format!("{}{}", pem.replace('\n', " "), pem.replace('\n', "\n\n    ")), two(1)),
            (
                format!("# {commented}\n{key}\n{pem}"),
                Ok(vec![
                    (lines + 1, SectionKind::Key),
                    (lines + 1 + key.lines().count(), SectionKind::Certificate),
                ]),
            ),
            (format!("END OF CHAIN ----- -----BEGIN here\n-{pem}-"), Ok(vec![(2, SectionKind::Certificate)])),
            ("no PEM at all".to_owned(), Ok(Vec::new())),
            (String::new(), Ok(Vec::new())),
        ] {
            assert_eq!(section_kinds(file.as_bytes()), expected, "{file}");
            let utf16: Vec<u8> =
                format!("\u{feff}{file}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!(
                section_kinds(&utf16).map(|sections| sections.len()),
                expected.map(|sections| sections.len()),
                "{file}"
            );
        }
        assert_eq!(section_kinds(der), Ok(vec![(1, SectionKind::Certificate)]));
        assert_eq!(parse_sections(pem.as_bytes()).unwrap()[0].content, der.as_ref());
        assert_eq!(section_kinds(&[DER_SEQUENCE_TAG, 3, 1, 2, 3]), Ok(Vec::new()));
    }

    #[test]
    fn parses_concatenated_files_in_different_encodings() {
        let pem = generate_simple_self_signed(["a.test".to_owned()]).unwrap().cert.pem();
        let utf16: Vec<u8> = format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let latin1 = [b"M\xfcller\n", pem.as_bytes()].concat();
        let file = [&utf16[..], b"\n", &utf16, &latin1].concat();
        assert_eq!(parse_sections(&file).unwrap().len(), 3);
        assert_eq!(parse_sections(&latin1).unwrap().len(), 1);
    }

    #[test]
    fn reports_line_of_malformed_section() {
        let pem = generate_simple_self_signed(["a.test".to_owned()]).unwrap().cert.pem();
        let (half, _) = pem.split_at(pem.len() / 2);
        for (file, line, kind) in [
            (format!("\n{half}"), 2, PemErrorKind::MissingEnd),
            (format!("{half}\n{pem}"), 1, PemErrorKind::MissingEnd),
            (format!("{pem}{}", &pem[30..]), 2 * pem.lines().count() - 1, PemErrorKind::MissingBegin),
            (pem.replace("-----END CERTIFICATE", "-----END PRIVATE KEY"), 1, PemErrorKind::Malformed),
            (pem.replace("MII", "M?I"), 1, PemErrorKind::Malformed),
        ] {
            assert_eq!(section_kinds(file.as_bytes()), Err(PemError { line, kind }), "{file}");
        }
    }
}
