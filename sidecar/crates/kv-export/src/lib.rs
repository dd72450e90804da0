//! The export format of the key-value store: one JSON object per line, with the value in base64.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Read, Seek},
    path::{Path, PathBuf},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use clap::Args;
use crds::units::Duration;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

/// The store's limits.
const MAX_KEY_BYTES: usize = 1024;
pub const MAX_VALUE_BYTES: usize = 1 << 20;

pub const DATABASE_COUNT: u8 = 16;
/// The store spends 17 bytes of a key on its database.
pub const MAX_DATABASE_KEY_BYTES: usize = MAX_KEY_BYTES - 17;

const MAX_LINE_BYTES: u64 = 2 << 20;
/// More input from a pipe goes to a temporary file. The export of a full default store needs none.
const MAX_BUFFERED_BYTES: usize = 64 << 20;
const MAX_PIPED_GIB: u64 = 4;

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    /// The Redis database of a key that the HTTP API cannot name. If this is set, the key is in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<u8>,
    pub key: String,
    pub value: Base64,
    /// The seconds that the key had left when it was exported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u64>,
}

/// The flags of an import from a Redis server, which the sidecar and the kubectl plugin share.
#[derive(Debug, Clone, Args)]
pub struct RedisImportArgs {
    /// With a Redis URL: copy the other keys even if the store cannot take some
    #[arg(long)]
    pub skip_unsupported: bool,

    /// With a Redis URL: keep copying what changes on that server, until interrupted
    #[arg(long)]
    pub follow: bool,

    /// With a Redis URL: the store's port for Redis clients
    #[arg(long, value_name = "PORT", default_value_t = 6379)]
    pub redis_port: u16,
}

/// Returns the source of an import if that is a Redis server and not a file.
pub fn redis_url(source: &Path) -> Option<&str> {
    source
        .to_str()
        .filter(|text| matches!(text.split_once("://"), Some(("redis" | "rediss" | "valkey" | "valkeys", _))))
}

#[derive(Debug, derive_more::Display)]
#[display("{}", BASE64_STANDARD.encode(_0))]
pub struct Base64(pub Vec<u8>);

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("cannot open {}", .0.display())]
    Open(PathBuf, #[source] io::Error),
    #[error("cannot copy the input to a temporary file; import from a file, or set TMPDIR")]
    Copy(#[from] io::Error),
    #[error(
        "the input from the pipe exceeds {MAX_PIPED_GIB} GiB; import from a file, which can have any size"
    )]
    LongPipe,
    #[error("it has lost lines; import it again once it is complete")]
    Truncated,
    #[error("line {0}: {1}; correct the file and retry")]
    Line(usize, LineError),
}

#[derive(Debug, thiserror::Error)]
pub enum LineError {
    #[error(transparent)]
    Read(#[from] io::Error),
    /// The parser's own message is omitted, because it can quote a secret value.
    #[error(r#"invalid at column {0}: expected {{"key":"TEXT","value":"BASE64"}}, with an optional "ttl" in seconds"#)]
    Syntax(usize),
    #[error("the file is in UTF-16, which Windows PowerShell writes, but must be in UTF-8")]
    Utf16,
    #[error("the key must have 1 to {MAX_KEY_BYTES} bytes")]
    KeyLength,
    #[error(
        "the database must be below {DATABASE_COUNT}, and its key the base64 of up to {MAX_DATABASE_KEY_BYTES} bytes"
    )]
    DatabaseKey,
    #[error("the value exceeds {MAX_VALUE_BYTES} bytes")]
    ValueLength,
    #[error("the ttl is zero or too large")]
    Ttl,
}

/// Checks a whole file, or standard input for `-`, so that a bad one can be rejected before anything is written. Then
/// returns the number of records, and reads them a second time.
pub fn read_records(
    path: &Path,
) -> Result<(usize, impl Iterator<Item = Result<Record, ReadError>>), ReadError> {
    let file = (path != "-").then(|| File::open(path)).transpose();
    let mut file = file.map_err(|error| ReadError::Open(path.to_owned(), error))?;
    let input: Box<dyn Read> = if let Some(file) = &file { Box::new(file) } else { Box::new(io::stdin()) };
    let is_pipe = file.is_none() || !path.is_file();
    let mut copy = BufWriter::new(tempfile::spooled_tempfile(MAX_BUFFERED_BYTES));
    let count = if is_pipe {
        copy_records(input.take((MAX_PIPED_GIB << 30) + 1), &mut copy)?
    } else {
        parse_lines(input).try_fold(0, |count, record| record.map(|_| count + 1))?
    };
    copy.rewind()?;
    // By now, the path may name another file.
    let input: Box<dyn Read> = match file.take_if(|_| !is_pipe) {
        Some(mut file) => Box::new(file.rewind().map(|()| file)?),
        None => Box::new(copy.into_parts().0),
    };
    Ok((count, parse_lines(input).chain([Err(ReadError::Truncated)]).take(count)))
}

/// Returns the number of records, unless the input reaches its limit.
fn copy_records(mut input: io::Take<impl Read>, copy: &mut impl io::Write) -> Result<usize, ReadError> {
    let count = parse_lines(&mut input)
        .try_fold(0, |count, record| Ok(record?.write_line(copy).map(|()| count + 1)?));
    if input.limit() == 0 { Err(ReadError::LongPipe) } else { count }
}

fn parse_lines(input: impl Read) -> impl Iterator<Item = Result<Record, ReadError>> {
    let mut input = BufReader::new(input);
    let lines = (1..).map_while(move |line| {
        let mut text = Vec::new();
        let record = match input.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut text) {
            Err(error) => Err(error.into()),
            Ok(0) => return None,
            Ok(length) if length as u64 == MAX_LINE_BYTES => Err(LineError::ValueLength),
            Ok(_) if text.trim_ascii().is_empty() => return Some(None),
            Ok(_) => Record::parse(text.trim_ascii_end()),
        };
        Some(Some(record.map_err(|cause| ReadError::Line(line, cause))))
    });
    lines.flatten()
}

impl Record {
    pub fn write_line(&self, output: &mut impl io::Write) -> io::Result<()> {
        let mut line = serde_json::to_vec(self)?;
        line.push(b'\n');
        output.write_all(&line)
    }

    /// Returns the TTL, if there is one and the store's API can express it.
    pub fn ttl_parameter(&self) -> Option<Duration> {
        let seconds = self.ttl.filter(|seconds| *seconds > 0)?;
        format!("{}h{}s", seconds / 3600, seconds % 3600).parse().ok()
    }

    fn parse(line: &[u8]) -> Result<Self, LineError> {
        if matches!(line, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
            return Err(LineError::Utf16);
        }
        let line = line.strip_prefix(UTF8_BOM).unwrap_or(line);
        let record: Self = serde_json::from_slice(line).map_err(|error| LineError::Syntax(error.column()))?;
        let is_database_key =
            || BASE64_STANDARD.decode(&record.key).is_ok_and(|key| key.len() <= MAX_DATABASE_KEY_BYTES);
        if record.database.is_some_and(|database| database >= DATABASE_COUNT || !is_database_key()) {
            Err(LineError::DatabaseKey)
        } else if record.database.is_none() && !(1..=MAX_KEY_BYTES).contains(&record.key.len()) {
            Err(LineError::KeyLength)
        } else if record.value.0.len() > MAX_VALUE_BYTES {
            Err(LineError::ValueLength)
        } else if record.ttl.is_some() && record.ttl_parameter().is_none() {
            Err(LineError::Ttl)
        } else {
            Ok(record)
        }
    }
}

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(deserializer)?).map(Self).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests;
