//! Checks the manual: links resolve, every page is in the index, the crate dependencies match
//! the architecture page, and every condition and event reason is documented.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};
use std::sync::LazyLock;

use regex::Regex;

use super::packaging::read_repo_file;

pub fn repo_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the Markdown files under `dir`, as paths relative to the repository root.
pub fn markdown_files_in(dir: &str) -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for entry in std::fs::read_dir(repo_root().join(dir)).expect("a directory") {
        let path = entry.expect("an entry").path();
        let path = path.strip_prefix(repo_root()).expect("below the root");
        if repo_root().join(path).is_dir() {
            pages.extend(markdown_files_in(&path.to_string_lossy()));
        } else if path.extension().is_some_and(|e| e == "md") {
            pages.push(path.to_owned());
        }
    }
    pages
}

fn all_pages() -> Vec<PathBuf> {
    let top_level = [
        "README.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
    ];
    let mut pages: Vec<PathBuf> = top_level.map(PathBuf::from).into();
    for dir in ["docs", "charts", "config", "tests/corpus"] {
        pages.extend(markdown_files_in(dir));
    }
    pages
}

/// Returns a page without its code blocks, in which brackets are not links and `#` does not start a
/// heading.
fn read_prose(page: &Path) -> String {
    let text = read_repo_file(&page.to_string_lossy());
    let parts = text.split("\n```");
    parts.step_by(2).collect::<Vec<_>>().join("\n")
}

/// Compiled once, because it is applied to thousands of headings.
static LINK_REGEX: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\[([^\]]*)\]\([^)]*\)").expect("a pattern"));

/// Returns the URL fragment of a heading.
fn anchor(heading: &str) -> String {
    let plain = LINK_REGEX.replace_all(heading.trim(), "$1").to_lowercase();
    plain
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'))
        .map(|c| if c == ' ' { '-' } else { c })
        .collect()
}

fn heading_anchors(page: &Path) -> BTreeSet<String> {
    let text = read_prose(page);
    let lines = text.lines().filter(|l| l.starts_with('#'));
    lines.map(|l| anchor(l.trim_start_matches('#'))).collect()
}

/// Resolves `..` components lexically: `docs/dev/../a.md` becomes `docs/a.md`.
pub fn normalize_path(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => drop(normalized.pop()),
            part => normalized.push(part),
        }
    }
    normalized
}

/// Returns the target file and the optional anchor of each relative link on a page.
fn relative_links(page: &Path) -> Vec<(PathBuf, Option<String>)> {
    let link = Regex::new(r"\]\(([^)\s]+)\)").expect("a pattern");
    let text = read_prose(page);
    let targets = link.captures_iter(&text).map(|c| c[1].to_owned());
    targets
        .filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
        .map(|target| {
            let (file, heading) = target.split_once('#').unwrap_or((&target, ""));
            let file = match file {
                "" => page.to_owned(),
                file => normalize_path(&page.parent().expect("a parent directory").join(file)),
            };
            (file, (!heading.is_empty()).then(|| heading.to_owned()))
        })
        .collect()
}

fn resolves(file: &Path, heading: Option<&String>) -> bool {
    repo_root().join(file).exists() && heading.is_none_or(|h| heading_anchors(file).contains(h))
}

#[test]
fn all_links_resolve() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for page in all_pages() {
        for (file, heading) in relative_links(&page) {
            checked += 1;
            if !resolves(&file, heading.as_ref()) {
                broken.push(format!(
                    "{}: {} {heading:?}",
                    page.display(),
                    file.display()
                ));
            }
        }
    }
    assert!(checked > 100, "only {checked} links");
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn index_links_to_every_page_and_readme_to_every_section() {
    let index = Path::new("docs/README.md");
    let linked: BTreeSet<PathBuf> = relative_links(index).into_iter().map(|l| l.0).collect();
    // The pages outside the folders are the indexes and a forwarding page.
    for page in markdown_files_in("docs") {
        let is_listed = page.parent() == index.parent() || linked.contains(&page);
        assert!(is_listed, "the index does not link to {}", page.display());
    }
    let links = relative_links(Path::new("README.md")).into_iter();
    let mut sections = BTreeSet::from_iter(links.filter(|l| l.0 == index).filter_map(|l| l.1));
    sections.insert("domicile-manual".to_owned());
    assert_eq!(sections, heading_anchors(index));
}

