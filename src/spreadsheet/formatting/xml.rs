//! Streams the parts (XML files) inside an .xlsx or .ods ZIP archive, for the readers that extract
//! cell formatting during a spreadsheet import.

use std::io::{BufReader, Cursor};

use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};
use zip::ZipArchive;

/// An XML event. An empty element yields both `Start` and `End`.
#[derive(Clone, Copy)]
pub enum Node<'a> {
    Start(&'a BytesStart<'a>),
    /// The local name of the element.
    End(&'a str),
    Text(&'a str),
}

/// Returns the name under which the ZIP file stores a part. Some writers use different casing or
/// backslashes.
pub fn find_part(archive: &ZipArchive<Cursor<&[u8]>>, part: &str) -> Option<String> {
    let mut names = archive.file_names();
    let name = names.find(|name| name.replace('\\', "/").eq_ignore_ascii_case(part))?;
    Some(name.to_owned())
}

/// Passes each node of a part to `visit`, until it returns false. Returns `None` if the part is
/// missing or malformed.
pub fn visit_nodes(
    bytes: &[u8],
    part: &str,
    mut visit: impl FnMut(Node<'_>) -> bool,
) -> Option<()> {
    let mut archive = ZipArchive::new(Cursor::new(bytes)).ok()?;
    let name = find_part(&archive, part)?;
    let mut reader = Reader::from_reader(BufReader::new(archive.by_name(&name).ok()?));
    // As lenient as calamine: formatting must not get lost in a sheet whose values can be read.
    let config = reader.config_mut();
    config.expand_empty_elements = true;
    config.check_end_names = false;
    let mut buffer = Vec::new();
    loop {
        let proceed = match reader.read_event_into(&mut buffer).ok()? {
            Event::Start(element) => visit(Node::Start(&element)),
            Event::End(element) => visit(Node::End(element.local_name().as_ref())),
            Event::Text(text) => visit(Node::Text(&text.xml10_content())),
            Event::GeneralRef(name) => {
                let reference = format!("&{};", name.xml10_content());
                visit(Node::Text(&unescape(&reference).unwrap_or_default()))
            }
            Event::Eof => false,
            _ => true,
        };
        if !proceed {
            return Some(());
        }
        buffer.clear();
    }
}

/// Visits only the start tags of an XML part. See [`visit_nodes`].
pub fn visit_elements(
    bytes: &[u8],
    part: &str,
    mut visit: impl FnMut(&BytesStart<'_>) -> bool,
) -> Option<()> {
    visit_nodes(bytes, part, |node| match node {
        Node::Start(element) => visit(element),
        Node::End(_) | Node::Text(_) => true,
    })
}

/// Returns the value of the attribute with this local name, in any namespace.
pub fn attribute(element: &BytesStart<'_>, name: &str) -> Option<String> {
    let mut attributes = element.attributes();
    let mut attributes = attributes.with_checks(false).flatten();
    let found = attributes.find(|a| a.key.local_name().as_ref() == name)?;
    let value = found.normalized_value(quick_xml::XmlVersion::Implicit1_0);
    Some(value.ok()?.into_owned())
}

pub fn bool_attribute(element: &BytesStart<'_>, name: &str) -> bool {
    matches!(attribute(element, name).as_deref(), Some("1" | "true"))
}

pub fn numeric_attribute<N: std::str::FromStr>(element: &BytesStart<'_>, name: &str) -> Option<N> {
    attribute(element, name)?.parse().ok()
}
