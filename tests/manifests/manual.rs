//! Checks the manual: links resolve, every page is in both indexes, the crate dependencies match
//! the architecture page, and every condition and event reason is documented.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;

use regex::Regex;

use super::packaging::read;

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the Markdown files under `dir`, as paths relative to the repository root.
pub fn pages_below(folder: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root().join(folder)).expect("a directory") {
        let path = entry.expect("an entry").path();
        let path = path.strip_prefix(root()).expect("below the root");
        if root().join(path).is_dir() {
            found.extend(pages_below(&path.to_string_lossy()));
        } else if path.extension().is_some_and(|e| e == "md") {
            found.push(path.to_owned());
        }
    }
    found
}

fn pages() -> Vec<PathBuf> {
    let top = [
        "README.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
    ];
    let mut all: Vec<PathBuf> = top.map(PathBuf::from).into();
    for folder in ["docs", "charts", "config", "corpus"] {
        all.extend(pages_below(folder));
    }
    all
}

/// Returns a page without its code blocks, in which brackets are not links and `#` does not start a
/// heading.
fn prose(page: &Path) -> String {
    let text = read(&page.to_string_lossy());
    let parts = text.split("\n```");
    parts.step_by(2).collect::<Vec<_>>().join("\n")
}

/// Compiled once, because it is applied to thousands of headings.
static LINK: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\[([^\]]*)\]\([^)]*\)").expect("a pattern"));

/// Returns the URL fragment of a heading.
fn anchor(heading: &str) -> String {
    let plain = LINK.replace_all(heading.trim(), "$1").to_lowercase();
    plain
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'))
        .map(|c| if c == ' ' { '-' } else { c })
        .collect()
}

fn headings(page: &Path) -> BTreeSet<String> {
    let text = prose(page);
    let lines = text.lines().filter(|l| l.starts_with('#'));
    lines.map(|l| anchor(l.trim_start_matches('#'))).collect()
}

/// Resolves `..` components lexically: `docs/dev/../a.md` becomes `docs/a.md`.
pub fn straightened(path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => drop(out.pop()),
            part => out.push(part),
        }
    }
    out
}

/// Returns the target file and the optional anchor of each relative link on a page.
fn links(page: &Path) -> Vec<(PathBuf, Option<String>)> {
    let link = Regex::new(r"\]\(([^)\s]+)\)").expect("a pattern");
    let text = prose(page);
    let found = link.captures_iter(&text).map(|c| c[1].to_owned());
    found
        .filter(|to| !to.contains("://") && !to.starts_with("mailto:"))
        .map(|to| {
            let (file, heading) = to.split_once('#').unwrap_or((&to, ""));
            let file = match file {
                "" => page.to_owned(),
                file => straightened(&page.parent().expect("a parent directory").join(file)),
            };
            (file, (!heading.is_empty()).then(|| heading.to_owned()))
        })
        .collect()
}

