//! Tests the removal of a deleted store's finalizer.

use serde_json::json;

use super::super::apply::apply;
use super::super::step::Step;
use super::attest::{FakeApiServer, new_operator};
use super::world::sample_world;
use domicile_api::labels;

const STORE_PATH: &str = "/apis/domicile.dev/v1alpha1/namespaces/ns/privacydatastores/consumers";

#[tokio::test]
async fn keeps_finalizer_if_store_changed_since_it_was_observed() {
    let server = FakeApiServer::default();
    let mut store = (*sample_world().observed.store).clone();
    store.metadata.finalizers = Some(vec![labels::STORE_FINALIZER.to_owned()]);
    store.metadata.resource_version = Some("1".to_owned());
    let mut stored = serde_json::to_value(&store).unwrap();
    // An instance has updated its status since the store was observed.
    stored["metadata"]["resourceVersion"] = json!("2");
    server.insert(STORE_PATH, stored);
    let finalizers = || server.get(STORE_PATH)["metadata"]["finalizers"].clone();

    let controller = new_operator(&server);
    apply(&controller, &store, &[Step::RemoveFinalizer])
        .await
        .unwrap();
    assert_eq!(finalizers(), json!([labels::STORE_FINALIZER]));

    store.metadata.resource_version = Some("2".to_owned());
    apply(&controller, &store, &[Step::RemoveFinalizer])
        .await
        .unwrap();
    assert_eq!(finalizers(), json!([]));
}
