//! Formatting of numbers and names for table cells.

use unicode_width::UnicodeWidthStr;

/// Placeholder for an unknown value.
pub(super) const UNKNOWN_VALUE_PLACEHOLDER: &str = "-";

pub(super) fn format_count(value: u64) -> String {
    if value < 100_000 {
        value.to_string()
    } else {
        format_with_unit(value as f64, 1000.0, &["", "k", "M", "G", "T", "P"], "")
    }
}

pub(super) fn format_rate(per_second: Option<f64>) -> String {
    per_second.map_or_else(
        || UNKNOWN_VALUE_PLACEHOLDER.to_owned(),
        |rate| format_with_unit(rate, 1000.0, &["", "k", "M", "G"], ""),
    )
}

pub(super) fn format_byte_rate(per_second: Option<f64>) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    per_second.map_or_else(
        || UNKNOWN_VALUE_PLACEHOLDER.to_owned(),
        |rate| format_with_unit(rate, 1024.0, &units, " "),
    )
}

/// Formats a value with about three digits, scaled to the largest unit that fits.
fn format_with_unit(mut value: f64, unit_ratio: f64, units: &[&str], separator: &str) -> String {
    let mut unit = 0;
    while value >= unit_ratio - 0.5 && unit + 1 < units.len() {
        value /= unit_ratio;
        unit += 1;
    }
    let digits = usize::from(value < 9.95 && value > 0.0);
    format!("{value:.digits$}{separator}{}", units[unit])
}

pub(super) fn format_latency(seconds: Option<f64>) -> String {
    match seconds {
        None => UNKNOWN_VALUE_PLACEHOLDER.to_owned(),
        Some(seconds) if seconds < 0.001 => format!("{:.0} us", seconds * 1e6),
        Some(seconds) if seconds < 0.009_95 => format!("{:.1} ms", seconds * 1e3),
        Some(seconds) if seconds < 0.999_5 => format!("{:.0} ms", seconds * 1e3),
        Some(seconds) if seconds < 9.95 => format!("{seconds:.1} s"),
        Some(seconds) => format!("{seconds:.0} s"),
    }
}

/// Formats a duration with its two largest units: `4.2s`, `3m05s`, `2h10m`, `5d04h`.
pub(super) fn format_duration(seconds: Option<f64>) -> String {
    let Some(seconds) = seconds else { return UNKNOWN_VALUE_PLACEHOLDER.to_owned() };
    let secs = seconds as u64;
    match secs {
        0..10 if seconds > 0.0 => format!("{seconds:.1}s"),
        0..60 => format!("{secs}s"),
        60..3_600 => format!("{}m{:02}s", secs / 60, secs % 60),
        3_600..86_400 => format!("{}h{:02}m", secs / 3_600, secs % 3_600 / 60),
        _ => format!("{}d{:02}h", secs / 86_400, secs % 86_400 / 3_600),
    }
}

/// Escapes an untrusted name before the layout, which depends on its final width.
pub(super) fn sanitize(name: &str) -> String {
    terminal_output::escape_line(name).into_owned()
}

/// Returns the width of `text` in terminal cells.
pub fn display_width(text: &str) -> usize {
    text.width()
}

/// Truncates `text` to at most `max_width` cells, ending with `…` if anything was removed.
pub(super) fn truncate(text: &str, max_width: usize) -> String {
    if display_width(text) <= max_width {
        return text.to_owned();
    }
    let mut truncated = String::new();
    for character in text.chars() {
        let end = truncated.len();
        truncated.push(character);
        // Measure the whole string, because a character such as an emoji variation selector can widen the one
        // before it.
        if display_width(&truncated) >= max_width {
            truncated.truncate(end);
            break;
        }
    }
    if max_width > 0 {
        truncated.push('…');
    }
    truncated
}

/// Like `truncate`, but keeps the end of `text`, where the pods of a workload and the addresses of a subnet
/// differ.
pub fn truncate_middle(text: &str, max_width: usize) -> String {
    if display_width(text) <= max_width {
        return text.to_owned();
    }
    let mut suffixes = text.char_indices().map(|(index, _)| &text[index..]);
    let suffix = suffixes.find(|suffix| display_width(suffix) <= max_width / 3).unwrap_or_default();
    truncate(text, max_width - display_width(suffix)) + suffix
}

/// Wraps `text` at spaces. Words wider than a line are truncated.
pub(super) fn wrap(text: &str, max_width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let available = lines.last().map_or(0, |line| max_width.saturating_sub(display_width(line) + 1));
        match lines.last_mut() {
            Some(line) if line.is_empty() => line.push_str(&truncate(word, max_width)),
            Some(line) if display_width(word) <= available => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(truncate(word, max_width)),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn formats_numbers_with_units() {
        for (value, text) in
            [(0.0, "0"), (0.34, "0.3"), (9.96, "10"), (999.0, "999"), (999.6, "1.0k"), (45_300.0, "45k")]
        {
            assert_eq!(format_rate(Some(value)), text);
        }
        for (value, text) in [(0.0, "0 B"), (1023.0, "1023 B"), (1536.0, "1.5 KiB"), (1e10, "9.3 GiB")] {
            assert_eq!(format_byte_rate(Some(value)), text);
        }
        for (value, text) in [(0, "0"), (99_999, "99999"), (100_000, "100k"), (u64::MAX, "18447P")] {
            assert_eq!(format_count(value), text);
        }
        for (seconds, text) in
            [(0.000_25, "250 us"), (0.0042, "4.2 ms"), (0.25, "250 ms"), (2.5, "2.5 s"), (60.0, "60 s")]
        {
            assert_eq!(format_latency(Some(seconds)), text);
        }
        for (seconds, text) in [
            (0.0, "0s"),
            (4.25, "4.2s"),
            (59.9, "59s"),
            (185.0, "3m05s"),
            (7_800.0, "2h10m"),
            (446_400.0, "5d04h"),
        ] {
            assert_eq!(format_duration(Some(seconds)), text);
        }
    }

    #[test]
    fn sanitize_escapes_control_characters() {
        assert_eq!(sanitize("a\u{1b}[2Jb\r\n\u{9b}c"), r"a\u001b[2Jb\r\n\u009bc");
    }

    #[test]
    fn truncate_middle_keeps_pod_suffix() {
        assert_eq!(truncate_middle("checkout-7d9f8b6c5-x2k4q", 18), "checkout-7d…-x2k4q");
        assert_eq!(truncate_middle("web-0", 5), "web-0");
    }

    #[test]
    fn wrap_breaks_between_words() {
        assert_eq!(wrap("one two three", 7), ["one two", "three"]);
        assert_eq!(wrap("indivisible", 5), ["indi…"]);
        assert_eq!(wrap("", 5), [""]);
    }

    #[test]
    fn truncate_handles_emoji_variation_selectors() {
        for max_width in 0..8 {
            assert!(
                display_width(&truncate("\u{263a}\u{fe0f}\u{263a}\u{fe0f}\u{263a}\u{fe0f}", max_width))
                    <= max_width
            );
        }
    }

    proptest! {
        #[test]
        fn truncate_never_exceeds_width(text in "\\PC{0,20}", max_width in 0usize..12) {
            prop_assert!(display_width(&truncate(&text, max_width)) <= max_width);
            prop_assert!(display_width(&truncate_middle(&text, max_width)) <= max_width);
        }
    }
}
