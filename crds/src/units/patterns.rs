//! Regular expression fragments shared by several schemas. Each accepts exactly what its parser does.

/// Matches a dotted-quad IPv4 address.
pub(super) const IPV4: &str =
    r"(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])(\.(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])){3}";

/// Returns a pattern for an IPv6 address: eight groups, or fewer with one `::`. `tail` is an alternative for the last
/// two groups, with a leading `|`, or empty.
pub(super) fn ipv6(tail: &str) -> String {
    const HEX: &str = "[0-9A-Fa-f]{1,4}";
    let group = format!("({HEX}:)");
    format!(
        "({group}{{6}}|::{group}{{0,5}}|{group}:{group}{{0,4}}|{group}{{2}}:{group}{{0,3}}|{group}{{3}}:{group}{{0,2}}\
         |{group}{{4}}:{group}?|{group}{{5}}:)({HEX}:{HEX}{tail})|({group}{{1,6}}|:):{HEX}|({group}{{1,7}}|:):"
    )
}

/// Matches a port from 1 to 65535.
pub(super) const PORT: &str =
    "6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}";

/// Matches one DNS label.
pub(super) const LABEL: &str = "[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?";

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    #[test]
    fn ipv6_pattern_accepts_what_the_parser_does() {
        let pattern = regex::Regex::new(&format!("^({})$", ipv6(&format!("|{IPV4}")))).unwrap();
        for count in 1..=10 {
            for empty_groups in 0..1 << count {
                let group = |index| if empty_groups >> index & 1 == 1 { "" } else { "aB0" };
                let groups = (0..count).map(group).collect::<Vec<_>>().join(":");
                for tail in ["", ":1.20.199.255", ":1.2.3.256", ":1.2.3.04", "12"] {
                    let text = format!("{groups}{tail}");
                    assert_eq!(pattern.is_match(&text), text.parse::<Ipv6Addr>().is_ok(), "{text}");
                }
            }
        }
    }
}