#[test]
fn every_link_leads_somewhere() {
    let mut seen = 0;
    let mut wrong = Vec::new();
    for page in pages() {
        for (file, heading) in links(&page) {
            seen += 1;
            let there = root().join(&file).exists()
                && heading.as_ref().is_none_or(|h| headings(&file).contains(h));
            if !there {
                wrong.push(format!(
                    "{}: {} {heading:?}",
                    page.display(),
                    file.display()
                ));
            }
        }
    }
    assert!(seen > 100, "only {seen} links");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_page_is_found_from_the_readme_and_the_index() {
    for index in ["README.md", "docs/README.md"].map(Path::new) {
        let named: BTreeSet<PathBuf> = links(index).into_iter().map(|l| l.0).collect();
        for page in pages_below("docs") {
            assert!(
                page == index || page.ends_with("SUMMARY.md") || named.contains(&page),
                "{} does not link to {}",
                index.display(),
                page.display()
            );
        }
    }
}

/// Returns the code spans in a page's tables, excluding the last column.
fn explained(page: &str) -> BTreeSet<String> {
    let code = Regex::new("`([^`]+)`").expect("a pattern");
    let text = read(page);
    let rows = text.lines().filter(|line| line.starts_with('|'));
    let first = rows.filter_map(|row| row.trim_end_matches('|').rsplit_once('|'));
    first
        .flat_map(|(cells, _)| code.captures_iter(cells))
        .map(|word| word[1].to_owned())
        .collect()
}

#[test]
fn troubleshooting_explains_every_condition_reason_and_event() {
    let constant = Regex::new(r#"pub const [A-Z_]+: &str =\s+"(\w+)";"#).expect("a pattern");
    let list = read("src/api/conditions.rs");
    let words: Vec<&str> = constant
        .captures_iter(&list)
        .filter_map(|found| Some(found.get(1)?.as_str()))
        .collect();
    assert!(words.len() > 100, "only {} reasons", words.len());
    let explained = explained("docs/troubleshooting.md");
    let missing: Vec<_> = words.iter().filter(|w| !explained.contains(**w)).collect();
    assert!(
        missing.is_empty(),
        "add a table row to docs/troubleshooting.md for {missing:?}"
    );
}

/// Returns the path and text of each Rust file under `dir`, without tests.
pub fn code_below(folder: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.ends_with("tests") || path.ends_with("tests.rs") {
            continue;
        }
        if path.is_dir() {
            found.extend(code_below(&path));
        } else if path.extension().is_some_and(|e| e == "rs") {
            let text = std::fs::read_to_string(&path).expect("a text file");
            let code = text.split("#[cfg(test)]").next().unwrap_or_default();
            found.push((path, code.to_owned()));
        }
    }
    found
}

/// A reason written as a literal at its point of use would escape the check that every reason is
/// documented.
#[test]
fn the_operator_gives_only_reasons_of_the_list() {
    let literal =
        Regex::new(r#"(?:ConditionDraft::(?:new|unknown)\([^()"]*|\breason: )"[A-Z]\w+""#)
            .expect("a pattern");
    assert!(literal.is_match("ConditionDraft::new(\n kind,\n false,\n \"NoRoom\","));
    let code = code_below(&root().join("src/operator"));
    assert!(code.len() > 100, "only {} files", code.len());
    for (path, text) in code {
        let found = literal.find(&text).map(|found| found.as_str());
        let path = path.display();
        assert_eq!(
            found, None,
            "{path}: put the reason into src/api/conditions.rs"
        );
    }
}

/// Returns the workspace crates that a crate depends on, excluding dev-dependencies.
fn used_by(room: &str) -> BTreeSet<String> {
    let manifest = read(&format!("src/{room}/Cargo.toml"));
    let rests_on = manifest
        .split("[dev-dependencies]")
        .next()
        .unwrap_or_default();
    let name = Regex::new(r"(?m)^domicile-([a-z]+)").expect("a pattern");
    let names = name.captures_iter(rests_on).map(|c| c[1].to_owned());
    names.collect()
}

#[test]
fn the_rooms_are_as_the_architecture_says() {
    let text = read("docs/architecture.md");
    let room =
        Regex::new(r"(?m)^\| `src/([a-z]+)`[^|]*\|[^|]*\|[^|]*\|([^|]*)\|$").expect("a pattern");
    let used = Regex::new("`([a-z]+)`").expect("a pattern");
    let mut told = BTreeSet::new();
    for row in room.captures_iter(&text) {
        let name = row[1].to_owned();
        if root().join("src").join(&name).join("Cargo.toml").exists() {
            let may: BTreeSet<String> = used
                .captures_iter(&row[2])
                .map(|c| c[1].to_owned())
                .collect();
            assert_eq!(may, used_by(&name), "dependencies of {name}");
        }
        told.insert(name);
    }
    let folders = std::fs::read_dir(root().join("src")).expect("a directory");
    let folders = folders
        .map(|e| e.expect("an entry"))
        .filter(|e| e.path().is_dir());
    let folders: BTreeSet<String> = folders
        .map(|e| e.file_name().to_string_lossy().into_owned())
        .collect();
    assert_eq!(told, folders);
}
