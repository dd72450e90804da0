//! Parses S3 `DeleteObjects` requests, whose body lists up to 1,000 object keys. Performs no I/O.

use quick_xml::{
    Reader,
    escape::resolve_xml_entity,
    events::{BytesRef, Event},
    name::LocalName,
};

/// Maximum number of bytes of a `DeleteObjects` body to inspect. This is enough for 1,000 keys of 1 KiB each,
/// including XML tags and escapes.
pub(super) const MAX_BODY_BYTES: usize = 4 << 20;

/// Returns the text of each `Key` element, stopping at the first XML error.
pub(super) fn object_names(body: &[u8]) -> impl Iterator<Item = String> {
    let mut reader = Reader::from_reader(body);
    reader.config_mut().allow_dangling_amp = true;
    std::iter::from_fn(move || {
        let mut key: Option<String> = None;
        loop {
            match (reader.read_event().ok()?, &mut key) {
                (Event::Start(tag), _) if is_key_element(tag.local_name()) => key = Some(String::new()),
                (Event::End(tag), Some(_)) if is_key_element(tag.local_name()) => return key,
                (Event::Text(text), Some(key)) => key.push_str(&text.xml10_content()),
                (Event::CData(text), Some(key)) => key.push_str(&text.xml10_content()),
                (Event::GeneralRef(reference), Some(key)) => key.push_str(&resolve_reference(&reference)),
                (Event::Eof, _) => return None,
                _ => {}
            }
        }
    })
}

/// Returns `true` if `body` parses up to the end of its list, so that [`object_names`] misses no object.
pub(super) fn is_complete(body: &[u8]) -> bool {
    let mut reader = Reader::from_reader(body);
    loop {
        match reader.read_event() {
            Ok(Event::End(tag)) if tag.local_name().into_inner() == "Delete" => return true,
            Ok(Event::Eof | Event::DocType(_)) | Err(_) => return false,
            Ok(_) => {}
        }
    }
}

fn is_key_element(name: LocalName<'_>) -> bool {
    name.into_inner() == "Key"
}

/// Resolves an XML character or entity reference, such as `&amp;`. An unknown reference is returned
/// unchanged.
fn resolve_reference(reference: &BytesRef<'_>) -> String {
    let character = reference.resolve_char_ref().ok().flatten().map(String::from);
    let entity = || resolve_xml_entity(reference).map(str::to_owned);
    character.or_else(entity).unwrap_or_else(|| format!("&{};", &**reference))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_and_unescapes_object_names() {
        let object = |key: &str| format!("<Object><Key>{key}</Key><VersionId>1</VersionId></Object>");
        for (key, name) in [
            ("a/b.c", "a/b.c"),
            ("a &amp;&#38;&#x26; b", "a &&& b"),
            ("&lt;&gt;&quot;&apos;", "<>\"'"),
            ("ä", "ä"),
            ("&none; &#x110000; & b", "&none; &#x110000; & b"),
        ] {
            let body = format!("<Delete>{}{}<Quiet>true</Quiet></Delete>", object(key), object("last"));
            assert_eq!(object_names(body.as_bytes()).collect::<Vec<_>>(), [name, "last"]);
        }
        assert_eq!(object_names(b"<Key>a</Key><Key>cut").collect::<Vec<_>>(), ["a"]);
    }

    #[test]
    fn accepts_equivalent_xml_forms() {
        for body in [
            "<Delete><Object><Key><![CDATA[a&b]]></Key></Object></Delete>",
            "<Delete><Object><Key>a<![CDATA[&]]>b</Key></Object></Delete>",
            "<s3:Delete xmlns:s3='http://s3.amazonaws.com/doc/2006-03-01/'><s3:Key>a&amp;b</s3:Key></s3:Delete>",
            "<Delete><Key >a&#38;b</Key\n></Delete>",
            "<Delete><Key xml:space='preserve'>a&#x26;b</Key></Delete>",
            "<?xml version='1.0'?><Delete><!-- <Key>c</Key> --><Key>a<!-- no -->&amp;<?no?>b</Key></Delete>",
            "<Delete><Key/><Key>a&amp;b</Key></Delete>",
        ] {
            assert_eq!(object_names(body.as_bytes()).collect::<Vec<_>>(), ["a&b"], "{body}");
        }
    }
}
