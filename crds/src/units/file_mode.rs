//! File permissions in octal, as for `chmod`: `0644`.

use super::ValueError;
use crate::schema;

const PATTERN: &str = "^0[4-7][0-7]{2}$";

/// Unix file permissions. The owner always has read access.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, derive_more::Display)]
#[display("{_0:04o}")]
pub struct FileMode(u16);

impl FileMode {
    /// 0644: readable by all, writable by the owner.
    pub const WORLD_READABLE: Self = Self(0o644);

    pub const fn bits(self) -> u32 {
        self.0 as u32
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        let is_well_formed =
            text.len() == 4 && text.starts_with('0') && text.bytes().all(|byte| byte.is_ascii_digit());
        let mode = u16::from_str_radix(text, 8).ok().filter(|mode| is_well_formed && mode & 0o400 != 0);
        mode.map(Self).ok_or_else(|| {
            let remedy = "use four octal digits in quotes, as in \"0644\" or \"0640\"";
            ValueError::not(text, "a valid owner-readable file mode", remedy)
        })
    }
}

text_unit!(
    FileMode,
    schema::string_schema(PATTERN, 4, "Octal file permissions as a quoted string, such as \"0644\".")
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_octal_and_requires_owner_read() {
        for (text, bits) in [("0644", 0o644), ("0640", 0o640), ("0400", 0o400), ("0755", 0o755)] {
            let mode: FileMode = text.parse().unwrap();
            assert_eq!((mode.bits(), mode.to_string().as_str()), (bits, text));
        }
        for text in ["", "644", "420", "0200", "4755", "0888", "+644", "0o644", "00644"] {
            assert!(text.parse::<FileMode>().is_err(), "{text}");
        }
    }
}
