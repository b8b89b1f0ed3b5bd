//! Tests that a witness object that an earlier release wrote to a bucket keeps its identity and its
//! promises.

use std::sync::Arc;
use std::time::Duration;

use domicile::failover::Message;
use domicile::instance::agent::witness::{WitnessClient, WitnessEvent};
use domicile::instance::multi_cluster::bucket_witness::BucketWitness;

use crate::backup::STORE_PREFIX;
use crate::fixture::wait_until;
use crate::minio::Minio;
use crate::servers::temp_dir;
use crate::subnet::Subnet;

const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);

/// Sends the request until the witness responds, as an instance does.
async fn request(
    witness: &mut WitnessClient,
    voter: &str,
    request: Message<String>,
) -> Message<String> {
    let mut response = None;
    wait_until("the witness responds", async || {
        witness.send(voter.to_owned(), request.clone());
        let event = tokio::time::timeout(RESPONSE_TIMEOUT, witness.next_event()).await;
        if let Ok(WitnessEvent::Response { message, .. }) = event {
            response = Some(message);
        }
        response.is_some()
    })
    .await;
    response.unwrap()
}

#[tokio::test]
async fn bucket_witness_from_19dc5ed_keeps_its_promise() {
    let object = include_str!("released/19dc5ed/witness.json");
    let minio = Minio::start(&Subnet::new(), 1).await;
    minio
        .bucket(STORE_PREFIX)
        .put("witness.json", object.to_owned())
        .await
        .unwrap();
    let secret = temp_dir();
    minio.write_backup_secret(STORE_PREFIX, "", secret.path());
    let api_server = Arc::new(crate::fixture::witness::FakeWitness::default());
    let storage = BucketWitness::start(secret.path().to_owned(), "s-101", api_server);
    let mut witness = WitnessClient::start("s-101/b".to_owned(), Arc::new(storage));

    let object: serde_json::Value = serde_json::from_str(object).unwrap();
    let voter = format!("witness/{}", object["metadata"]["uid"].as_str().unwrap());
    let response = request(&mut witness, &voter, Message::PreVote { term: 7 }).await;
    let Message::PreVoteResponse {
        granted,
        promised,
        configuration: Some(configuration),
        ..
    } = response
    else {
        panic!("{response:?}");
    };
    assert_eq!((granted, promised), (false, 7));
    assert_eq!(
        (configuration.term_version(), configuration.primary.as_str()),
        ((7, 2), "s-1/a")
    );
    assert_eq!(configuration.witness, Some(voter));
}
