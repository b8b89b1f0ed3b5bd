//! Reads Redis hashes, lists, sets, sorted sets and streams page by page, and converts the pages to
//! JSON for a data subject's export.
//!
//! No command reads a whole collection at once, which bounds memory use.

use redis::Cmd;
use serde_json::{Value, json};

use domicile_erasure::export_values::{
    CHUNK_SIZE, encode_pairs, parse_json_lossless, text_or_bytes,
};

/// Page sizes are numbers of elements.
const INITIAL_PAGE_SIZE: usize = 10;
const MAX_PAGE_SIZE: usize = 1000;

/// The Redis types that hold several elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionType {
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
}

/// The strings of one element: a value, a field and its value, a member and its score, or a stream
/// entry's ID and fields.
pub type Element = Vec<Vec<u8>>;

/// The start and size of the next page of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PagePosition {
    /// A scan cursor, a list index or a stream ID, depending on the type.
    start: String,
    count: usize,
}

impl Default for PagePosition {
    fn default() -> Self {
        Self {
            start: "0".to_owned(),
            count: INITIAL_PAGE_SIZE,
        }
    }
}

impl CollectionType {
    /// Parses the reply to `TYPE`.
    #[must_use]
    pub fn from_type_name(name: &str) -> Option<Self> {
        Some(match name {
            "hash" => Self::Hash,
            "list" => Self::List,
            "set" => Self::Set,
            "zset" => Self::SortedSet,
            "stream" => Self::Stream,
            _ => return None,
        })
    }

    /// Returns the command that reads the page at `position`.
    #[must_use]
    pub fn read_command(self, key: &[u8], position: &PagePosition) -> Cmd {
        let mut command = redis::cmd(match self {
            Self::Hash => "HSCAN",
            Self::List => "LRANGE",
            Self::Set => "SSCAN",
            Self::SortedSet => "ZSCAN",
            Self::Stream => "XRANGE",
        });
        command.arg(key).arg(&position.start);
        match self {
            Self::List => {
                let first: usize = position.start.parse().unwrap_or(0);
                command.arg(first + position.count - 1)
            }
            Self::Stream => command.arg("+").arg("COUNT").arg(position.count),
            Self::Hash | Self::Set | Self::SortedSet => command.arg("COUNT").arg(position.count),
        };
        command
    }

    /// Returns how many strings of a reply form one element.
    #[must_use]
    pub fn strings_per_element(self) -> usize {
        match self {
            Self::Hash | Self::SortedSet => 2,
            Self::List | Self::Set | Self::Stream => 1,
        }
    }

    /// Returns the position of the page after `elements`, or `None` at the end. `cursor` is the
    /// server's cursor for the types that have one.
    #[must_use]
    pub fn next_position(
        self,
        position: &PagePosition,
        elements: &[Element],
        cursor: Option<u64>,
    ) -> Option<PagePosition> {
        let start = match (self, cursor) {
            (_, Some(0)) => return None,
            (_, Some(cursor)) => cursor.to_string(),
            _ if elements.is_empty() => return None,
            (Self::Stream, None) => {
                let last = elements.last()?.first()?;
                next_stream_id(std::str::from_utf8(last).ok()?)?
            }
            (_, None) => (position.start.parse::<usize>().ok()? + elements.len()).to_string(),
        };
        // Size the next page to fill one chunk, assuming elements of similar size.
        let count = position.count * CHUNK_SIZE / total_bytes(elements).max(1);
        Some(PagePosition {
            start,
            count: count.clamp(1, MAX_PAGE_SIZE),
        })
    }

