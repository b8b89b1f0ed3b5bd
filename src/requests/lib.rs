//! The model of privacy requests. This crate performs no I/O and does not read the clock.
//!
//! The *ledger* is the database of a workflow's requests. A *step* is the work for one request at one
//! *target*, a system that holds personal data. A target's *rules* select a data subject's data, and a
//! *connector* applies them. A *probe* is the read that verifies an erasure. An *omission* is data that
//! no rule covers: it keeps requests open until an administrator adds a rule or accepts the omission.

pub mod actions;
pub mod combinations;
pub mod content_scan;
pub mod data_map;
pub mod deadline_extension;
pub mod erasure_journal;
pub mod evidence;
pub mod exceptions;
pub mod export_format;
pub mod export_omissions;
pub mod identifier_scheme;
pub mod identifier_variants;
pub mod model;
pub mod notices;
pub mod operations;
pub mod outcome;
pub mod portal;
pub mod residue;
pub mod resolution;
pub mod view;
pub mod workflow_file;
