//! Decides which characters are unsafe, and how they are shown.

use std::{borrow::Cow, fmt::Write};

/// Escapes a value that must stay on one line, such as a table cell. This includes its newlines and tabs.
pub fn escape_line(text: &str) -> Cow<'_, str> {
    escape_except(text, |_| false)
}

/// Returns `true` if an [`EscapingWriter`](crate::EscapingWriter) would change `text`.
pub fn needs_escaping(text: &str) -> bool {
    escape_text(text) != text
}

/// Escapes text, but keeps its line endings and tabs.
pub(crate) fn escape_text(text: &str) -> Cow<'_, str> {
    escape_except(text, |rest| rest.starts_with(['\n', '\t']) || rest.starts_with("\r\n"))
}

/// Escapes each unsafe character, unless `keep` accepts the text that starts with it.
fn escape_except(text: &str, keep: fn(&str) -> bool) -> Cow<'_, str> {
    let mut escaped = String::new();
    let mut copied = 0;
    for (index, character) in text.char_indices() {
        if !is_unsafe(character) || keep(&text[index..]) {
            continue;
        }
        escaped.push_str(&text[copied..index]);
        // Writing to a String cannot fail.
        let _ = match character {
            '\n' | '\r' | '\t' => write!(escaped, "{}", character.escape_default()),
            _ => write!(escaped, "\\u{:04x}", u32::from(character)),
        };
        copied = index + character.len_utf8();
    }
    if copied == 0 { Cow::Borrowed(text) } else { Cow::Owned(escaped + &text[copied..]) }
}

/// Matches control characters, Unicode's `Bidi_Control` property, and the line and paragraph separators.
fn is_unsafe(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
