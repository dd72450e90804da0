//! Regular expressions in routes and authentication rules.

mod re2;

use regex::bytes::{Regex, RegexBuilder};

use crate::units::ValueError;

/// Maximum size of one compiled expression.
const MAX_COMPILED_BYTES: usize = 2 << 20;

/// Maximum compiled size of a legacy expression, which uses the syntax of the `regex` crate rather than RE2.
const MAX_LEGACY_COMPILED_BYTES: usize = 256 << 10;

/// A regular expression that must match the entire value. It has the syntax and semantics of Go's RE2, which
/// the API server and most gateways use.
#[derive(Debug, Clone)]
pub struct AnchoredRegex(Regex);

impl AnchoredRegex {
    pub fn new(pattern: &str) -> Result<Self, ValueError> {
        let compiled = re2::translate(pattern).map_err(|error| error.to_string()).and_then(|translated| {
            build_regex(&anchor_pattern(&translated), true, MAX_COMPILED_BYTES)
                .map_err(|error| error_reason(&error))
        });
        compiled.or_else(|cause| compile_with_regex_crate_syntax(pattern).ok_or(cause)).map(Self).map_err(
            |cause| {
                let message = format!("{pattern:?} is not a supported regular expression: {cause}");
                ValueError::new(message, "use RE2 syntax, without lookaround or backreferences")
            },
        )
    }

    pub fn is_match(&self, value: &[u8]) -> bool {
        if value.is_ascii() {
            return self.0.is_match(value);
        }
        // Go reads each byte of invalid UTF-8 as U+FFFD.
        let chars = value.utf8_chunks().flat_map(|chunk| {
            chunk.valid().chars().chain(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER))
        });
        self.0.is_match(chars.collect::<String>().as_bytes())
    }
}

/// Compiles a pattern in the syntax of the `regex` crate, such as `(?x)`, which RE2 lacks. Configurations
/// from earlier releases may contain such patterns.
fn compile_with_regex_crate_syntax(pattern: &str) -> Option<Regex> {
    let build = |pattern: &str| {
        [false, true]
            .into_iter()
            .find_map(|unicode| build_regex(pattern, unicode, MAX_LEGACY_COMPILED_BYTES).ok())
    };
    // Compile the pattern without anchors first. The anchoring group would make an unbalanced pattern such as
    // `a)|(b` valid.
    build(pattern)?;
    build(&anchor_pattern(pattern))
}

fn anchor_pattern(pattern: &str) -> String {
    format!("^(?:{pattern})$")
}

fn build_regex(pattern: &str, unicode: bool, size_limit: usize) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).unicode(unicode).size_limit(size_limit).build()
}

/// Returns the reason for the error, omitting the translated pattern, which the user did not write.
fn error_reason(error: &regex::Error) -> String {
    error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_whole_values_as_re2() {
        for (pattern, value, matches) in [
            (r"/\w{64}", &*format!("/{}", "a".repeat(64)), true),
            ("/[^/]{1,1000}", "/é", true),
            (r"\w+", "café", false),
            ("[à-ÿ]+", "é", true),
            (r"\p{Greek}+", "α", true),
            ("a|b", "ab", false),
            (r"/[\w-.]+", "/a-b.c", true),
            ("/users/{id}", "/users/{id}", true),
            ("/[^[]+", "/a", true),
            (r"/\Qv1.0\E/.*", "/v1x0/", false),
            ("[a&&b]", "&", true),
        ] {
            assert_eq!(AnchoredRegex::new(pattern).unwrap().is_match(value.as_bytes()), matches, "{pattern}");
        }
    }

    #[test]
    fn keeps_accepting_regex_crate_syntax() {
        for pattern in ["(?x) a ", r"\u0061", "a**", "a{1,1001}"] {
            assert!(AnchoredRegex::new(pattern).unwrap().is_match(b"a"), "{pattern}");
        }
    }

    #[test]
    fn error_message_includes_reason() {
        for (pattern, cause) in [
            ("(?=a)", "unsupported group"),
            ("a)|(b", "unexpected )"),
            (r"(a)\1", "invalid escape"),
            ("a{1000}{1000}", "nested repetition"),
            (r"\pL{1000}", "size limit"),
        ] {
            let message = AnchoredRegex::new(pattern).unwrap_err().message;
            assert!(message.contains(cause), "{message}");
        }
    }
}
