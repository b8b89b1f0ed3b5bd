//! Assigns safe, unique paths to the files of an export archive.
//!
//! Object names from a target are untrusted. The resulting paths are valid on all common file
//! systems, are unique even on case-insensitive ones, and never escape the extraction directory.

use std::collections::HashMap;

use unicode_normalization::UnicodeNormalization as _;

/// Maximum length of a file stem, in bytes. Windows limits the full path, including the extraction
/// directory, to 260 characters.
const LONGEST: usize = 120;
/// Maximum length of a file extension, in bytes, including the dot. A longer suffix is treated as
/// part of the stem.
const ENDING: usize = 12;
/// Device names that Windows reserves, regardless of the extension.
const DEVICES: [&str; 6] = ["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"];

/// Tracks the paths in use and disambiguates collisions with a numeric suffix.
#[derive(Debug, Default)]
pub struct Names {
    /// Maps each [`collision_key`] in use to its highest suffix so far.
    taken: HashMap<String, u32>,
}

impl Names {
    /// Returns an unused path in `dir` for the name `requested`. A non-empty `extension` is
    /// appended; otherwise the name keeps its own.
    pub fn path(&mut self, folder: &str, wanted: &str, ending: &str) -> String {
        let name = safe(wanted);
        let (stem, own) = match name.rsplit_once('.') {
            Some((stem, own)) if ending.is_empty() && !stem.is_empty() && own.len() < ENDING => {
                (stem, format!(".{own}"))
            }
            _ => (&*name, ending.to_owned()),
        };
        let mut stem = shortened(stem);
        if own.is_empty() {
            // Windows does not allow a name to end in a space or a dot.
            stem = stem.trim_end_matches([' ', '.']);
        }
        let first = format!("{folder}{stem}{own}");
        let wanted = self.taken.entry(compared(&first)).or_default();
        *wanted += 1;
        if *wanted == 1 {
            return first;
        }
        let mut n = *wanted;
        loop {
            let other = format!("{folder}{stem}-{n}{own}");
            n += 1;
            if !self.taken.contains_key(&compared(&other)) {
                self.taken.insert(compared(&other), 1);
                self.taken.insert(compared(&first), n - 1);
                return other;
            }
        }
    }
}

/// Normalizes a path the way that case-insensitive file systems compare paths.
fn compared(path: &str) -> String {
    path.nfc().collect::<String>().to_lowercase()
}

fn shortened(stem: &str) -> &str {
    let end = (0..=LONGEST.min(stem.len())).rev();
    let end = end.into_iter().find(|n| stem.is_char_boundary(*n));
    stem.get(..end.unwrap_or(0)).unwrap_or_default()
}

/// Converts `name` to a single path component that is valid on all common file systems.
fn safe(name: &str) -> String {
    let plain: String = name
        .chars()
        .map(|c| match c {
            '/' | '\\' | ':' | '*' | '?' | '"' | '<' | '>' | '|' => '_',
            // Bidirectional control characters could disguise the file's real extension.
            '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => '_',
            c if c.is_control() => '_',
            c => c,
        })
        .collect();
    let plain = plain.trim_matches(|c: char| c.is_whitespace() || c == '.');
    let first = plain.split('.').next().unwrap_or_default().trim_end();
    let first = first.to_uppercase();
    let port = |name: &str| {
        let rest = first.strip_prefix(name);
        rest.is_some_and(|n| n.chars().count() == 1 && n.chars().all(char::is_numeric))
    };
    if plain.is_empty() {
        "unnamed".to_owned()
    } else if DEVICES.contains(&&*first) || port("COM") || port("LPT") {
        format!("_{plain}")
    } else {
        plain.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn file(name: &str) -> String {
        Names::default().path("a/", name, "")
    }

    #[test]
    fn what_would_lead_elsewhere_stays_where_it_is() {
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
            assert_eq!(file(name), format!("a/{file_name}"), "{name:?}");
        }
    }

    #[test]
    fn no_two_files_have_one_name() {
        let mut names = Names::default();
        let mut path = |name: &str| names.path("a/", name, "");
        assert_eq!(path("x.jpg"), "a/x.jpg");
        assert_eq!(path("X.JPG"), "a/X-2.JPG");
        assert_eq!(path("x-3.jpg"), "a/x-3.jpg");
        assert_eq!(path("x.jpg"), "a/x-4.jpg");
        // The composed and decomposed forms of a character collide.
        assert_eq!(path("é"), "a/é");
        assert_eq!(path("e\u{301}"), "a/e\u{301}-2");
    }

    #[test]
    fn a_hundred_thousand_of_one_name_take_no_time() {
        let mut names = Names::default();
        let all: BTreeSet<String> = (0..100_000).map(|_| names.path("", "a?", "")).collect();
        assert_eq!(all.len(), 100_000);
    }

    proptest! {
        #[test]
        fn whatever_they_are_called_all_can_be_unpacked(wanted in prop::collection::vec(".{0,200}", 1..20)) {
            let mut names = Names::default();
            let mut seen = BTreeSet::new();
            for name in &wanted {
                let path = names.path("f/", name, "");
                let file = path.strip_prefix("f/").unwrap();
                prop_assert!(!file.is_empty() && file != "." && file != "..");
                prop_assert!(!file.contains(['/', '\\', ':', '\0', '\n']) && !file.ends_with([' ', '.']));
                prop_assert!(file.len() <= LONGEST + ENDING + 12);
                prop_assert!(seen.insert(path.nfc().collect::<String>().to_lowercase()));
            }
        }
    }
}
