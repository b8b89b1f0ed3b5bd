//! Assigns safe, unique paths to the files of an export archive (the ZIP file of a data subject's
//! personal data that answers an access request).
//!
//! The names of tables and files come from the exported systems and are untrusted. The resulting
//! paths are valid on all common file systems, are unique even on case-insensitive ones, and never
//! escape the extraction directory.

use std::collections::HashMap;

use unicode_normalization::UnicodeNormalization as _;

/// Maximum length of a file stem, in bytes. Windows limits the full path, including the extraction
/// directory, to 260 characters.
const MAX_STEM_BYTES: usize = 120;
/// Maximum length of a file extension, in bytes, including the dot. A longer suffix is treated as
/// part of the stem.
const MAX_EXTENSION_BYTES: usize = 12;
/// Device names that Windows reserves, regardless of the extension.
const WINDOWS_RESERVED_NAMES: [&str; 6] = ["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"];

/// Tracks the paths in use and disambiguates collisions with a numeric suffix.
#[derive(Debug, Default)]
pub struct PathAllocator {
    /// Maps each [`collision_key`] in use to its highest suffix so far.
    used: HashMap<String, u32>,
}

impl PathAllocator {
    /// Returns an unused path in `dir` for the name `requested`. A non-empty `extension` is
    /// appended; otherwise the name keeps its own.
    pub fn allocate(&mut self, dir: &str, requested: &str, extension: &str) -> String {
        let name = sanitize_name(requested);
        let (stem, ext) = match name.rsplit_once('.') {
            Some((stem, ext))
                if extension.is_empty() && !stem.is_empty() && ext.len() < MAX_EXTENSION_BYTES =>
            {
                (stem, format!(".{ext}"))
            }
            _ => (&*name, extension.to_owned()),
        };
        let mut stem = truncate_stem(stem);
        if ext.is_empty() {
            // Windows does not allow a name to end in a space or a dot.
            stem = stem.trim_end_matches([' ', '.']);
        }
        let preferred = format!("{dir}{stem}{ext}");
        let requested = self.used.entry(collision_key(&preferred)).or_default();
        *requested += 1;
        if *requested == 1 {
            return preferred;
        }
        let mut n = *requested;
        loop {
            let candidate = format!("{dir}{stem}-{n}{ext}");
            n += 1;
            if !self.used.contains_key(&collision_key(&candidate)) {
                self.used.insert(collision_key(&candidate), 1);
                self.used.insert(collision_key(&preferred), n - 1);
                return candidate;
            }
        }
    }
}

/// Normalizes a path the way that case-insensitive file systems compare paths.
fn collision_key(path: &str) -> String {
    path.nfc().collect::<String>().to_lowercase()
}

fn truncate_stem(stem: &str) -> &str {
    let end = (0..=MAX_STEM_BYTES.min(stem.len())).rev();
    let end = end.into_iter().find(|n| stem.is_char_boundary(*n));
    stem.get(..end.unwrap_or(0)).unwrap_or_default()
}

/// Converts `name` to a single path component that is valid on all common file systems.
fn sanitize_name(name: &str) -> String {
    let sanitized: String = name
        .chars()
        .map(|c| match c {
            '/' | '\\' | ':' | '*' | '?' | '"' | '<' | '>' | '|' => '_',
            // Bidirectional control characters could disguise the file's real extension.
            '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => '_',
            c if c.is_control() => '_',
            c => c,
        })
        .collect();
    let sanitized = sanitized.trim_matches(|c: char| c.is_whitespace() || c == '.');
    let base_name = sanitized.split('.').next().unwrap_or_default().trim_end();
    let base_name = base_name.to_uppercase();
    let is_port_device = |name: &str| {
        let rest = base_name.strip_prefix(name);
        rest.is_some_and(|n| n.chars().count() == 1 && n.chars().all(char::is_numeric))
    };
    if sanitized.is_empty() {
        "unnamed".to_owned()
    } else if WINDOWS_RESERVED_NAMES.contains(&&*base_name)
        || is_port_device("COM")
        || is_port_device("LPT")
    {
        format!("_{sanitized}")
    } else {
        sanitized.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn allocate_one(name: &str) -> String {
        PathAllocator::default().allocate("a/", name, "")
    }

    #[test]
    fn sanitizes_path_traversal_and_reserved_names() {
        for (name, file_name) in [
            ("../../etc/passwd", "_.._etc_passwd"),
            ("/etc/passwd", "_etc_passwd"),
            ("C:\\Windows\\x.exe", "C__Windows_x.exe"),
            ("..", "unnamed"),
            ("", "unnamed"),
            ("a\0b\n.txt", "a_b_.txt"),
            ("photo\u{202e}gpj.exe", "photo_gpj.exe"),
            ("con", "_con"),
            ("Aux.txt", "_Aux.txt"),
            ("com1.log", "_com1.log"),
            ("LPT¹", "_LPT¹"),
            ("common.txt", "common.txt"),
            ("name. . ", "name"),
            ("Zoë's über.png", "Zoë's über.png"),
        ] {
            assert_eq!(allocate_one(name), format!("a/{file_name}"), "{name:?}");
        }
    }

    #[test]
    fn disambiguates_colliding_names() {
        let mut allocator = PathAllocator::default();
        let mut path = |name: &str| allocator.allocate("a/", name, "");
        assert_eq!(path("x.jpg"), "a/x.jpg");
        assert_eq!(path("X.JPG"), "a/X-2.JPG");
        assert_eq!(path("x-3.jpg"), "a/x-3.jpg");
        assert_eq!(path("x.jpg"), "a/x-4.jpg");
        // The composed and decomposed forms of a character collide.
        assert_eq!(path("é"), "a/é");
        assert_eq!(path("e\u{301}"), "a/e\u{301}-2");
    }

    #[test]
    fn handles_100_000_collisions_of_one_name() {
        let mut allocator = PathAllocator::default();
        let paths: BTreeSet<String> = (0..100_000)
            .map(|_| allocator.allocate("", "a?", ""))
            .collect();
        assert_eq!(paths.len(), 100_000);
    }

    proptest! {
        #[test]
        fn arbitrary_names_yield_safe_unique_paths(requested in prop::collection::vec(".{0,200}", 1..20)) {
            let mut allocator = PathAllocator::default();
            let mut used_keys = BTreeSet::new();
            for name in &requested {
                let path = allocator.allocate("f/", name, "");
                let file = path.strip_prefix("f/").unwrap();
                prop_assert!(!file.is_empty() && file != "." && file != "..");
                prop_assert!(!file.contains(['/', '\\', ':', '\0', '\n']) && !file.ends_with([' ', '.']));
                prop_assert!(file.len() <= MAX_STEM_BYTES + MAX_EXTENSION_BYTES + 12);
                prop_assert!(used_keys.insert(path.nfc().collect::<String>().to_lowercase()));
            }
        }
    }
}
