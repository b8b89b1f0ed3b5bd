//! Checks that the manual builds as a searchable site in which every link resolves.
//!
//! `manual.rs` checks the Markdown as a repository browser shows it. mdBook derives anchors and
//! file names by its own rules, and publishes only `docs/`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use regex::Regex;

use super::manual::{markdown_files_in, normalize_path, repo_root};

#[test]
fn site_builds_with_search_and_without_broken_links() {
    let site = tempfile::tempdir().expect("a directory");
    let output = Command::new("mdbook")
        .arg("build")
        .arg(repo_root().join("docs"))
        .arg("--dest-dir")
        .arg(site.path())
        .output()
        .expect("mdbook is on the PATH: run `make setup`");
    let log = String::from_utf8_lossy(&output.stderr);
    // mdBook only warns about an unclosed HTML tag, which hides text such as <name>.
    assert!(output.status.success() && !log.contains("WARN"), "{log}");

    let mut pages = BTreeMap::<PathBuf, String>::new();
    for source in markdown_files_in("docs") {
        let source = source.strip_prefix("docs").expect("a page of the manual");
        let page = match source.to_str() {
            Some("SUMMARY.md") => continue,
            Some("README.md") => "index.html".into(),
            _ => source.with_extension("html"),
        };
        let html = std::fs::read_to_string(site.path().join(&page));
        let html = html.unwrap_or_else(|_| panic!("docs/SUMMARY.md lacks {}", source.display()));
        pages.insert(page, html);
    }

    let link = Regex::new(r##"<(?:a|img) [^>]*?(?:href|src)="([^"#:]*)(?:#([^"]*))?""##)
        .expect("a pattern");
    let (mut checked, mut broken) = (0, Vec::new());
    for (page, html) in &pages {
        for captures in link.captures_iter(html) {
            let target = match &captures[1] {
                "" => page.clone(),
                file => normalize_path(&page.with_file_name(file)),
            };
            let resolves = match (captures.get(2), pages.get(&target)) {
                (Some(anchor), Some(html)) => html.contains(&format!("id=\"{}\"", anchor.as_str())),
                _ => site.path().join(&target).is_file(),
            };
            checked += 1;
            if !resolves {
                broken.push(format!("{}: {}", page.display(), &captures[0]));
            }
        }
    }
    assert!(checked > 1000, "only {checked} links");
    assert!(broken.is_empty(), "{}", broken.join("\n"));

    let files = std::fs::read_dir(site.path()).expect("the site").flatten();
    let mut indexes = files.filter(|f| f.file_name().to_string_lossy().starts_with("searchindex"));
    let index = indexes.next().expect("a search index");
    let index = std::fs::read_to_string(index.path()).expect("a text file");
    assert!(index.contains("PodDisruptionBudget"));
}
