//! Tests the removal of a deleted store's finalizer.

use serde_json::json;

use super::super::apply::apply;
use super::super::step::Step;
use super::attest::{Server, operator};
use super::world::sample;
use domicile_api::labels;

const STORE: &str = "/apis/domicile.dev/v1alpha1/namespaces/ns/privacydatastores/consumers";

#[tokio::test]
async fn a_store_that_changes_while_it_goes_is_looked_at_again() {
    let server = Server::default();
    let mut store = (*sample().seen.store).clone();
    store.metadata.finalizers = Some(vec![labels::STORE_FINALIZER.to_owned()]);
    store.metadata.resource_version = Some("1".to_owned());
    let mut there = serde_json::to_value(&store).unwrap();
    // An instance has updated its status since the store was observed.
    there["metadata"]["resourceVersion"] = json!("2");
    server.insert(STORE, there);
    let left = || server.get(STORE)["metadata"]["finalizers"].clone();

    let stores = operator(&server);
    apply(&stores, &store, &[Step::RemoveFinalizer])
        .await
        .unwrap();
    assert_eq!(left(), json!([labels::STORE_FINALIZER]));

    store.metadata.resource_version = Some("2".to_owned());
    apply(&stores, &store, &[Step::RemoveFinalizer])
        .await
        .unwrap();
    assert_eq!(left(), json!([]));
}
