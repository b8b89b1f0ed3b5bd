//! Validates every complete manifest in the manual against the API server.
//!
//! No operator may run against this API server, because it would contact the examples' endpoints.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use regex::Regex;
use serde_json::Value;

use super::fixture::{ApiFixture, repo_root};
use super::platforms::{PLATFORM_KINDS, dry_run, install_schemaless_crds};

/// The API groups of files that configure a tool, and are not applied to a cluster.
const FILE_FORMATS: [&str; 1] = ["kustomize.config.k8s.io"];

#[tokio::test]
async fn accepts_every_manifest_in_the_manual() -> Result<()> {
    let fixture = ApiFixture::without_crds().await?;
    install_schemaless_crds(&fixture, &PLATFORM_KINDS).await?;
    install_schemaless_crds(&fixture, &[("monitoring.coreos.com", "PodMonitor")]).await?;
    fixture.install_crds().await?;
    let mut pages = vec![repo_root().join("README.md")];
    add_pages(&repo_root().join("docs"), &mut pages)?;
    let mut namespaces = BTreeSet::from(["default".to_owned()]);
    let (mut checked, mut rejected) = (0, Vec::new());
    for page in pages {
        let name = page.strip_prefix(repo_root())?.display().to_string();
        let manifests = manifests_in(&std::fs::read_to_string(&page)?).context(name.clone())?;
        if manifests.is_empty() {
            continue;
        }
        for manifest in &manifests {
            let namespace = manifest["metadata"]["namespace"].as_str();
            if let Some(namespace) = namespace.filter(|n| namespaces.insert((*n).to_owned())) {
                fixture.kubectl(&["create", "namespace", namespace]).await?;
            }
        }
        checked += manifests.len();
        let stream = String::from_iter(manifests.iter().map(Value::to_string));
        if let Err(error) = dry_run(&fixture, stream.as_bytes()).await {
            rejected.push(format!("{name}: {error}"));
        }
    }
    ensure!(rejected.is_empty(), "{}", rejected.join("\n"));
    ensure!(checked > 40, "only {checked} manifests");
    fixture.shut_down()
}

fn add_pages(folder: &Path, pages: &mut Vec<PathBuf>) -> Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            add_pages(&path, pages)?;
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    Ok(())
}

/// Returns the documents with an `apiVersion` in a page's YAML blocks and in the here-documents of its commands.
fn manifests_in(page: &str) -> Result<Vec<Value>> {
    let block =
        Regex::new(r"(?ms)^ *```yaml\n(.*?)^ *```$|<<'?EOF'?[^\n]*\n(\s*apiVersion:.*?)^ *EOF$")?;
    let mut manifests = Vec::new();
    for captures in block.captures_iter(page) {
        let (_, [yaml]) = captures.extract();
        // A block in a list item is indented.
        let indent = &yaml[..yaml.len() - yaml.trim_start_matches(' ').len()];
        let yaml = &format!("\n{yaml}").replace(&format!("\n{indent}"), "\n");
        let documents: Vec<Value> =
            serde_yaml::from_multiple(yaml).with_context(|| format!("invalid YAML:\n{yaml}"))?;
        for document in documents {
            let version = document["apiVersion"].as_str();
            if version
                .is_some_and(|version| !FILE_FORMATS.iter().any(|group| version.starts_with(group)))
            {
                manifests.push(document);
            }
        }
    }
    Ok(manifests)
}
