//! Address patterns with ranges: `10.9.0.{1...4}:9000` expands to four addresses, and
//! `unix:/run/{1...2}.sock` to two.

use schemars::json_schema;

use super::{Address, ValueError};

/// Maximum number of addresses that a pattern can expand to.
pub const MAX_ADDRESSES: usize = 1024;

const MAX_LENGTH: usize = 128;
// Matches either an IP address and port, or a Unix socket path. IPv4 octets and the port (1 to 65535) may be
// ranges, and IPv6 addresses are in brackets.
pub(crate) const ADDRESS_PATTERN: &str = r"^((((25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])|\{(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])\.\.\.(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])\})(\.((25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])|\{(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])\.\.\.(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])(\.(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])){3})\]):((6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})|\{(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\.\.\.(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\})|unix:/[-A-Za-z0-9._/@%+=]*(\{[0-9]{1,5}\.\.\.[0-9]{1,5}\})?[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=}])$";

/// An `ip:port` or `unix:/path` address that may contain inclusive ranges, written `{a...b}`. IPv6 addresses
/// are in brackets.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{text}")]
pub struct AddressPattern {
    text: String,
    addresses: Vec<Address>,
}

impl AddressPattern {
    /// Returns the expanded addresses in order. There are 1 to [`MAX_ADDRESSES`] of them.
    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// Returns an error for the first address that is not a usable backend or that loops back to `listener`.
    pub fn check_usable_as_backends(&self, listener: Option<&Address>) -> Option<ValueError> {
        self.addresses.iter().find_map(|address| address.check_usable_as_backend(listener))
    }

    fn parse(text: &str) -> Result<Self, ValueError> {
        let fail = |ValueError { message, remedy }| {
            ValueError::new(format!("{text:?} is not an address: {message}"), remedy)
        };
        if text.len() > MAX_LENGTH {
            return Err(fail(ValueError::new("it is longer than 128 characters", "use a shorter one")));
        }
        let mut addresses = Vec::new();
        for expanded in expand_ranges(text).map_err(fail)? {
            // The error already quotes the address. If the address was expanded from a range, also quote the
            // original pattern.
            let with_context = |error: ValueError| if expanded == text { error } else { fail(error) };
            addresses.push(expanded.parse().map_err(with_context)?);
        }
        Ok(Self { text: text.to_owned(), addresses })
    }
}

/// Expands every `{a...b}` into the Cartesian product of all ranges, with the leftmost varying slowest.
fn expand_ranges(text: &str) -> Result<Vec<String>, ValueError> {
    let mut expanded = vec![String::new()];
    let mut rest = text;
    while let Some(open) = rest.find('{') {
        let (literal, tail) = rest.split_at(open);
        let close = tail.find('}');
        let close = close.ok_or_else(|| ValueError::new("unclosed {", "use a range such as {1...4}"))?;
        let range = &tail[1..close];
        let bounds = range.split_once("...").and_then(|(first, last)| {
            let number = |digits: &str| {
                (digits.len() <= 5 && digits.bytes().all(|b| b.is_ascii_digit()))
                    .then(|| digits.parse::<u32>().ok())?
            };
            Some((number(first)?, number(last)?))
        });
        let (first, last) = bounds.ok_or_else(|| {
            let message = format!("{{{}}} is not a range", range.escape_debug());
            ValueError::new(message, "use a range such as {1...4}")
        })?;
        if first > last {
            let message = format!("the range {{{range}}} is descending");
            return Err(ValueError::new(message, "put the smaller number first"));
        }
        let count = (last - first) as usize + 1;
        if expanded.len().saturating_mul(count) > MAX_ADDRESSES {
            let message = format!("it expands to more than {MAX_ADDRESSES} addresses");
            return Err(ValueError::new(message, "use smaller ranges"));
        }
        expanded = expanded
            .iter()
            .flat_map(|head| (first..=last).map(move |number| format!("{head}{literal}{number}")))
            .collect();
        rest = &tail[close + 1..];
    }
    expanded.iter_mut().for_each(|head| head.push_str(rest));
    Ok(expanded)
}