    /// Converts a page to the JSON value of an export record.
    #[must_use]
    pub fn to_json(self, elements: &[Element]) -> Value {
        let string_at = |element: &Element, n: usize| element.get(n).cloned().unwrap_or_default();
        match self {
            Self::Hash => fields_to_json(&elements.concat()),
            Self::List | Self::Set => elements
                .iter()
                .map(|e| text_or_bytes(&string_at(e, 0)))
                .collect(),
            Self::SortedSet => {
                let pairs = elements.iter().map(|e| {
                    let score = text_or_bytes(&string_at(e, 1));
                    let number = score.as_str().and_then(parse_json_lossless);
                    json!({"member": text_or_bytes(&string_at(e, 0)), "score": number.unwrap_or(score)})
                });
                pairs.collect()
            }
            Self::Stream => {
                let entries = elements.iter().map(|e| {
                    let fields = e.get(1..).unwrap_or_default();
                    json!({"id": text_or_bytes(&string_at(e, 0)), "fields": fields_to_json(fields)})
                });
                entries.collect()
            }
        }
    }
}

/// Returns the total size of the elements in bytes.
#[must_use]
pub fn total_bytes(elements: &[Element]) -> usize {
    elements.iter().flatten().map(Vec::len).sum()
}

fn fields_to_json(strings: &[Vec<u8>]) -> Value {
    let pairs = strings.chunks_exact(2).filter_map(|pair| match pair {
        [name, value] => Some((name.as_slice(), value.as_slice())),
        _ => None,
    });
    encode_pairs(&pairs.collect::<Vec<_>>())
}

/// Returns the smallest stream ID that is greater than `entry_id`.
fn next_stream_id(entry_id: &str) -> Option<String> {
    let (time, sequence) = entry_id.split_once('-')?;
    let (time, sequence): (u64, u64) = (time.parse().ok()?, sequence.parse().ok()?);
    Some(match sequence.checked_add(1) {
        Some(next) => format!("{time}-{next}"),
        None => format!("{}-0", time.checked_add(1)?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn element(strings: &[&str]) -> Element {
        strings.iter().map(|s| s.as_bytes().to_vec()).collect()
    }

    #[test]
    fn next_page_starts_after_last_element() {
        let position = PagePosition::default();
        let next_start = |collection: CollectionType, elements: &[Element], cursor| {
            collection
                .next_position(&position, elements, cursor)
                .map(|p| p.start)
        };
        let two = [element(&["1-1"]), element(&["5-7", "a", "b"])];
        assert_eq!(
            next_start(CollectionType::Stream, &two, None).unwrap(),
            "5-8"
        );
        assert_eq!(next_start(CollectionType::List, &two, None).unwrap(), "2");
        assert_eq!(
            next_start(CollectionType::Set, &[], Some(12)).unwrap(),
            "12"
        );
        assert_eq!(next_start(CollectionType::Set, &two, Some(0)), None);
        assert_eq!(next_start(CollectionType::List, &[], None), None);
        assert_eq!(next_stream_id("7-18446744073709551615").unwrap(), "8-0");
    }

    #[test]
    fn page_size_adapts_to_element_size() {
        let first = PagePosition::default();
        let large = vec![vec![vec![0; CHUNK_SIZE]]; INITIAL_PAGE_SIZE];
        let next = CollectionType::Set
            .next_position(&first, &large, Some(1))
            .unwrap();
        assert_eq!(next.count, 1);
        let next = CollectionType::Set.next_position(&next, &[element(&["a"])], Some(2));
        assert_eq!(next.unwrap().count, MAX_PAGE_SIZE);
    }

    #[test]
    fn converts_pages_to_json() {
        let pairs = [element(&["a", "1.50"]), element(&["b", "inf"])];
        assert_eq!(
            CollectionType::Hash.to_json(&pairs),
            json!({"a": "1.50", "b": "inf"})
        );
        assert_eq!(
            CollectionType::SortedSet.to_json(&pairs),
            json!([{"member": "a", "score": 1.5}, {"member": "b", "score": "inf"}])
        );
        let entry = [element(&["1-0", "a", "b"])];
        assert_eq!(
            CollectionType::Stream.to_json(&entry),
            json!([{"id": "1-0", "fields": {"a": "b"}}])
        );
    }
}
