//! Tests of the witness client against in-memory storage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::time::timeout;

use super::{PendingRequests, WitnessClient, WitnessContext, WitnessEvent};
use crate::apiserver::store_view::WitnessStorage;
use domicile_api::names::WITNESS_KEY;
use domicile_failover::{Configuration, Durability, Message, SyncQuorum, Term, WitnessState};

/// An in-memory witness object with compare-and-swap and fault injection.
#[derive(Debug, Default)]
struct FakeStorage {
    object: Mutex<Option<ConfigMap>>,
    version: AtomicU32,
    reads: AtomicU32,
    writes: AtomicU32,
    unavailable: AtomicBool,
    /// Number of upcoming writes that fail with a conflict.
    pending_conflicts: AtomicU32,
}

impl FakeStorage {
    fn new(uid: &str) -> Arc<Self> {
        let fake = Self::default();
        fake.put(uid, None);
        Arc::new(fake)
    }

    fn put(&self, uid: &str, text: Option<String>) {
        let mut object = ConfigMap::default();
        object.metadata.uid = Some(uid.to_owned());
        object.metadata.resource_version = Some(self.next_version());
        object.data = text.map(|t| BTreeMap::from([(WITNESS_KEY.to_owned(), t)]));
        *self.object.lock().unwrap() = Some(object);
    }

    fn next_version(&self) -> String {
        (self.version.fetch_add(1, Ordering::SeqCst) + 1).to_string()
    }

    fn register(&self) -> Option<WitnessState<String>> {
        let object = self.object.lock().unwrap();
        let text = object.as_ref()?.data.as_ref()?.get(WITNESS_KEY)?;
        Some(serde_json::from_str(text).unwrap())
    }
}

impl WitnessStorage for FakeStorage {
    fn read(&self) -> BoxFuture<'_, anyhow::Result<Option<ConfigMap>>> {
        async {
            self.reads.fetch_add(1, Ordering::SeqCst);
            anyhow::ensure!(!self.unavailable.load(Ordering::SeqCst), "unavailable");
            Ok(self.object.lock().unwrap().clone())
        }
        .boxed()
    }

    fn replace(&self, mut object: ConfigMap) -> BoxFuture<'_, anyhow::Result<bool>> {
        async move {
            let mut stored = self.object.lock().unwrap();
            let Some(current) = stored.as_mut() else {
                return Ok(false);
            };
            if self.pending_conflicts.load(Ordering::SeqCst) > 0 {
                self.pending_conflicts.fetch_sub(1, Ordering::SeqCst);
                current.metadata.resource_version = Some(self.next_version());
            }
            if current.metadata.uid != object.metadata.uid
                || current.metadata.resource_version != object.metadata.resource_version
            {
                return Ok(false);
            }
            object.metadata.resource_version = Some(self.next_version());
            self.writes.fetch_add(1, Ordering::SeqCst);
            *current = object;
            Ok(true)
        }
        .boxed()
    }
}

fn configuration(term: Term, primary: &str) -> Configuration<String> {
    Configuration {
        term,
        version: 1,
        primary: primary.to_owned(),
        voters: BTreeSet::from([
            "s-1/a".to_owned(),
            "s-2/b".to_owned(),
            "witness/u".to_owned(),
        ]),
        witness: Some("witness/u".to_owned()),
        sync: SyncQuorum::default(),
        durability: Durability::Required,
        may_be_primary: BTreeSet::new(),
    }
}

fn heartbeat(term: Term, seq: u64) -> Message<String> {
    Message::Heartbeat {
        configuration: configuration(term, "s-1/a"),
        seq,
        history: Vec::new(),
        position: 0,
    }
}

fn vote_request(term: Term) -> Message<String> {
    Message::RequestVote {
        term,
        renewal: None,
        stopped_term: None,
        stopping_term: None,
    }
}

fn start_client(fake: &Arc<FakeStorage>, me: &str) -> WitnessClient {
    let witness = WitnessClient::start(me.to_owned(), fake.clone());
    witness.set_context(WitnessContext {
        detection: 200,
        dead_term: None,
    });
    witness
}

async fn next_event(witness: &mut WitnessClient) -> WitnessEvent {
    timeout(Duration::from_secs(60), witness.next_event())
        .await
        .unwrap()
}

