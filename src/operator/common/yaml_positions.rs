//! Finds the lines of the values in a YAML stream, for error messages and for edits that keep comments.

use std::collections::BTreeMap;

use serde_yaml::granit_parser::{Event, Parser, StructureStyle};

use super::schema_validation::field_path;

#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    /// The line of the field's name, or of the list item, starting at 1.
    pub line: usize,
    pub column: usize,
    /// The last line of the value.
    pub last_line: usize,
    /// Whether the value is a list or a map that is written without brackets.
    pub is_block: bool,
}

/// The positions in one document, by a path such as `erase[3].where`.
#[derive(Debug, Default)]
pub struct DocumentPositions(pub BTreeMap<String, Position>);

enum Expected {
    Item(usize),
    Name,
    Value(String),
}

impl DocumentPositions {
    /// Indexes each document that is a map or a list, up to the first syntax error.
    #[must_use]
    pub fn parse(text: &str) -> Vec<Self> {
        let (mut documents, mut positions) = (Vec::new(), BTreeMap::<String, Position>::new());
        let (mut open, mut last_line) = (Vec::<(String, Expected)>::new(), 0);
        for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
            let (name, content) = match &event {
                Event::Scalar(text, ..) => (&**text, None),
                Event::Alias(_) => ("", None),
                Event::SequenceStart(style, ..) => ("", Some((style, Expected::Item(0)))),
                Event::MappingStart(style, ..) => ("", Some((style, Expected::Name))),
                Event::SequenceEnd | Event::MappingEnd => {
                    if let Some(position) =
                        open.pop().and_then(|(path, _)| positions.get_mut(&path))
                    {
                        last_line = if position.is_block {
                            last_line
                        } else {
                            span.start.line()
                        };
                        position.last_line = last_line;
                    }
                    documents.extend(
                        open.is_empty()
                            .then(|| Self(std::mem::take(&mut positions))),
                    );
                    continue;
                }
                _ => continue,
            };
            let path = match open.last_mut() {
                None if content.is_none() => continue,
                None => String::new(),
                Some((parent, expected)) => {
                    let (path, next) = match expected {
                        Expected::Item(index) => {
                            (format!("{parent}[{index}]"), Expected::Item(*index + 1))
                        }
                        Expected::Name => (
                            field_path(parent, name),
                            Expected::Value(field_path(parent, name)),
                        ),
                        Expected::Value(path) => (path.clone(), Expected::Name),
                    };
                    *expected = next;
                    path
                }
            };
            // The span of a block scalar ends in the indentation of the next line.
            let source = span
                .byte_range()
                .and_then(|range| text.get(range))
                .unwrap_or_default()
                .trim_end();
            if !source.is_empty() {
                last_line = span.start.line() + source.matches('\n').count();
            }
            let position = positions.entry(path.clone()).or_insert(Position {
                line: span.start.line(),
                column: span.start.col(),
                ..Position::default()
            });
            position.last_line = last_line;
            if let Some((style, expected)) = content {
                position.is_block = *style == StructureStyle::Block;
                open.push((path, expected));
            }
        }
        documents
    }

    /// Returns the line of a value or, if it is missing, of the nearest one that contains it.
    #[must_use]
    pub fn line(&self, path: &str) -> usize {
        let mut paths =
            std::iter::successors(Some(path), |path| path.get(..path.rfind(['.', '['])?));
        paths
            .find_map(|path| self.0.get(path))
            .map_or(1, |position| position.line)
    }
}
