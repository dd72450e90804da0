//! Redacts the values of secret parameters before a path is logged.

use memchr::{memchr, memchr2, memchr3};

const REDACTED: &[u8] = b"REDACTED";

/// Words that mark a secret only as the whole name. Names are compared in lowercase and without punctuation, so
/// that `api_key`, `api-key` and `apiKey` are the same.
pub(super) const SECRET_NAMES: &[&str] = &[
    "auth",
    "bearer",
    "code",
    "connectsid",
    "key",
    "otp",
    "pass",
    "pin",
    "pw",
    "sess",
    "sessid",
    "sid",
    "sig",
    "ssid",
    "tgt",
    "totp",
];

/// Words that mark a secret at the end of a name, as in `private_token` and `X-Amz-Signature`.
pub(super) const SECRET_SUFFIXES: &[&str] = &[
    "accesskey",
    "accesskeyid",
    "apikey",
    "appkey",
    "assertion",
    "authcode",
    "authkey",
    "authorization",
    "authorizationcode",
    "cookie",
    "credential",
    "credentials",
    "customerkey",
    "csrf",
    "devicecode",
    "encryptionkey",
    "hmac",
    "jwt",
    "passcode",
    "passphrase",
    "passwd",
    "password",
    "passwordconfirmation",
    "phpsessid",
    "privatekey",
    "pwd",
    "samlart",
    "samlrequest",
    "samlresponse",
    "secret",
    "secretkey",
    "session",
    "sessionid",
    "sessionkey",
    "sesskey",
    "signature",
    "subscriptionkey",
    "ticket",
    "token",
    "tokenhint",
    "verifier",
    "xsrf",
];

/// The endings of pagination cursors, which grant no access.
const CURSOR_SUFFIXES: &[&str] = &["continuationtoken", "nexttoken", "pagetoken"];

/// Only this many bytes at the end of a parameter's name are compared.
const MAX_PARAM_NAME_LEN: usize = 64;

/// Redacts a set of query parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct QueryRedactor {
    extra_names: Box<[Vec<u8>]>,
}

impl QueryRedactor {
    pub(super) fn new(extra_names: &[String]) -> Self {
        let normalize = |name: &String| name.bytes().filter_map(normalize_name_byte).collect();
        Self { extra_names: extra_names.iter().map(normalize).collect() }
    }

    /// Passes the redacted path to `emit` in segments. Everything from a secret's name up to the next `&` is
    /// redacted. A path parameter, such as `;jsessionid=`, is redacted up to the query.
    pub(super) fn write_redacted<'a>(&self, path: &'a [u8], mut emit: impl FnMut(&'a [u8])) {
        let Some(start) = memchr3(b';', b'?', b'#', path) else { return emit(path) };
        emit(&path[..=start]);
        let mut rest = &path[start + 1..];
        let mut is_in_query = path[start] != b';';
        loop {
            let end = if is_in_query { memchr(b'&', rest) } else { memchr2(b'?', b'#', rest) };
            let end = end.unwrap_or(rest.len());
            is_in_query = true;
            let parameter = &rest[..end];
            match self.secret_value_offset(parameter) {
                Some(value) => {
                    emit(&parameter[..value]);
                    emit(REDACTED);
                }
                None => emit(parameter),
            }
            if end == rest.len() {
                return;
            }
            emit(&rest[end..=end]);
            rest = &rest[end + 1..];
        }
    }

    /// Returns the offset at which a secret value starts in `parameter`. That can be inside another value,
    /// because some servers also split at `;`, and a return URL has a query of its own.
    fn secret_value_offset(&self, parameter: &[u8]) -> Option<usize> {
        let mut name = [0; MAX_PARAM_NAME_LEN];
        // This is `None` inside a value.
        let mut name_len = Some(0);
        let mut rest = parameter;
        while let Some(byte) = take_decoded_byte(&mut rest) {
            match (byte, name_len) {
                (b';' | b'?' | b'&' | b'#', _) => name_len = Some(0),
                (b'=', Some(len)) if self.is_secret(&name[..len]) => {
                    return Some(parameter.len() - rest.len());
                }
                (b'=', _) | (_, None) => name_len = None,
                (_, Some(mut len)) => {
                    let Some(byte) = normalize_name_byte(byte) else { continue };
                    if len == name.len() {
                        name.copy_within(1.., 0);
                        len -= 1;
                    }
                    name[len] = byte;
                    name_len = Some(len + 1);
                }
            }
        }
        None
    }