/// Error messages, alerts and comments name pages by their path from the repository root.
#[test]
fn paths_in_sources_and_manifests_resolve() {
    let pattern = Regex::new(r"\b(docs/[a-z/-]+\.md)(?:#([\w-]+))?").expect("a pattern");
    let mut paths = BTreeSet::new();
    let mut pending =
        Vec::from(["src", "charts", "config", "scripts"].map(|dir| repo_root().join(dir)));
    while let Some(path) = pending.pop() {
        if let Ok(entries) = path.read_dir() {
            pending.extend(entries.map(|entry| entry.expect("an entry").path()));
        } else if let Ok(text) = std::fs::read_to_string(&path) {
            let found = pattern.captures_iter(&text);
            paths.extend(found.map(|c| {
                (
                    PathBuf::from(&c[1]),
                    c.get(2).map(|a| a.as_str().to_owned()),
                )
            }));
        }
    }
    assert!(paths.len() > 80, "only {} paths", paths.len());
    paths.retain(|(file, heading)| !resolves(file, heading.as_ref()));
    assert!(paths.is_empty(), "{paths:?}");
}

/// Returns the code spans in a page's tables, excluding the last column.
fn documented_terms(page: &str) -> BTreeSet<String> {
    let code = Regex::new("`([^`]+)`").expect("a pattern");
    let text = read_repo_file(page);
    let rows = text.lines().filter(|line| line.starts_with('|'));
    let leading_cells = rows.filter_map(|row| row.trim_end_matches('|').rsplit_once('|'));
    leading_cells
        .flat_map(|(cells, _)| code.captures_iter(cells))
        .map(|captures| captures[1].to_owned())
        .collect()
}

#[test]
fn troubleshooting_explains_every_condition_reason_and_event() {
    let constant = Regex::new(r#"pub const [A-Z_]+: &str =\s+"(\w+)";"#).expect("a pattern");
    let source = read_repo_file("src/api/conditions.rs");
    let reasons: Vec<&str> = constant
        .captures_iter(&source)
        .filter_map(|captures| Some(captures.get(1)?.as_str()))
        .collect();
    assert!(reasons.len() > 100, "only {} reasons", reasons.len());
    let documented = documented_terms("docs/operations/troubleshooting.md");
    let missing: Vec<_> = reasons
        .iter()
        .filter(|reason| !documented.contains(**reason))
        .collect();
    assert!(
        missing.is_empty(),
        "add a table row to docs/operations/troubleshooting.md for {missing:?}"
    );
}

/// Returns the path and text of each Rust file under `dir`, without tests.
pub fn rust_sources_in(dir: &Path) -> Vec<(PathBuf, String)> {
    let mut sources = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.ends_with("tests") || path.ends_with("tests.rs") {
            continue;
        }
        if path.is_dir() {
            sources.extend(rust_sources_in(&path));
        } else if path.extension().is_some_and(|e| e == "rs") {
            let text = std::fs::read_to_string(&path).expect("a text file");
            let code = text.split("#[cfg(test)]").next().unwrap_or_default();
            sources.push((path, code.to_owned()));
        }
    }
    sources
}

/// A reason written as a literal at its point of use would escape the check that every reason is
/// documented.
#[test]
fn operator_uses_only_declared_reason_constants() {
    let literal =
        Regex::new(r#"(?:ConditionDraft::(?:new|unknown)\([^()"]*|\breason: )"[A-Z]\w+""#)
            .expect("a pattern");
    assert!(literal.is_match("ConditionDraft::new(\n kind,\n false,\n \"NoRoom\","));
    let code = rust_sources_in(&repo_root().join("src/operator"));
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
fn workspace_dependencies(crate_name: &str) -> BTreeSet<String> {
    let manifest = read_repo_file(&format!("src/{crate_name}/Cargo.toml"));
    let dependencies = manifest
        .split("[dev-dependencies]")
        .next()
        .unwrap_or_default();
    let name = Regex::new(r"(?m)^domicile-([a-z]+)").expect("a pattern");
    let names = name.captures_iter(dependencies).map(|c| c[1].to_owned());
    names.collect()
}

#[test]
fn crate_dependencies_match_architecture_page() {
    let text = read_repo_file("docs/dev/architecture.md");
    let crate_row =
        Regex::new(r"(?m)^\| `src/([a-z]+)`[^|]*\|[^|]*\|[^|]*\|([^|]*)\|$").expect("a pattern");
    let dependency = Regex::new("`([a-z]+)`").expect("a pattern");
    let mut documented_dirs = BTreeSet::new();
    for row in crate_row.captures_iter(&text) {
        let name = row[1].to_owned();
        if repo_root()
            .join("src")
            .join(&name)
            .join("Cargo.toml")
            .exists()
        {
            let documented_dependencies: BTreeSet<String> = dependency
                .captures_iter(&row[2])
                .map(|c| c[1].to_owned())
                .collect();
            assert_eq!(
                documented_dependencies,
                workspace_dependencies(&name),
                "dependencies of {name}"
            );
        }
        documented_dirs.insert(name);
    }
    let dirs = std::fs::read_dir(repo_root().join("src")).expect("a directory");
    let dirs = dirs
        .map(|e| e.expect("an entry"))
        .filter(|e| e.path().is_dir());
    let dirs: BTreeSet<String> = dirs
        .map(|e| e.file_name().to_string_lossy().into_owned())
        .collect();
    assert_eq!(documented_dirs, dirs);
}
