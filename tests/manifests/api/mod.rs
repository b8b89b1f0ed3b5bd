//! Tests the CRDs: their schemas follow the Kubernetes API conventions, samples survive a round
//! trip, validation rules reject invalid objects, and released versions stay compatible.
//!
//! The tests in this file check that the files in `crds/` match what the Rust types generate.

mod compatibility;
mod conventions;
mod definitions;
mod samples;
mod structural;

use std::fs;
use std::path::Path;

use serde_json::Value;

/// Returns all generated CRDs as JSON.
pub fn crds() -> Vec<Value> {
    let all = domicile::api::crds::all().expect("the CRDs are generated");
    let values = all
        .into_iter()
        .map(serde_json::to_value)
        .collect::<Result<_, _>>();
    values.expect("a CRD is JSON")
}

#[test]
fn the_files_are_what_the_types_generate() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("crds");
    let files = domicile::api::crds::files().expect("the files are generated");
    let mut wrong = Vec::new();
    for (name, generated) in &files {
        if fs::read_to_string(folder.join(name)).ok().as_ref() != Some(generated) {
            wrong.push(name.clone());
        }
    }
    for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.ends_with(".yaml") && files.iter().all(|(kept, _)| *kept != name) {
            wrong.push(name);
        }
    }
    assert!(
        wrong.is_empty(),
        "out of date with src/api: {}. Run `make generate`.",
        wrong.join(", ")
    );
}

#[test]
fn the_files_say_the_same_as_the_types() {
    for ((name, yaml), crd) in domicile::api::crds::files()
        .expect("the files are generated")
        .iter()
        .zip(crds())
    {
        let read: k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition =
            serde_yaml::from_str(yaml).expect("a file is YAML");
        assert_eq!(
            serde_json::to_value(read).expect("it is JSON"),
            crd,
            "{name}"
        );
    }
}

#[test]
fn writing_replaces_what_is_old_and_leaves_the_rest() {
    let folder = tempfile::tempdir().expect("a directory");
    let target = folder.path().join("crds");
    fs::create_dir_all(target.join("released")).expect("a directory");
    for name in [
        "domicile.dev_old.yaml",
        "domicile.dev_regions.yaml",
        "README.md",
    ] {
        fs::write(target.join(name), "old").expect("a file");
    }
    domicile::cli::crds::write_dir(&target).expect("the files are written");
    let mut left: Vec<String> = fs::read_dir(&target)
        .expect("the directory exists")
        .map(|entry| {
            entry
                .expect("an entry")
                .file_name()
                .to_string_lossy()
                .into_owned()
        })
        .collect();
    left.sort_unstable();
    let mut expected: Vec<String> = domicile::api::crds::files()
        .expect("the files are generated")
        .into_iter()
        .map(|(name, _)| name)
        .chain(["README.md".to_owned(), "released".to_owned()])
        .collect();
    expected.sort_unstable();
    assert_eq!(left, expected);
    assert_ne!(
        fs::read_to_string(target.join("domicile.dev_regions.yaml")).expect("a file"),
        "old"
    );
}
