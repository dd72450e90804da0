use std::fs;

use super::*;

const LINE: &str = "{\"key\":\"a\",\"value\":\"YQ==\"}\n";

#[test]
fn pipe_is_refused_wherever_its_limit_falls() {
    let text = LINE.repeat(3);
    for limit in 1..=text.len() as u64 {
        let result = copy_records(text.as_bytes().take(limit), &mut io::sink());
        assert!(matches!(result, Err(ReadError::LongPipe)), "{limit}: {result:?}");
    }
    let mut copy = Vec::new();
    assert_eq!(copy_records(text.as_bytes().take(text.len() as u64 + 1), &mut copy).unwrap(), 3);
    assert_eq!(copy, text.as_bytes());
}

/// Checks a file of three lines, and then reads it with this many.
fn read_after_change(lines: usize) -> Vec<Result<Record, ReadError>> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, LINE.repeat(3)).unwrap();
    let (count, records) = read_records(file.path()).unwrap();
    assert_eq!(count, 3);
    fs::write(&file, LINE.repeat(lines)).unwrap();
    records.collect()
}

#[test]
fn truncated_file_ends_with_error() {
    assert!(matches!(read_after_change(0)[..], [Err(ReadError::Truncated)]));
    assert!(matches!(read_after_change(2)[..], [Ok(_), Ok(_), Err(ReadError::Truncated)]));
}

#[test]
fn only_checked_lines_are_read() {
    assert!(matches!(read_after_change(3)[..], [Ok(_), Ok(_), Ok(_)]));
    assert!(matches!(read_after_change(5)[..], [Ok(_), Ok(_), Ok(_)]));
}
