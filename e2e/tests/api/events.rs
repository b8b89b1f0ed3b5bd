//! Tests which of the operator's events count as repetitions.

use anyhow::Result;
use domicile::operator::common::events::Recorder;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::events::v1::Event as StoredEvent;
use kube::api::ListParams;
use kube::runtime::events::{Event, EventType};

use super::fixture::ApiFixture;

#[tokio::test]
async fn repeats_an_event_only_with_the_same_note() -> Result<()> {
    let fixture = ApiFixture::without_crds().await?;
    let namespace = fixture.create_namespace("events").await?;
    let recorder = Recorder::new(fixture.client(), "tests".into());
    let object = ObjectReference {
        kind: Some("Pod".into()),
        name: Some("s-1".into()),
        namespace: Some("events".into()),
        ..ObjectReference::default()
    };
    for note in ["in eu-central", "in us-east", "in us-east"] {
        let event = Event {
            type_: EventType::Warning,
            reason: "Fenced".into(),
            note: Some(note.into()),
            action: "Reconcile".into(),
            secondary: None,
        };
        recorder.publish(&event, &object).await?;
    }
    let events = namespace.api::<StoredEvent>();
    let events = events.list(&ListParams::default()).await?;
    let counts = events
        .iter()
        .map(|e| (e.note.as_deref(), e.series.as_ref().map(|s| s.count)));
    let expected = [(Some("in eu-central"), None), (Some("in us-east"), Some(2))];
    assert_eq!(Vec::from_iter(counts), expected);
    fixture.shut_down()
}
