//! Checks `config/quickstart` and the commands that use it, as far as that is possible without a
//! cluster. `scripts/quickstart-test` runs them.

use std::sync::Arc;

use domicile::api::{PrivacyDataStore, Region, RightsWorkflow};
use domicile::cli::bulk_import::import_context;
use domicile::operator::store::observed_state::{ObservedState, ObservedStorageClass};
use domicile::operator::store::validate::{ValidationInput, validate};
use domicile::rules::residency::NodeFacts;
use domicile::rules::residency::storage_class::StorageClassFacts;
use domicile::spreadsheet::parse_spreadsheet;
use domicile::spreadsheet::settings::ImportSettings;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use regex::Regex;

use super::samples::{assert_parses_strictly, objects_of_kind};
use super::{file_names, kustomize, read_repo_file};

#[test]
fn store_is_permitted_on_unlabeled_node_with_immediate_binding() {
    let objects = kustomize("config/quickstart");
    objects.iter().for_each(assert_parses_strictly);
    let store: PrivacyDataStore = objects_of_kind(&objects, "PrivacyDataStore").remove(0);
    let region: Region = objects_of_kind(&objects, "Region").remove(0);
    let mut observed = ObservedState::new(store.clone());
    observed.residency.policy = objects_of_kind(&objects, "ResidencyPolicy")
        .pop()
        .map(Arc::new);
    observed.topology.regions = vec![Arc::new(region)];
    observed.topology.nodes = vec![NodeFacts {
        labels: [("kubernetes.io/os".to_owned(), "linux".to_owned())].into(),
        ..NodeFacts::default()
    }]
    .into();
    observed.storage_classes.for_new_pvcs = ObservedStorageClass::Found(StorageClassFacts {
        immediate: true,
        ..StorageClassFacts::default()
    });
    let validated = validate(&store, &ValidationInput::new(&observed)).unwrap();
    assert!(validated.problems.is_empty(), "{:?}", validated.problems);
}

#[test]
fn spreadsheet_has_one_unambiguous_request() {
    let objects = kustomize("config/quickstart");
    let workflow: RightsWorkflow = objects_of_kind(&objects, "RightsWorkflow").remove(0);
    let now: Timestamp = "2026-12-31T12:00:00Z".parse().unwrap();
    let settings = ImportSettings {
        received: Some(now.to_zoned(TimeZone::UTC).date()),
        ..ImportSettings::default()
    };
    let file = read_repo_file("config/quickstart/requests.csv");
    let context = import_context(&workflow, now);
    let parsed = parse_spreadsheet(file.as_bytes(), &settings, &context).unwrap();
    assert!(parsed.ambiguities.is_empty(), "{:?}", parsed.ambiguities);
    assert_eq!(parsed.requests().len(), 1);
}

/// Returns the commands of each shell block of the README, without their comments.
fn readme_commands() -> Vec<Vec<String>> {
    let readme = read_repo_file("README.md");
    let without_comment = |line: &str| {
        line.split(" #")
            .next()
            .expect("a first part")
            .trim_end()
            .to_owned()
    };
    let blocks = readme.split("```sh\n").skip(1);
    let blocks = blocks.map(|rest| rest.split_once("```").expect("the block ends").0);
    blocks
        .map(|block| block.lines().map(without_comment).collect())
        .collect()
}

#[test]
fn readme_starts_with_commands_for_fresh_machine() {
    assert_eq!(readme_commands()[0], ["make demo", "make test"]);
}

/// Only the commands of the manual page are run by a test.
#[test]
fn readme_shows_only_commands_of_manual_page() {
    let page = read_repo_file("docs/start/quickstart.md");
    let commands = readme_commands()[1..].concat();
    assert!(commands.iter().any(|c| c.contains("config/quickstart")));
    for command in commands {
        assert!(page.lines().any(|line| line == command), "{command}");
    }
}

/// CRI-O rejects a short name that several registries could resolve.
#[test]
fn samples_use_fully_qualified_image_names() {
    let image = Regex::new(r"(?m)^[ -]*image: (\S+)").unwrap();
    let qualified = Regex::new(r"^[^/:]+\.[^/]+/").unwrap();
    let mut checked = 0;
    for dir in ["samples", "samples/refused", "everywhere", "clusters"] {
        for name in file_names(&format!("config/{dir}"), ".yaml") {
            let text = read_repo_file(&format!("config/{dir}/{name}"));
            for found in image.captures_iter(&text) {
                assert!(qualified.is_match(&found[1]), "{dir}/{name}: {}", &found[1]);
                checked += 1;
            }
        }
    }
    assert!(checked >= 7, "only {checked} images");
}
