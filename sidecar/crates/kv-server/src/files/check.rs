//! Validates the size, encoding and syntax of file content. Errors never quote the content, which may be
//! secret.
//!
//! Only the syntax is checked and no document tree is built, so validation needs little memory beyond the
//! content itself.

use std::borrow::Cow;

use crds::config::FileFormat;
use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};
use granit_parser::{Parser, options};
use serde::{Deserialize, de::IgnoredAny};
use sidecar_base::problem::Problem;
use toml::de::DeTable;
use validation::check_nesting;

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// The reason why content failed validation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", Problem::from(self))]
pub(super) enum CheckError {
    TooLarge(u64),
    Syntax { format: &'static str, cause: String, line: usize },
    ByteOrderMark,
    Utf16(&'static str),
    InvalidEncoding(usize),
}

impl From<&CheckError> for Problem {
    fn from(error: &CheckError) -> Self {
        match error {
            CheckError::TooLarge(max_size) => {
                Self::new(format!("content exceeds {max_size} bytes"), "make it smaller, or raise maxSize")
            }
            CheckError::Syntax { format, cause, line } => {
                Self::new(format!("invalid {format} ({cause} at line {line})"), "fix the source")
            }
            CheckError::ByteOrderMark => {
                Self::new("JSON must not start with a byte order mark", "save the file as UTF-8 without one")
            }
            CheckError::Utf16(format) => {
                Self::new(format!("content is UTF-16, but {format} requires UTF-8"), "save the file as UTF-8")
            }
            CheckError::InvalidEncoding(offset) => {
                Self::new(format!("invalid UTF-8 at byte {offset}"), "save the file as UTF-8")
            }
        }
    }
}

/// Validates the size of `content` and, if `format` is set, its encoding and syntax.
pub(super) fn validate_content(
    content: &[u8],
    max_size: u64,
    format: Option<FileFormat>,
) -> Result<(), CheckError> {
    (content.len() as u64 <= max_size).ok_or(CheckError::TooLarge(max_size))?;
    match format {
        None => Ok(()),
        Some(format) => check_syntax(&decode_text(content, format)?, format),
    }
}

fn decode_text(content: &[u8], format: FileFormat) -> Result<Cow<'_, str>, CheckError> {
    // Without a byte order mark, a zero in the first two bytes indicates UTF-16, because all supported formats
    // start with an ASCII character.
    let utf16 = match content {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => UTF_16LE,
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => UTF_16BE,
        _ => return decode_utf8(content, format).map(Cow::Borrowed),
    };
    (format == FileFormat::Yaml).ok_or_else(|| CheckError::Utf16(format.name()))?;
    let (text, _, is_malformed) = utf16.decode(content);
    if is_malformed {
        let bom_len = Encoding::for_bom(content).map_or(0, |(_, len)| len);
        let valid_units = text.encode_utf16().take_while(|unit| *unit != char::REPLACEMENT_CHARACTER as u16);
        return Err(CheckError::InvalidEncoding(bom_len + 2 * valid_units.count()));
    }
    Ok(text)
}

fn decode_utf8(content: &[u8], format: FileFormat) -> Result<&str, CheckError> {
    if format == FileFormat::Json && content.starts_with(UTF8_BOM) {
        return Err(CheckError::ByteOrderMark);
    }
    let text = str::from_utf8(content).map_err(|error| CheckError::InvalidEncoding(error.valid_up_to()))?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

fn check_syntax(text: &str, format: FileFormat) -> Result<(), CheckError> {
    let syntax_error = |(cause, line)| CheckError::Syntax { format: format.name(), cause, line };
    match format {
        FileFormat::Json => check_json(text),
        FileFormat::Yaml => check_yaml(text),
        FileFormat::Toml => check_toml(text),
    }
    .map_err(syntax_error)
}

/// The message and line number of a syntax error.
type SyntaxError = (String, usize);

fn check_json(text: &str) -> Result<(), SyntaxError> {
    serde_json::from_str::<IgnoredAny>(text).map(drop).map_err(|error| {
        let line = error.line();
        let message = error.to_string();
        let cause = message.split(" at line ").next().unwrap_or_default();
        (cause.to_owned(), line)
    })
}

/// Validates one or more YAML documents. Anything libyaml accepts is valid, since most programs use libyaml
/// or a similar parser.
fn check_yaml(text: &str) -> Result<(), SyntaxError> {
    let mut events = Parser::new_from_str_with_options(text, options! { emit_comments: false });
    let result = events.try_for_each(|event| match event {
        Ok(_) => Ok(()),
        Err(error) => Err((error.info(), error.marker().line())),
    });
    // libyaml accepts some input that the spec forbids, such as a quoted scalar continued at the indentation
    // of its key.
    let libyaml_accepts = || {
        if check_nesting(text).is_err() {
            return false;
        }
        let mut documents = serde_yaml::Deserializer::from_str(text);
        documents.all(|document| IgnoredAny::deserialize(document).is_ok())
    };
    result.or_else(|syntax_error| if libyaml_accepts() { Ok(()) } else { Err(syntax_error) })
}

fn check_toml(text: &str) -> Result<(), SyntaxError> {
    DeTable::parse(text).map(drop).map_err(|error| {
        let before = error.span().and_then(|span| text.as_bytes().get(..span.start)).unwrap_or_default();
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        (error.message().to_owned(), line)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FORMATS: [FileFormat; 3] = [FileFormat::Json, FileFormat::Yaml, FileFormat::Toml];

    fn validate(content: &[u8], format: FileFormat) -> Result<(), CheckError> {
        validate_content(content, 1 << 20, Some(format))
    }

    fn encode_utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn accepts_valid_content_with_lf_or_crlf() {
        for (format, text) in [
            (FileFormat::Json, "{\"a\": [1, 2.5e3, null, \"\\u00e4 ä\"],\n \"b\": {}}\n"),
            (FileFormat::Json, "12"),
            (FileFormat::Yaml, "a: 1\nb:\n- x\n- {y: z}\nc: &one [1]\nd: *one\n"),
            (FileFormat::Yaml, "a: 1\n---\nb: |\n  text\n  more\n...\n"),
            (FileFormat::Yaml, "steps: [set: [prefix: \"zoom\"]]\n"),
            (FileFormat::Yaml, "a: [t: {if: \"x\", then: [b: c], else: [b: d]}]\n"),
            (FileFormat::Yaml, "port:\t8080\n"),
            (FileFormat::Yaml, "fields: {\n  \"list\": []\n}\nport: 1\n"),
            (FileFormat::Yaml, "key: \"-----BEGIN-----\nAAAA\n-----END-----\"\nport: 1\n"),
            (FileFormat::Yaml, "a: {\n\tb: 1\n}\n"),
            (FileFormat::Yaml, "%YAML 1.1\n---\n# one\na: !Ref b\n"),
            (FileFormat::Yaml, ""),
            (FileFormat::Toml, "a = 1\n[b.c]\nd = [1, 2]\ne = 1979-05-27T07:32:00Z\n[[f]]\n[[f]]\n"),
            (FileFormat::Toml, ""),
        ] {
            assert_eq!(validate(text.as_bytes(), format), Ok(()), "{text:?}");
            assert_eq!(validate(text.replace('\n', "\r\n").as_bytes(), format), Ok(()), "{text:?}");
        }
    }

    #[test]
    fn syntax_error_reports_line_without_content() {
        for (format, text, expected) in [
            (FileFormat::Json, "{\n\"password\": hunter2}", 2),
            (FileFormat::Json, "{\"password\": \"hunter2\",}", 1),
            (FileFormat::Json, "{\"password\": \"hunter2\"", 1),
            (FileFormat::Json, "{} hunter2", 1),
            (FileFormat::Json, "", 1),
            (FileFormat::Yaml, "a: 1\npassword: hunter2: b", 2),
            (FileFormat::Yaml, "a: 1\nb: [hunter2\n", 2),
            (FileFormat::Yaml, "a: 'hunter2", 1),
            (FileFormat::Yaml, "a: *hunter2", 1),
            (FileFormat::Toml, "a = 1\npassword = hunter2\n", 2),
            (FileFormat::Toml, "password = \"hunter2\n", 1),
            (FileFormat::Toml, "a = 1\na = 2\n", 2),
            (FileFormat::Toml, "{\"hunter2\": 1}", 1),
        ] {
            let error = validate(text.as_bytes(), format).unwrap_err();
            let CheckError::Syntax { line, .. } = &error else { panic!("{text:?}: {error}") };
            assert_eq!(*line, expected, "{text:?}: {error}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
            assert!(error.to_string().contains("; "), "{error}");
        }
    }

    #[test]
    fn handles_boms_and_utf16() {
        let with_bom = |text: &str| [UTF8_BOM, text.as_bytes()].concat();
        assert_eq!(validate(&with_bom("{}"), FileFormat::Json), Err(CheckError::ByteOrderMark));
        assert_eq!(validate(&with_bom("a: 1"), FileFormat::Yaml), Ok(()));
        assert_eq!(validate(&with_bom("a = 1"), FileFormat::Toml), Ok(()));
        for bytes in [u16::to_le_bytes as fn(u16) -> [u8; 2], u16::to_be_bytes] {
            for bom in ["", "\u{feff}"] {
                let content = |text: &str| encode_utf16(&format!("{bom}{text}"), bytes);
                assert_eq!(validate(&content("{}"), FileFormat::Json), Err(CheckError::Utf16("JSON")));
                assert_eq!(validate(&content("a = 1"), FileFormat::Toml), Err(CheckError::Utf16("TOML")));
                assert_eq!(validate(&content("a: 'ä 🚲'\r\nb: 2"), FileFormat::Yaml), Ok(()));
                assert!(matches!(
                    validate(&content("a: [1"), FileFormat::Yaml),
                    Err(CheckError::Syntax { .. })
                ));
            }
        }
        assert_eq!(validate(b"\xff\xfea\0\0", FileFormat::Yaml), Err(CheckError::InvalidEncoding(4)));
        assert_eq!(validate(b"\xff\xfea\0\0\xd8a\0", FileFormat::Yaml), Err(CheckError::InvalidEncoding(4)));
        for format in FORMATS {
            assert_eq!(validate(b"12 # \xe4", format), Err(CheckError::InvalidEncoding(5)));
        }
    }

    #[test]
    fn accepts_long_lines_in_yaml_that_only_libyaml_reads() {
        let text = format!("# {}\na: 'b\nc'#comment\n", "-".repeat(300));
        assert_eq!(validate(text.as_bytes(), FileFormat::Yaml), Ok(()));
    }

    #[test]
    fn enforces_size_limit_without_format() {
        assert_eq!(validate_content(b"12345", 5, None), Ok(()));
        assert_eq!(validate_content(b"123456", 5, None), Err(CheckError::TooLarge(5)));
        assert_eq!(validate_content(b"123456", 5, Some(FileFormat::Json)), Err(CheckError::TooLarge(5)));
    }

    #[test]
    fn deep_nesting_does_not_overflow_stack() {
        for (format, open) in [
            (FileFormat::Json, "["),
            (FileFormat::Json, "{\"a\":"),
            (FileFormat::Yaml, "["),
            (FileFormat::Yaml, "{a: "),
            (FileFormat::Yaml, "- "),
            (FileFormat::Toml, "a=["),
        ] {
            let head = if format == FileFormat::Toml { "a=" } else { "" };
            let open = open.trim_start_matches("a=");
            let _ = validate(format!("{head}{}", open.repeat(100_000)).as_bytes(), format);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_content_does_not_panic(content in "[-a: \\[\\]{}\"'\n\t#&*!|>=.,0-9\\PC]{0,60}") {
            for format in FORMATS {
                let _ = validate(content.as_bytes(), format);
            }
        }
    }
}