    fn is_secret(&self, name: &[u8]) -> bool {
        let ends_with_any = |words: &[&str]| words.iter().any(|word| name.ends_with(word.as_bytes()));
        ends_with_any(SECRET_SUFFIXES) && !ends_with_any(CURSOR_SUFFIXES)
            || SECRET_NAMES.iter().any(|word| word.as_bytes() == name)
            || self.extra_names.iter().any(|extra| extra == name)
    }
}

fn normalize_name_byte(byte: u8) -> Option<u8> {
    (!byte.is_ascii_punctuation()).then_some(byte.to_ascii_lowercase())
}

/// Removes and returns the first byte of `text`, however many times it was percent-encoded.
fn take_decoded_byte(text: &mut &[u8]) -> Option<u8> {
    let mut byte = *text.split_off_first()?;
    while let (b'%', [high, low, rest @ ..]) = (byte, *text)
        && let Some((high, low)) = hex_digit(*high).zip(hex_digit(*low))
    {
        byte = high << 4 | low;
        *text = rest;
    }
    Some(byte)
}

fn hex_digit(byte: u8) -> Option<u8> {
    char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redacted(path: &str) -> String {
        let mut out = Vec::new();
        QueryRedactor::new(&["Voucher".to_owned()])
            .write_redacted(path.as_bytes(), |piece| out.extend_from_slice(piece));
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn redacts_only_secret_values() {
        for (path, expected) in [
            ("/a//b%2fc", "/a//b%2fc"),
            ("/a?", "/a?"),
            ("/a?list-type=2&prefix=x%20y&&c", "/a?list-type=2&prefix=x%20y&&c"),
            (
                "/o?X-Amz-Algorithm=AWS4&X-Amz-Credential=AKIA%2F20261122&X-Amz-Signature=0af&x=1",
                "/o?X-Amz-Algorithm=AWS4&X-Amz-Credential=REDACTED&X-Amz-Signature=REDACTED&x=1",
            ),
            ("/o?x-amz-security-TOKEN=a=b?c", "/o?x-amz-security-TOKEN=REDACTED"),
            ("/o?X%2DAmz%2dSignature=0af", "/o?X%2DAmz%2dSignature=REDACTED"),
            ("/o?a=1;Signature=0af;b=2&c=3", "/o?a=1;Signature=REDACTED&c=3"),
            ("/o?jwt=a.b.c&JWT=d&jwts=e", "/o?jwt=REDACTED&JWT=REDACTED&jwts=e"),
            ("/o?voucher=1&vouchers=2", "/o?voucher=REDACTED&vouchers=2"),
            ("/o?session=1&SID=2&ticket=3", "/o?session=REDACTED&SID=REDACTED&ticket=REDACTED"),
            ("/o?PHPSESSID=1&_app_session=2", "/o?PHPSESSID=REDACTED&_app_session=REDACTED"),
            ("/o?proxyTicket=1&_csrf=2", "/o?proxyTicket=REDACTED&_csrf=REDACTED"),
            ("/o?sessions=1&addressId=2&tickets=3", "/o?sessions=1&addressId=2&tickets=3"),
            ("/o?processId=1&access_id=2", "/o?processId=1&access_id=2"),
            ("/a;v=1;jsessionid=2/b?c=3", "/a;v=1;jsessionid=REDACTED?c=3"),
            ("/a;v=1/key=2?c=3", "/a;v=1/key=2?c=3"),
            ("/token=1/key=2", "/token=1/key=2"),
        ] {
            assert_eq!(redacted(path), expected);
        }
    }
}
