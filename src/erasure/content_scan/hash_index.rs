//! A compact multimap of hashes. It takes 8 bytes per entry, and never doubles its memory as it grows.

const BUCKET_BITS: u32 = 16;
/// An entry holds a tag in its low bits. The other bits and the bucket make up 60 bits of the hash.
const TAG_MASK: u64 = (1 << 20) - 1;
const GROWTH: usize = 8;
/// The number of tags that one hash can have.
pub const MAX_TAGS: usize = 8;

pub struct HashIndex {
    buckets: Vec<Vec<u64>>,
    len: usize,
}

impl Default for HashIndex {
    fn default() -> Self {
        Self {
            buckets: vec![Vec::new(); 1 << BUCKET_BITS],
            len: 0,
        }
    }
}

/// Shortens a hash to a tag.
pub fn to_tag(hash: u64) -> u64 {
    hash & TAG_MASK
}

fn bucket_of(hash: u64) -> usize {
    (hash % (1 << BUCKET_BITS)) as usize
}

impl HashIndex {
    pub fn insert(&mut self, hash: u64, tag: u64) {
        let is_new = self
            .tags(hash)
            .enumerate()
            .all(|(count, other)| other != tag && count + 1 < MAX_TAGS);
        if let Some(bucket) = self.buckets.get_mut(bucket_of(hash)).filter(|_| is_new) {
            if bucket.len() == bucket.capacity() {
                bucket.reserve_exact(GROWTH);
            }
            bucket.push(hash & !TAG_MASK | tag);
            self.len += 1;
        }
    }

    pub(super) fn tags(&self, hash: u64) -> impl Iterator<Item = u64> {
        let entries = self
            .buckets
            .get(bucket_of(hash))
            .map_or(&[][..], Vec::as_slice)
            .iter();
        entries
            .map(move |entry| entry ^ hash & !TAG_MASK)
            .filter(|tag| *tag <= TAG_MASK)
    }

    pub(super) fn contains(&self, hash: u64) -> bool {
        self.len > 0 && self.tags(hash).next().is_some()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }
}
