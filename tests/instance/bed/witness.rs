//! In-memory witness ConfigMap, with compare-and-swap on UID and resourceVersion and a simulated
//! API server outage.

use std::sync::{Arc, Mutex};

use anyhow::ensure;
use domicile::api::names::WITNESS_KEY;
use domicile::failover::WitnessState;
use domicile::instance::apiserver::store_view::WitnessStorage;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ConfigMap;

#[derive(Clone, Debug, Default)]
pub struct FakeWitness(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    object: Option<ConfigMap>,
    version: u64,
    reads: u64,
    writes: u64,
    unavailable: bool,
}

impl State {
    fn next_version(&mut self) -> Option<String> {
        self.version += 1;
        Some(self.version.to_string())
    }
}

impl FakeWitness {
    /// Creates an empty ConfigMap, as the operator does.
    pub fn create(&self, uid: &str) {
        let mut state = self.0.lock().unwrap();
        let mut object = ConfigMap::default();
        object.metadata.uid = Some(uid.to_owned());
        object.metadata.resource_version = state.next_version();
        state.object = Some(object);
    }

    /// Makes reads and writes fail with "connection refused", or succeed again.
    pub fn set_unavailable(&self, unavailable: bool) {
        self.0.lock().unwrap().unavailable = unavailable;
    }

    /// Returns the number of reads and of writes so far.
    pub fn request_counts(&self) -> (u64, u64) {
        let state = self.0.lock().unwrap();
        (state.reads, state.writes)
    }

    pub fn register(&self) -> Option<WitnessState<String>> {
        let state = self.0.lock().unwrap();
        let text = state.object.as_ref()?.data.as_ref()?.get(WITNESS_KEY)?;
        Some(serde_json::from_str(text).unwrap())
    }
}

impl WitnessStorage for FakeWitness {
    fn read(&self) -> BoxFuture<'_, anyhow::Result<Option<ConfigMap>>> {
        async {
            let mut state = self.0.lock().unwrap();
            ensure!(!state.unavailable, "connection refused");
            state.reads += 1;
            Ok(state.object.clone())
        }
        .boxed()
    }

    fn replace(&self, mut object: ConfigMap) -> BoxFuture<'_, anyhow::Result<bool>> {
        async move {
            let mut state = self.0.lock().unwrap();
            ensure!(!state.unavailable, "connection refused");
            let unchanged = state.object.as_ref().is_some_and(|current| {
                current.metadata.uid == object.metadata.uid
                    && current.metadata.resource_version == object.metadata.resource_version
            });
            if unchanged {
                object.metadata.resource_version = state.next_version();
                state.object = Some(object);
                state.writes += 1;
            }
            Ok(unchanged)
        }
        .boxed()
    }
}
