//! Domicile's end-to-end test bed: a real multi-region Kubernetes cluster on one host, with fault
//! injection and benchmarks.
//!
//! [`testbed::TestBed`] is the full cluster and requires root. [`api::ApiServer`] is an API server
//! with fake nodes and does not. This crate is not part of a release.

pub mod addons;
pub mod api;
pub mod balancers;
pub mod cgroups;
pub mod cluster;
pub mod clusters;
pub mod commit;
pub mod control;
pub mod corpus;
pub mod daemon;
pub mod drift;
pub mod drill;
pub mod failover;
pub mod faults;
pub mod figures;
pub mod harness;
pub mod idle;
pub mod image;
pub mod images;
pub mod layout;
pub mod leftovers;
pub mod metrics;
pub mod names;
pub mod net;
pub mod node;
pub mod object_store;
pub mod objects;
pub mod patroni;
pub mod pki;
pub mod processes;
pub mod provisioner;
pub mod relay;
pub mod residency;
pub mod rights;
pub mod run;
pub mod scaling;
pub mod seed;
pub mod status;
pub mod testbed;
pub mod tools;
pub mod topology;