async fn next_response(witness: &mut WitnessClient) -> Message<String> {
    loop {
        if let WitnessEvent::Response { from, message } = next_event(witness).await {
            assert_eq!(from, "witness/u");
            return message;
        }
    }
}

/// Discards events until `expected` arrives.
async fn wait_for_event(witness: &mut WitnessClient, expected: WitnessEvent) {
    while next_event(witness).await != expected {}
}

const WITNESS_ID: &str = "witness/u";

#[tokio::test]
async fn persists_heartbeat_before_responding() {
    let fake = FakeStorage::new("u");
    let mut witness = start_client(&fake, "s-1/a");
    witness.send(WITNESS_ID.into(), heartbeat(3, 7));
    let Message::HeartbeatAck {
        seq: 7, term: 3, ..
    } = next_response(&mut witness).await
    else {
        panic!("unexpected response");
    };
    let register = fake.register().unwrap();
    assert_eq!((register.last_heartbeat, register.promised), ((3, 7), 3));
    assert_eq!(register.me, WITNESS_ID);
}

#[tokio::test]
async fn rereads_after_write_conflict() {
    let fake = FakeStorage::new("u");
    fake.pending_conflicts.store(2, Ordering::SeqCst);
    let mut witness = start_client(&fake, "s-1/a");
    witness.send(WITNESS_ID.into(), heartbeat(3, 7));
    next_response(&mut witness).await;
    assert_eq!(fake.reads.load(Ordering::SeqCst), 3);
    assert_eq!(fake.writes.load(Ordering::SeqCst), 1);
    // The number of attempts is limited.
    fake.pending_conflicts.store(100, Ordering::SeqCst);
    witness.send(WITNESS_ID.into(), heartbeat(3, 8));
    wait_for_event(
        &mut witness,
        WitnessEvent::Error(Some(
            "failed to update the witness object after 4 conflicting writes".into(),
        )),
    )
    .await;
}

#[tokio::test]
async fn grants_vote_only_after_detection_time() {
    let fake = FakeStorage::new("u");
    let mut first = start_client(&fake, "s-1/a");
    first.send(WITNESS_ID.into(), heartbeat(3, 7));
    next_response(&mut first).await;
    let mut second = start_client(&fake, "s-2/b");
    second.send(WITNESS_ID.into(), vote_request(4));
    let Message::Rejected { .. } = next_response(&mut second).await else {
        panic!("granted at once");
    };
    // The detection time runs on the boot-time clock, which cannot be paused. A longer sleep has the
    // same result.
    tokio::time::sleep(Duration::from_millis(220)).await;
    second.send(WITNESS_ID.into(), vote_request(4));
    let Message::Vote {
        term: 4, wal: None, ..
    } = next_response(&mut second).await
    else {
        panic!("refused");
    };
    assert_eq!(fake.register().unwrap().promised, 4);
    // The old primary learns of the new promise.
    first.send(WITNESS_ID.into(), heartbeat(3, 8));
    let Message::HeartbeatAck { promised: 4, .. } = next_response(&mut first).await else {
        panic!("unexpected response");
    };
}

#[tokio::test]
async fn skips_detection_time_if_primary_is_known_dead() {
    let fake = FakeStorage::new("u");
    let mut first = start_client(&fake, "s-1/a");
    first.send(WITNESS_ID.into(), heartbeat(3, 7));
    next_response(&mut first).await;
    let mut second = start_client(&fake, "s-2/b");
    second.set_context(WitnessContext {
        detection: 60_000,
        dead_term: Some(3),
    });
    second.send(WITNESS_ID.into(), Message::PreVote { term: 4 });
    let Message::PreVoteResponse { granted: true, .. } = next_response(&mut second).await else {
        panic!("refused");
    };
    // Knowledge about another term's primary does not count.
    second.set_context(WitnessContext {
        detection: 60_000,
        dead_term: Some(2),
    });
    second.send(WITNESS_ID.into(), Message::PreVote { term: 4 });
    let Message::PreVoteResponse { granted: false, .. } = next_response(&mut second).await else {
        panic!("granted");
    };
}