text_unit!(
    AddressPattern,
    json_schema!({
        "type": "string",
        "pattern": ADDRESS_PATTERN,
        "maxLength": 80,
        "description": "ip:port (IPv6 in brackets) or unix:/path. {1...4} is a range, so 10.9.0.{1...4}:9000 expands to four addresses.",
        // The pattern already rejects these errors, but CEL rules give readable messages. Keep the rules
        // cheap: the API server multiplies their cost by 57,344, the maximum number of addresses in a policy.
        // Each function call adds to the cost, as do every four characters of a regular expression.
        // `[x].all(a, ...)` binds `x` to `a`, so that it is evaluated only once.
        "x-kubernetes-validations": [
            {
                "rule": "self.startsWith('unix:/') || self.startsWith('[') || self.find('.*:').findAll('[.]').size() >= 3",
                "message": "must be ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000, or unix:/run/app.sock; for a \
                 host name, use dns: {host, port}",
                "refusedIf": "it is not of the form `10.9.0.1:9000`, `[fd00::1]:9000` or `unix:/run/app.sock`; use `dns` for host names",
            },
            {
                "rule": r"self.startsWith('[') || [self.find('.*:').findAll('\\d+')].all(n, n.size() < 4 || [n[0], n[1], n[2], n[3], n[n.size() - 1]].all(one, one.size() < 3 || (one.size() == 3 && one < '256')))",
                "message": "IPv4 octets must be 0 to 255",
                "refusedIf": "an IPv4 octet is greater than 255",
            },
            {
                "rule": r"[self.find(':\\d+$')].all(port, port != ':0' && (port.size() < 6 || (port.size() == 6 && port <= ':65535')))",
                "message": "a port must be a number from 1 to 65535",
                "refusedIf": "a port is not a number from 1 to 65535",
            },
            {
                "rule": r"!self.matches('\\{.*\\{')",
                "message": "an address must not have more than one range: list several addresses instead",
                "refusedIf": "it has more than one range",
            },
            {
                "rule": r"[self.find('\\{.*\\}').findAll('\\d+')].all(n, n.size() != 1 && (n.size() != 2 || (self.contains('...') && int(n[0]) <= int(n[1]) && int(n[1]) - int(n[0]) < 1024)))",
                "message": "a range must be ascending, with the smaller number first as in {1...4}, and expand to at most 1024 addresses",
                "refusedIf": "a range is descending or expands to more than 1024 addresses",
            },
            // CEL in Kubernetes 1.30 has no `isIP`, so this rule validates an IPv6 address by its colon
            // positions and number of groups. The port counts as one group. A trailing IPv4 address,
            // recognized by its length, counts as two. The schema pattern validates the content of each
            // group.
            {
                "rule": "!self.startsWith('[') || [self.split(':')].all(g, g.size() > 3 && (g[0] != '[' || g[1] == '') && (g[g.size() - 2] != ']' || g[g.size() - 3] == '') && [self.findAll('::+')].all(gaps, gaps.size() == 0 ? g.size() + (g[g.size() - 2].size() > 5 ? 1 : 0) == 9 : gaps.size() == 1 && gaps[0] == '::' && g.size() + (g[g.size() - 2].size() > 5 ? 1 : 0) <= (g[0] == '[' || g[g.size() - 2] == ']' ? 10 : 9)))",
                "message": "must be a valid IPv6 address, as in [fd00::1]:9000",
                "refusedIf": "it starts with `[` but is not an IPv6 address such as `[fd00::1]:9000`",
            },
        ],
    })
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_expand_leftmost_slowest() {
        let pattern: AddressPattern = "10.{1...2}.0.{8...9}:9000".parse().unwrap();
        let texts: Vec<String> = pattern.addresses().iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["10.1.0.8:9000", "10.1.0.9:9000", "10.2.0.8:9000", "10.2.0.9:9000"]);
        let ipv6: AddressPattern = "[fd00::{1...2}]:{80...81}".parse().unwrap();
        assert_eq!(ipv6.addresses().len(), 4);
        assert_eq!("127.0.0.1:1".parse::<AddressPattern>().unwrap().addresses().len(), 1);
    }

    #[test]
    fn invalid_address_error_includes_remedy() {
        for (text, hint) in [
            ("10.0.0.{4...1}:80", "smaller number first"),
            ("10.0.0.{1..4}:80", "{1...4}"),
            ("10.0.0.{1...4:80", "unclosed {"),
            ("10.0.0.{250...260}:80", "ip:port"),
            ("10.0.0.1", "\"10.0.0.1\" has no port; use 10.0.0.1:9000"),
            ("fd00::1", "use [fd00::1]:9000"),
            ("10.0.0.256:80", "ip:port"),
            ("minio:9000", "use dns: {host: minio, port: 9000}"),
            ("10.0.0.1:0", "1 to 65535"),
            ("10.{0...255}.{0...255}.1:80", "more than 1024"),
        ] {
            let error = text.parse::<AddressPattern>().unwrap_err().to_string();
            assert!(error.contains(hint), "{text}: {error}");
        }
    }
}
