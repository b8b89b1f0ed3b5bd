//! Tests the CRDs: their schemas follow the Kubernetes API conventions, samples survive a round
//! trip, validation rules reject invalid objects, and released versions stay compatible.
//!
//! The tests in this file check that the files in `crds/` match what the Rust types generate.

mod compatibility;
mod conventions;
mod crd_conventions;
mod samples;
mod structural;

use std::fs;
use std::path::Path;

use serde_json::Value;

/// Returns all generated CRDs as JSON.
pub fn crds() -> Vec<Value> {
    let crds = domicile::api::crds::all().expect("the CRDs are generated");
    let values = crds
        .into_iter()
        .map(serde_json::to_value)
        .collect::<Result<_, _>>();
    values.expect("a CRD is JSON")
}

#[test]
fn committed_crd_files_are_up_to_date() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("crds");
    let files = domicile::api::crds::files().expect("the files are generated");
    let mut stale = Vec::new();
    for (name, generated) in &files {
        if fs::read_to_string(dir.join(name)).ok().as_ref() != Some(generated) {
            stale.push(name.clone());
        }
    }
    for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.ends_with(".yaml")
            && files
                .iter()
                .all(|(generated_name, _)| *generated_name != name)
        {
            stale.push(name);
        }
    }
    assert!(
        stale.is_empty(),
        "out of date with src/api: {}. Run `make generate`.",
        stale.join(", ")
    );
}

#[test]
fn generated_yaml_parses_to_same_crds() {
    for ((name, yaml), crd) in domicile::api::crds::files()
        .expect("the files are generated")
        .iter()
        .zip(crds())
    {
        let parsed: k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition =
            serde_yaml::from_str(yaml).expect("a file is YAML");
        assert_eq!(
            serde_json::to_value(parsed).expect("it is JSON"),
            crd,
            "{name}"
        );
    }
}

#[test]
fn write_dir_replaces_stale_crds_and_keeps_other_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let target = dir.path().join("crds");
    fs::create_dir_all(target.join("released")).expect("a directory");
    for name in [
        "domicile.dev_old.yaml",
        "domicile.dev_regions.yaml",
        "README.md",
    ] {
        fs::write(target.join(name), "old").expect("a file");
    }
    domicile::cli::crds::write_dir(&target).expect("the files are written");
    let mut remaining: Vec<String> = fs::read_dir(&target)
        .expect("the directory exists")
        .map(|entry| {
            entry
                .expect("an entry")
                .file_name()
                .to_string_lossy()
                .into_owned()
        })
        .collect();
    remaining.sort_unstable();
    let mut expected: Vec<String> = domicile::api::crds::files()
        .expect("the files are generated")
        .into_iter()
        .map(|(name, _)| name)
        .chain(["README.md".to_owned(), "released".to_owned()])
        .collect();
    expected.sort_unstable();
    assert_eq!(remaining, expected);
    assert_ne!(
        fs::read_to_string(target.join("domicile.dev_regions.yaml")).expect("a file"),
        "old"
    );
}
