//! Domicile's end-to-end test bed: a real multi-region Kubernetes cluster on one host, with fault
//! injection and benchmarks.
//!
//! [`testbed::TestBed`] is the full cluster and requires root. [`api_server::ApiServer`] is an API
//! server with fake nodes and does not. This crate is not part of a release.

pub mod addons;
pub mod api_server;
pub mod bench_results;
pub mod cgroups;
pub mod commit;
pub mod containerd_seed;
pub mod control_plane;
pub mod corpus;
pub mod daemon;
pub mod drift;
pub mod drill;
pub mod external_dns;
pub mod failover;
pub mod faults;
pub mod harness;
pub mod idle;
pub mod image_archive;
pub mod images;
pub mod latency_relay;
pub mod layout;
pub mod leftovers;
pub mod lifecycle;
pub mod load_balancers;
pub mod metrics_server;
pub mod multi_cluster;
pub mod net;
pub mod node;
pub mod object_store;
pub mod objects;
pub mod patroni;
pub mod pki;
pub mod processes;
pub mod provisioner;
pub mod residency;
pub mod rights;
pub mod run;
pub mod scaling;
pub mod status;
pub mod testbed;
pub mod tools;
pub mod topology;
