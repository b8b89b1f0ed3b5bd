//! Domicile's end-to-end test bed: a real multi-region Kubernetes cluster on one host, with fault
//! injection.
//!
//! [`testbed::TestBed`] is the full cluster and requires root. [`api_server::ApiServer`] is an API
//! server with fake nodes and does not. This crate is not part of a release, and depends on no
//! crate in `src/`, so that it can fetch its tools while Domicile compiles.

pub mod addons;
pub mod api_server;
pub mod cgroups;
mod containerd;
pub mod containerd_seed;
pub mod control_plane;
pub mod daemon;
pub mod external_dns;
pub mod faults;
pub mod images;
pub mod latency_relay;
pub mod layout;
pub mod leftovers;
pub mod lifecycle;
pub mod load_balancers;
pub mod metrics_server;
pub mod net;
pub mod node;
pub mod object_store;
pub mod pki;
pub mod provisioner;
pub mod run;
pub mod status;
pub mod testbed;
pub mod tools;
pub mod topology;
