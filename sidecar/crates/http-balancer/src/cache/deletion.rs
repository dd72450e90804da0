//! Parses S3 `DeleteObjects` requests, whose body lists up to 1,000 object keys. Performs no I/O.

use quick_xml::{Reader, events::Event};

use super::xml;

/// Maximum number of bytes of a `DeleteObjects` body to inspect. This is enough for 1,000 keys of 1 KiB each,
/// including XML tags and escapes.
pub(super) const MAX_BODY_BYTES: usize = 4 << 20;

/// Returns the text of each `Key` element, stopping at the first XML error.
pub(super) fn object_names(body: &[u8]) -> impl Iterator<Item = String> {
    xml::element_texts(body, &["Key"]).map(|(_, key)| key)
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
