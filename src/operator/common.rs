//! Helpers that the operator's Kubernetes controllers share: API calls, owned objects, manifests,
//! conditions, certificates and signing keys. Nothing here is specific to a single resource kind.

pub mod certificates;
pub mod context;
pub mod effective_policy;
pub mod envelopes;
pub mod events;
pub mod gauges;
pub mod keyring;
pub mod manifests;
pub mod mounted_files;
pub mod owned_objects;
pub mod pod_http;
pub mod pods;
pub mod progress;
pub mod selectors;
pub mod settings;
pub mod unparsable;
