//! A strict parser for the OpenMetrics text that the sidecar serves. Any other syntax is an error with a line
//! number, and a missing `# EOF` is treated as truncation.

use std::borrow::Cow;

type Labels<'a> = Vec<(&'a str, Cow<'a, str>)>;

/// One sample: a metric name, its labels and a value.
#[derive(Debug, Clone, PartialEq)]
pub struct Sample<'a> {
    pub name: &'a str,
    labels: Labels<'a>,
    pub value: f64,
}

/// An error from parsing OpenMetrics text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpositionError {
    #[error("line {line} of the response is not valid OpenMetrics text")]
    InvalidLine { line: usize },
    #[error("the response does not end with `# EOF`")]
    MissingEof,
}

impl<'a> Sample<'a> {
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(label, _)| *label == name).map(|(_, value)| value.as_ref())
    }
}

/// Parses all samples in document order.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn parse_samples(text: &str) -> Result<Vec<Sample<'_>>, ExpositionError> {
    let mut samples = Vec::new();
    for_each_sample(text, |sample| samples.push(sample)).map(|()| samples)
}

/// Passes each sample to `visit` in document order, without holding all of them in memory.
pub fn for_each_sample<'a>(text: &'a str, mut visit: impl FnMut(Sample<'a>)) -> Result<(), ExpositionError> {
    for (line, number) in text.lines().zip(1..) {
        if line == "# EOF" {
            return Ok(());
        }
        if !line.starts_with('#') {
            visit(parse_sample(line).ok_or(ExpositionError::InvalidLine { line: number })?);
        }
    }
    Err(ExpositionError::MissingEof)
}

fn parse_sample(line: &str) -> Option<Sample<'_>> {
    let end = line.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_' || c == ':'))?;
    let (name, rest) = line.split_at(end);
    let (labels, rest) = match rest.strip_prefix('{') {
        Some(rest) => parse_labels(rest)?,
        None => (Vec::new(), rest),
    };
    let value = rest.strip_prefix(' ')?.parse().ok()?;
    (!name.is_empty()).then_some(Sample { name, labels, value })
}

/// Parses the labels after an opening brace. Returns them and the input after the closing brace.
fn parse_labels(mut rest: &str) -> Option<(Labels<'_>, &str)> {
    let mut labels = Vec::new();
    loop {
        if let Some(rest) = rest.strip_prefix('}') {
            return Some((labels, rest));
        }
        let (name, tail) = rest.split_once("=\"")?;
        let (value, tail) = parse_label_value(tail)?;
        labels.push((name, value));
        rest = tail.strip_prefix(',').or_else(|| tail.starts_with('}').then_some(tail))?;
    }
}

/// Parses and unescapes a label value. Returns it and the input after the closing quote.
fn parse_label_value(text: &str) -> Option<(Cow<'_, str>, &str)> {
    let mut value = String::new();
    let mut escaped = false;
    for (index, character) in text.char_indices() {
        match (escaped, character) {
            (true, 'n') => value.push('\n'),
            (true, '\\' | '"') => value.push(character),
            (true, _) => return None,
            (false, '\\') => {}
            (false, '"') => {
                let raw = &text[..index];
                let value = if raw.contains('\\') { Cow::Owned(value) } else { Cow::Borrowed(raw) };
                return Some((value, &text[index + 1..]));
            }
            (false, _) => value.push(character),
        }
        escaped = !escaped && character == '\\';
    }
    None
}

#[cfg(test)]
mod tests {
    use prometheus_client::{
        encoding::text::encode,
        metrics::{counter::Counter, family::Family, histogram::Histogram},
        registry::Registry,
    };
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_encoder_output() {
        let mut registry = Registry::default();
        let family = Family::<Vec<(String, String)>, Counter>::default();
        let special_chars = "a \"quoted\\path\"\nand {braces}, commas=\"x\"";
        family
            .get_or_create(&vec![
                ("one".to_owned(), special_chars.to_owned()),
                ("two".to_owned(), String::new()),
            ])
            .inc_by(7);
        registry.register("requests", "Requests", family);
        let histogram = Histogram::new([0.5]);
        histogram.observe(2.0);
        registry.register("seconds", "Seconds", histogram);
        let mut page = String::new();
        encode(&mut page, &registry).unwrap();

        let samples = parse_samples(&page).unwrap();
        let names: Vec<_> = samples.iter().map(|sample| (sample.name, sample.value)).collect();
        let expected = [
            ("requests_total", 7.0),
            ("seconds_sum", 2.0),
            ("seconds_count", 1.0),
            ("seconds_bucket", 0.0),
            ("seconds_bucket", 1.0),
        ];
        assert_eq!(names, expected);
        assert_eq!((samples[0].label("one"), samples[0].label("two")), (Some(special_chars), Some("")));
        assert_eq!((samples[4].label("le"), samples[4].label("one")), (Some("+Inf"), None));
    }

    #[test]
    fn rejects_malformed_input() {
        assert_eq!(parse_samples("a 1\nb 2\n"), Err(ExpositionError::MissingEof), "truncated input");
        for line in
            ["<html>", "a", "a x", "a{b} 1", "a{b=\"c 1", "a{b=\"\\x\"} 1", "a{b=\"c\"d=\"e\"} 1", " 1", ""]
        {
            let page = format!("good 1\n{line}\n# EOF\n");
            assert_eq!(parse_samples(&page), Err(ExpositionError::InvalidLine { line: 2 }), "{line:?}");
        }
    }

    proptest! {
        #[test]
        fn never_panics(page in "[a-z{}=\",\\\\ \n#EOF0-9.]{0,80}\\PC{0,8}") {
            let _ = parse_samples(&page);
        }
    }
}
