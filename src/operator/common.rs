//! Code that the operator's Kubernetes controllers share.
//!
//! - `allowed_buckets`: the buckets for which the operator may use its own cloud identity
//! - `bucket_credentials`: reads a bucket's credentials, and builds the files that pods mount
//! - `certificates`: issues and inspects the TLS certificates of a store
//! - `client_identity`: issues the operator's own client certificates
//! - `context`: the Kubernetes client, shared caches and API call timeout
//! - `effective_policy`: computes the regions in which a resource may keep data
//! - `envelopes`: stores signed documents in a ConfigMap
//! - `events`: publishes events, and builds the one for a change of the Ready condition
//! - `full_volumes`: describes a store's full volumes
//! - `gauges`: encodes Prometheus gauges
//! - `key_names`: the names of a workflow's keys in their Secrets
//! - `keyring`: loads and creates the operator's signing keys
//! - `manifests`: hashes and compares manifests, and builds common pod settings
//! - `metadata`: the labels and owner references of the objects of stores and workflows
//! - `metrics`: the metrics registry, and the counts of failed reconciliations
//! - `mounted_files`: makes the kubelet refresh mounted Secrets and ConfigMaps
//! - `network_env`: passes the proxy and CA variables on to pods
//! - `node_list`: shares the properties of all nodes among reconciliations
//! - `object_cache`: watches and caches pods, volumes and other objects
//! - `owned_objects`: creates, updates and deletes the objects that a custom resource owns
//! - `ownership`: adopts those objects, and keeps them while their owner's deletion is blocked
//! - `pod_http`: fetches JSON from a pod
//! - `pods`: determines whether a pod is ready, and why not
//! - `progress`: builds the Ready, Reconciling and Stalled conditions
//! - `proxy_secret`: keeps proxy credentials out of pod specs
//! - `reader`: reads objects from the caches or from the API server
//! - `references`: the caches of stores, workflows and namespaces
//! - `selectors`: converts node selectors for the data residency checks
//! - `service_accounts`: gives pods a cloud identity
//! - `settings`: the installation-wide settings
//! - `status_patch`: writes a status unless its object was replaced
//! - `store_database`: the hosts through which a database in a store is reached
//! - `triggers`: notifies the controllers of changes
//! - `unparsable`: reports custom resources that fail to deserialize
//! - `work_queue`: schedules reconciliations by priority

pub mod allowed_buckets;
pub mod bucket_credentials;
pub mod certificates;
pub(crate) mod client_identity;
pub mod context;
pub mod effective_policy;
pub mod envelopes;
pub mod events;
pub mod full_volumes;
pub mod gauges;
pub mod key_names;
pub mod keyring;
pub mod manifests;
pub mod metadata;
pub mod metrics;
pub mod mounted_files;
pub mod network_env;
pub mod node_list;
pub mod object_cache;
pub mod owned_objects;
pub mod ownership;
pub mod pod_http;
pub mod pods;
pub mod progress;
pub mod proxy_secret;
pub mod reader;
pub mod references;
pub mod schema_validation;
pub mod selectors;
pub mod service_accounts;
pub mod settings;
pub mod status_patch;
pub mod store_database;
pub mod triggers;
pub mod unparsable;
pub mod work_queue;
pub mod yaml_positions;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
