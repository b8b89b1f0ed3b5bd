//! Reads Redis collections page by page and converts the pages to JSON.
//!
//! No command reads a whole collection at once, which bounds memory use.

use redis::Cmd;
use serde_json::{Value, json};

use domicile_erasure::plain::{CHUNK_SIZE, encode_pairs, parse_json_lossless, text_or_bytes};

/// Page sizes are numbers of elements.
const FIRST: usize = 10;
const MOST: usize = 1000;

/// The Redis types that hold several elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Collection {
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
pub struct NextPart {
    at: String,
    count: usize,
}

impl Default for NextPart {
    fn default() -> Self {
        Self {
            at: "0".to_owned(),
            count: FIRST,
        }
    }
}

impl Collection {
    /// Parses the reply to `TYPE`.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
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
    pub fn read(self, key: &[u8], from: &NextPart) -> Cmd {
        let mut command = redis::cmd(match self {
            Self::Hash => "HSCAN",
            Self::List => "LRANGE",
            Self::Set => "SSCAN",
            Self::SortedSet => "ZSCAN",
            Self::Stream => "XRANGE",
        });
        command.arg(key).arg(&from.at);
        match self {
            Self::List => {
                let first: usize = from.at.parse().unwrap_or(0);
                command.arg(first + from.count - 1)
            }
            Self::Stream => command.arg("+").arg("COUNT").arg(from.count),
            Self::Hash | Self::Set | Self::SortedSet => command.arg("COUNT").arg(from.count),
        };
        command
    }

    /// Returns how many strings of a reply form one element.
    #[must_use]
    pub fn width(self) -> usize {
        match self {
            Self::Hash | Self::SortedSet => 2,
            Self::List | Self::Set | Self::Stream => 1,
        }
    }

    /// Returns the position of the page after `elements`, or `None` at the end. `cursor` is the
    /// server's cursor for the types that have one.
    #[must_use]
    pub fn next(
        self,
        from: &NextPart,
        elements: &[Element],
        cursor: Option<u64>,
    ) -> Option<NextPart> {
        let at = match (self, cursor) {
            (_, Some(0)) => return None,
            (_, Some(cursor)) => cursor.to_string(),
            _ if elements.is_empty() => return None,
            (Self::Stream, None) => {
                let last = elements.last()?.first()?;
                after(std::str::from_utf8(last).ok()?)?
            }
            (_, None) => (from.at.parse::<usize>().ok()? + elements.len()).to_string(),
        };
        // Size the next page to fill one chunk, assuming elements of similar size.
        let count = from.count * CHUNK_SIZE / size(elements).max(1);
        Some(NextPart {
            at,
            count: count.clamp(1, MOST),
        })
    }

    /// Converts a page to the JSON value of an export record.
    #[must_use]
    pub fn value(self, elements: &[Element]) -> Value {
        let at = |element: &Element, n: usize| element.get(n).cloned().unwrap_or_default();
        match self {
            Self::Hash => fields(&elements.concat()),
            Self::List | Self::Set => elements.iter().map(|e| text_or_bytes(&at(e, 0))).collect(),
            Self::SortedSet => {
                let pairs = elements.iter().map(|e| {
                    let score = text_or_bytes(&at(e, 1));
                    let number = score.as_str().and_then(parse_json_lossless);
                    json!({"member": text_or_bytes(&at(e, 0)), "score": number.unwrap_or(score)})
                });
                pairs.collect()
            }
            Self::Stream => {
                let entries = elements.iter().map(|e| {
                    let of = e.get(1..).unwrap_or_default();
                    json!({"id": text_or_bytes(&at(e, 0)), "fields": fields(of)})
                });
                entries.collect()
            }
        }
    }
}

/// Returns the total size of the elements in bytes.
#[must_use]
pub fn size(elements: &[Element]) -> usize {
    elements.iter().flatten().map(Vec::len).sum()
}

fn fields(of: &[Vec<u8>]) -> Value {
    let pairs = of.chunks_exact(2).filter_map(|pair| match pair {
        [name, value] => Some((name.as_slice(), value.as_slice())),
        _ => None,
    });
    encode_pairs(&pairs.collect::<Vec<_>>())
}

/// Returns the smallest stream ID that is greater than `entry_id`.
fn after(entry: &str) -> Option<String> {
    let (time, number) = entry.split_once('-')?;
    let (time, number): (u64, u64) = (time.parse().ok()?, number.parse().ok()?);
    Some(match number.checked_add(1) {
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
    fn a_part_begins_behind_the_last() {
        let from = NextPart::default();
        let at = |collection: Collection, elements: &[Element], cursor| {
            collection.next(&from, elements, cursor).map(|p| p.at)
        };
        let two = [element(&["1-1"]), element(&["5-7", "a", "b"])];
        assert_eq!(at(Collection::Stream, &two, None).unwrap(), "5-8");
        assert_eq!(at(Collection::List, &two, None).unwrap(), "2");
        assert_eq!(at(Collection::Set, &[], Some(12)).unwrap(), "12");
        assert_eq!(at(Collection::Set, &two, Some(0)), None);
        assert_eq!(at(Collection::List, &[], None), None);
        assert_eq!(after("7-18446744073709551615").unwrap(), "8-0");
    }

    #[test]
    fn large_elements_come_one_by_one() {
        let first = NextPart::default();
        let large = vec![vec![vec![0; CHUNK_SIZE]]; FIRST];
        let next = Collection::Set.next(&first, &large, Some(1)).unwrap();
        assert_eq!(next.count, 1);
        let next = Collection::Set.next(&next, &[element(&["a"])], Some(2));
        assert_eq!(next.unwrap().count, MOST);
    }

    #[test]
    fn a_part_is_readable() {
        let pairs = [element(&["a", "1.50"]), element(&["b", "inf"])];
        assert_eq!(
            Collection::Hash.value(&pairs),
            json!({"a": "1.50", "b": "inf"})
        );
        assert_eq!(
            Collection::SortedSet.value(&pairs),
            json!([{"member": "a", "score": 1.5}, {"member": "b", "score": "inf"}])
        );
        let entry = [element(&["1-0", "a", "b"])];
        assert_eq!(
            Collection::Stream.value(&entry),
            json!([{"id": "1-0", "fields": {"a": "b"}}])
        );
    }
}
