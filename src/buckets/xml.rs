//! Parses S3 XML responses into an element tree, and escapes text for requests.
//!
//! Unknown or missing elements are not errors here. The caller decides which elements it requires.

use std::borrow::Cow;

use quick_xml::Reader;
use quick_xml::events::Event;

/// Documents that are nested deeper than this are rejected.
const DEEPEST: usize = 16;

/// An XML element, without its attributes.
#[derive(Default)]
pub struct Element {
    /// The name without its namespace prefix.
    pub name: String,
    /// The text content, excluding child elements.
    pub text: String,
    /// Child elements in document order.
    pub children: Vec<Element>,
}

impl Element {
    /// Parses a document and returns its root element, or `None` if it is not valid XML.
    pub fn parse(document: &[u8]) -> Option<Self> {
        let mut reader = Reader::from_str(std::str::from_utf8(document).ok()?);
        // The bottom of the stack represents the document itself.
        let mut open = vec![Self::default()];
        loop {
            let event = reader.read_event().ok()?;
            let parent = open.last_mut()?;
            match event {
                Event::Start(tag) => {
                    if open.len() > DEEPEST {
                        return None;
                    }
                    open.push(Self::named(tag.local_name().as_ref()));
                }
                Event::Empty(tag) => parent.children.push(Self::named(tag.local_name().as_ref())),
                Event::End(_) => {
                    let closed = open.pop()?;
                    open.last_mut()?.children.push(closed);
                }
                Event::Text(text) => parent.text.push_str(&text),
                Event::CData(text) => parent.text.push_str(&text),
                Event::GeneralRef(reference) => parent.text.push(match &*reference {
                    "lt" => '<',
                    "gt" => '>',
                    "amp" => '&',
                    "apos" => '\'',
                    "quot" => '"',
                    _ => reference.resolve_char_ref().ok()??,
                }),
                Event::Eof => break,
                _ => {}
            }
        }
        let document = open.pop().filter(|_| open.is_empty())?;
        document.children.into_iter().next()
    }

    fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    pub fn all<'e>(&'e self, name: &'e str) -> impl Iterator<Item = &'e Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// Returns the first child with this name.
    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    /// Returns the text of the first child with this name, or an empty string if there is none.
    pub fn text_of(&self, name: &str) -> &str {
        self.child(name).map_or("", |child| &child.text)
    }

    /// Like [`Self::child_text`], but URL-decodes the text if `encoded` is set. Returns `None` if
    /// the encoding is invalid.
    pub fn name_of(&self, name: &str, encoded: bool) -> Option<String> {
        let text = self.text_of(name);
        if encoded {
            decode(text)
        } else {
            Some(text.to_owned())
        }
    }
}

/// Decodes URL query encoding (`%XX` and `+`).
fn decode(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'+' => b' ',
            b'%' => {
                let digit = |byte: Option<u8>| char::from(byte?).to_digit(16);
                let (high, low) = (digit(rest.next())?, digit(rest.next())?);
                u8::try_from(high * 16 + low).ok()?
            }
            byte => byte,
        });
    }
    String::from_utf8(bytes).ok()
}

/// Escapes text for use in an element. Returns `None` if it contains a character that XML cannot
/// represent.
pub fn escape(text: &str) -> Option<Cow<'_, str>> {
    let special = |c: char| c < ' ' || "<>&\u{fffe}\u{ffff}".contains(c);
    if !text.contains(special) {
        return Some(text.into());
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        match c {
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '&' => escaped.push_str("&amp;"),
            // A parser would normalize these whitespace characters if they were written literally.
            '\t' => escaped.push_str("&#9;"),
            '\n' => escaped.push_str("&#10;"),
            '\r' => escaped.push_str("&#13;"),
            c if special(c) => return None,
            c => escaped.push(c),
        }
    }
    Some(escaped.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        for text in ["", " a ", "a<b>&amp;'\"", "\r\n\t", "é😀", "]]>", "%2F+"] {
            let document = format!(
                "<?xml version=\"1.0\"?>\n<s:a xmlns:s='x'><b>{}</b></s:a>",
                escape(text).unwrap()
            );
            let read = Element::parse(document.as_bytes()).unwrap();
            assert_eq!((read.name.as_str(), read.text_of("b")), ("a", text));
        }
        for none in ["\0", "a\u{1}", "\u{ffff}"] {
            assert!(escape(none).is_none());
        }
    }

    #[test]
    fn what_is_no_document_isnt_read() {
        let deep = "<a>".repeat(100_000);
        for bad in ["", "x", "<a>", "<a></b>", "</a>", "<a>&nobody;</a>", &deep] {
            assert!(Element::parse(bad.as_bytes()).is_none());
        }
        assert!(Element::parse(b"<a>\xff</a>").is_none());
    }

    #[test]
    fn names_are_read_as_urls_write_them() {
        let read = Element::parse(b"<a><k>u/a+b%2B%25%C3%A9</k><x>%zz</x></a>").unwrap();
        assert_eq!(read.name_of("k", true).unwrap(), "u/a b+%é");
        assert_eq!(read.name_of("k", false).unwrap(), "u/a+b%2B%25%C3%A9");
        assert_eq!(read.name_of("x", true), None);
    }
}