#[tokio::test]
async fn recreated_object_is_new_voter() {
    let fake = FakeStorage::new("u");
    let mut witness = start_client(&fake, "s-1/a");
    witness.send(WITNESS_ID.into(), heartbeat(3, 7));
    next_response(&mut witness).await;
    let old_state = serde_json::to_string(&fake.register().unwrap()).unwrap();
    // Recreate the object with the first object's state.
    fake.put("v", Some(old_state));
    witness.send(WITNESS_ID.into(), heartbeat(3, 8));
    wait_for_event(
        &mut witness,
        WitnessEvent::Observed(Some("witness/v".into())),
    )
    .await;
    witness.send("witness/v".into(), vote_request(9));
    loop {
        if let WitnessEvent::Response { from, message } = next_event(&mut witness).await {
            // None of the first object's promises or heartbeats carry over.
            assert_eq!(from, "witness/v");
            assert_eq!(
                message,
                Message::Rejected {
                    term: 9,
                    promised: 0
                }
            );
            break;
        }
    }
    *fake.object.lock().unwrap() = None;
    witness.request_read();
    wait_for_event(&mut witness, WitnessEvent::Observed(None)).await;
}

#[tokio::test]
async fn unreachable_or_corrupt_witness_does_not_respond() {
    let fake = FakeStorage::new("u");
    fake.unavailable.store(true, Ordering::SeqCst);
    let mut witness = start_client(&fake, "s-1/a");
    witness.send(WITNESS_ID.into(), heartbeat(3, 7));
    let WitnessEvent::Error(Some(error)) = next_event(&mut witness).await else {
        panic!("expected an error");
    };
    assert!(
        error.contains("failed to read the witness object in the API server: unavailable"),
        "{error}"
    );
    fake.unavailable.store(false, Ordering::SeqCst);
    fake.put("u", Some("{".into()));
    witness.send(WITNESS_ID.into(), heartbeat(3, 8));
    wait_for_event(
        &mut witness,
        WitnessEvent::Observed(Some(WITNESS_ID.into())),
    )
    .await;
    let WitnessEvent::Error(Some(error)) = next_event(&mut witness).await else {
        panic!("expected an error");
    };
    assert!(error.contains("delete the ConfigMap"), "{error}");
    assert_eq!(fake.writes.load(Ordering::SeqCst), 0);
    fake.put("u", None);
    witness.send(WITNESS_ID.into(), heartbeat(3, 9));
    next_response(&mut witness).await;
    wait_for_event(&mut witness, WitnessEvent::Error(None)).await;
}

#[tokio::test]
async fn keeps_only_newest_message_of_each_kind() {
    // The witness task cannot take any message, because this test never yields.
    let witness = start_client(&FakeStorage::new("u"), "s-1/a");
    for seq in 1..100 {
        witness.send(WITNESS_ID.into(), heartbeat(3, seq));
        witness.send(WITNESS_ID.into(), vote_request(seq));
    }
    let state = witness.shared.lock();
    let pending: Vec<_> = state.0.messages.values().collect();
    assert_eq!(pending, [&vote_request(99), &heartbeat(3, 99)]);
}

#[test]
fn only_reads_and_pre_votes_are_rate_limited() {
    let mut pending = PendingRequests {
        read_requested: true,
        ..PendingRequests::default()
    };
    assert!(pending.is_read_only());
    pending
        .messages
        .insert((WITNESS_ID.to_owned(), false), Message::PreVote { term: 4 });
    assert!(pending.is_read_only());
    pending
        .messages
        .insert((WITNESS_ID.to_owned(), false), vote_request(4));
    assert!(!pending.is_read_only());
}

#[tokio::test]
async fn rolled_back_witness_does_not_respond() {
    let fake = FakeStorage::new("u");
    let mut witness = start_client(&fake, "s-1/a");
    witness.send(WITNESS_ID.into(), heartbeat(3, 7));
    next_response(&mut witness).await;
    fake.put("u", None);
    witness.send(WITNESS_ID.into(), heartbeat(3, 8));
    loop {
        match next_event(&mut witness).await {
            WitnessEvent::Error(Some(error)) => {
                break assert!(error.contains("was rolled back"), "{error}");
            }
            WitnessEvent::Response { message, .. } => panic!("{message:?}"),
            _ => {}
        }
    }
}
