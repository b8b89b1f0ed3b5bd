//! Code that the controllers share. Nothing here is specific to a single resource kind.

pub mod pod_http;
pub mod certificates;
pub mod context;
pub mod envelopes;
pub mod events;
pub mod gauges;
pub mod keyring;
pub mod mounted_files;
pub mod manifests;
pub mod owned_objects;
pub mod pods;
pub mod effective_policy;
pub mod progress;
pub mod selectors;
pub mod settings;
pub mod unparsable;
