//! Reads the text of elements in S3's XML documents. Performs no I/O.

use quick_xml::{
    Reader,
    escape::resolve_xml_entity,
    events::{BytesRef, Event},
};

/// Returns the name and the text of each element that has one of these `names`, stopping at the first XML error.
pub(super) fn element_texts<'a>(body: &[u8], names: &[&'a str]) -> impl Iterator<Item = (&'a str, String)> {
    let mut reader = Reader::from_reader(body);
    reader.config_mut().allow_dangling_amp = true;
    std::iter::from_fn(move || {
        let mut element: Option<(&str, String)> = None;
        loop {
            match (reader.read_event().ok()?, &mut element) {
                (Event::Start(tag), _) => {
                    let name = names.iter().find(|name| **name == tag.local_name().into_inner());
                    element = name.map(|name| (*name, String::new())).or(element);
                }
                (Event::End(tag), Some((name, _))) if *name == tag.local_name().into_inner() => {
                    return element;
                }
                (Event::Text(part), Some((_, text))) => text.push_str(&part.xml10_content()),
                (Event::CData(part), Some((_, text))) => text.push_str(&part.xml10_content()),
                (Event::GeneralRef(reference), Some((_, text))) => {
                    text.push_str(&resolve_reference(&reference))
                }
                (Event::Eof, _) => return None,
                _ => {}
            }
        }
    })
}

/// Resolves an XML character or entity reference, such as `&amp;`. An unknown reference is returned
/// unchanged.
fn resolve_reference(reference: &BytesRef<'_>) -> String {
    let character = reference.resolve_char_ref().ok().flatten().map(String::from);
    let entity = || resolve_xml_entity(reference).map(str::to_owned);
    character.or_else(entity).unwrap_or_else(|| format!("&{};", &**reference))
}
