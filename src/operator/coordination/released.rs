//! Tests that the coordination databases of earlier releases are authentic, and that today's types
//! keep all of their contents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use json_patch::PatchOperation;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::credentials::Credentials;
use crate::common::certificates::CertKeyPair;
use crate::store::ca_rotation::agreement::CaDeclaration;
use domicile_api::PrivacyDataStore;
use domicile_coordination::backup::{BackupAgreement, BackupDeclaration};
use domicile_coordination::drill::{DrillDeclaration, SharedRun};
use domicile_coordination::keys::{KeySetId, KeyStatus};
use domicile_coordination::store_declaration::StoreDeclaration;
use domicile_coordination::workflow::{MergedWorkflow, WorkflowDeclaration};
use domicile_coordination::{ClusterView, Document};
use domicile_rules::residency::attestation::PublishedEntry;

/// The row of the table `state`, with what an operator needs to read it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fixture {
    store: PrivacyDataStore,
    ca_key: String,
    document: String,
    macs: Vec<String>,
}

fn rewrite<T: DeserializeOwned + Serialize>(value: &Value) -> Value {
    json!(T::deserialize(value).unwrap())
}

fn kind_of(record: &str) -> &str {
    record.split_once('/').map_or(record, |(kind, _)| kind)
}

fn rewrite_declaration(record: &str, value: &Value) -> Value {
    match kind_of(record) {
        "attestation" => rewrite::<PublishedEntry>(value),
        "backup" => rewrite::<BackupDeclaration>(value),
        "backup-candidate" => rewrite::<bool>(value),
        "ca" => rewrite::<CaDeclaration>(value),
        "drills" => rewrite::<DrillDeclaration>(value),
        "escrow-sets" => rewrite::<BTreeMap<String, String>>(value),
        "store" => rewrite::<StoreDeclaration>(value),
        "workflow" => rewrite::<WorkflowDeclaration>(value),
        _ => panic!("unknown declaration {record}"),
    }
}

fn rewrite_shared(record: &str, value: &Value) -> Value {
    match kind_of(record) {
        "approved-ca" => rewrite::<String>(value),
        "backup" => rewrite::<BackupAgreement>(value),
        "drill-run" | "drill-result" => rewrite::<SharedRun>(value),
        // `KeyStatus` has rewritten these.
        "keys" => value.clone(),
        "workflow" => rewrite::<MergedWorkflow>(value),
        _ => panic!("unknown shared record {record}"),
    }
}

/// Reads and writes every record of the document.
fn rewrite_document(fixture: &Fixture) -> Value {
    let document: Document = serde_json::from_str(&fixture.document).unwrap();
    let mut view = ClusterView::new(&fixture.store, Arc::new(document), BTreeSet::new());
    let key_sets = KeySetId::list(&view);
    assert_eq!(key_sets.len(), view.record_names("keys/").len());
    for set in key_sets {
        let status = KeyStatus::read(&view, &set).unwrap();
        status.write(&mut view, &set).unwrap();
    }
    let mut document = json!(**view.document());
    for section in document["clusters"].as_object_mut().unwrap().values_mut() {
        for (record, value) in section["declarations"].as_object_mut().unwrap() {
            *value = rewrite_declaration(record, value);
        }
    }
    for (record, value) in document["shared"].as_object_mut().unwrap() {
        *value = rewrite_shared(record, value);
    }
    document
}

#[test]
fn coordination_database_of_62968f6f_is_authentic_and_keeps_every_field() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("coordination/released/62968f6f.json");
    let fixture: Fixture = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let ca = CertKeyPair {
        certificate: String::new(),
        key: fixture.ca_key.clone(),
    };
    let store = fixture.store.metadata.name.as_deref().unwrap();
    let credentials = Credentials::new(vec![ca], String::new(), store).unwrap();
    assert!(credentials.verify(&fixture.document, &fixture.macs));

    let stored: Value = serde_json::from_str(&fixture.document).unwrap();
    assert!(stored["shared"]["drill-run"].is_object());
    let mut changes = json_patch::diff(&stored, &rewrite_document(&fixture)).0;
    changes.retain(|change| !matches!(change, PatchOperation::Add(_)));
    assert_eq!(changes, []);
}
