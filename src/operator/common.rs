//! Code that the operator's Kubernetes controllers share.
//!
//! - `allowed_buckets`: the buckets for which the operator may use its own cloud identity
//! - `certificates`: issues and inspects the TLS certificates of a store (a PostgreSQL cluster)
//! - `client_identity`: issues the operator's own client certificates
//! - `context`: the Kubernetes client, shared caches, API call timeout and reconcile triggers
//! - `effective_policy`: computes the regions in which a resource may keep data
//! - `envelopes`: stores signed documents in a ConfigMap
//! - `events`: builds the event for a change of the Ready condition
//! - `gauges`: encodes Prometheus gauges
//! - `keyring`: loads and creates the operator's signing keys
//! - `manifests`: hashes and compares manifests, and builds common pod settings
//! - `mounted_files`: makes the kubelet refresh mounted Secrets and ConfigMaps
//! - `network_env`: passes the proxy and CA variables on to pods
//! - `proxy_secret`: keeps proxy credentials out of pod specs
//! - `node_list`: shares the properties of all nodes among reconciliations
//! - `object_cache`: watches and caches pods, volumes and other objects
//! - `owned_objects`: creates, updates and deletes the objects that a custom resource owns
//! - `ownership`: adopts those objects, and keeps them while their owner's deletion is blocked
//! - `pod_http`: fetches JSON from a pod
//! - `pods`: determines whether a pod is ready, and why not
//! - `progress`: builds the Ready, Reconciling and Stalled conditions
//! - `reader`: reads objects from the caches or from the API server
//! - `selectors`: converts node selectors for the data residency checks
//! - `service_accounts`: gives pods a cloud identity
//! - `settings`: the installation-wide settings
//! - `status_patch`: writes a status unless its object was replaced
//! - `unparsable`: reports custom resources that fail to deserialize
//! - `work_queue`: schedules reconciliations by priority

pub mod allowed_buckets;
pub mod certificates;
pub(crate) mod client_identity;
pub mod context;
pub mod effective_policy;
pub mod envelopes;
pub mod events;
pub mod gauges;
pub mod keyring;
pub mod manifests;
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
pub mod selectors;
pub mod service_accounts;
pub mod settings;
pub mod status_patch;
pub mod unparsable;
pub mod work_queue;
