//! The bucket, key patterns and target that the tests of all object stores share.

use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{ObjectStore, System, Target};

pub const BUCKET: &str = "people";
pub const PREFIXES: [&str; 1] = ["uploads/{customerId}/"];
pub const OBJECTS: [&str; 2] = ["avatars/{customerId}.png", "mail/{email}"];

/// An object version, delete marker or incomplete upload, as listed by the fixture's own client.
/// The `Debug` output is parsed by `item_matches_line` and `has_no_content`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedVersion {
    pub object: String,
    pub id: String,
    pub marker: bool,
}

pub fn target_in(store: ObjectStore) -> Target {
    let to_strings = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect();
    Target {
        name: "photos".into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::S3(ObjectStore {
            prefixes: to_strings(&PREFIXES),
            objects: to_strings(&OBJECTS),
            listed: vec![store.qualified_name()],
            ..store
        }),
    }
}

pub fn first_value(subject: &Identifiers, name: &str) -> String {
    subject.values(name).first().cloned().unwrap_or_default()
}

pub fn belongs_to(object: &str, subject: &Identifiers) -> bool {
    let id = first_value(subject, "customerId");
    object.starts_with(&format!("uploads/{id}/"))
        || object == format!("avatars/{id}.png")
        || object == format!("mail/{}", first_value(subject, "email"))
}
