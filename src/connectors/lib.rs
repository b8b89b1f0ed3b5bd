//! Connectors: the drivers with which a worker (a pod that executes privacy requests) erases and
//! exports a data subject's data. There is one module per type of target (an external system, such
//! as Redis or Kafka). A target's rules are the configuration entries that select the data.
//!
//! [`build_connector`] selects the connector for a target. The SQL connectors and the code
//! that all connectors share are in the `domicile-erasure` crate. The other modules here are:
//!
//! - `templates`: name templates for targets that address data by key, NATS subject or object name
//! - `shared_documents` and `collateral_loss`: checks for rules that would erase other data
//!   subjects' data from document databases
//! - `withholding`: a wrapper for every connector that keeps configured fields out of exports
//! - `unsearched_identifiers`: a wrapper that records the identifiers that a request lacked
//! - `recorded_keys`: a wrapper that lets a repeated erasure act on the keys of erased rows
//! - `login`: client certificates and TLS configuration
//!
//! See docs/dev/worker.md for how to add a connector. Every connector must pass the suite in
//! tests/rights/connectors.

mod collateral_loss;
mod kafka;
mod login;
mod mongodb;
mod nats;
mod opensearch;
mod recorded_keys;
mod redis;
mod s3;
mod shared_documents;
mod templates;
mod unsearched_identifiers;
mod webhook;
mod withholding;

pub use domicile_erasure::account_search::AccountTable;
pub use domicile_erasure::connector::merge_results;
pub use domicile_erasure::{
    Connector, ConnectorLimits, ExportWriter, Presence, Residue, Subject, SubjectResults,
};
pub use domicile_erasure::{
    accounts, content_scan, credentials, guards, late_rules, row_keys, target_check,
};
pub use domicile_shared::target_error::{FailureReason, TargetError};

use std::path::Path;

use self::recorded_keys::use_recorded_keys;
use domicile_erasure::opt_out::SqlOptOuts;
use domicile_erasure::{MySqlConnector, PostgreSqlConnector, apply_retention};
use domicile_requests::workflow_file::{System, Target};

/// Builds the connector for a target, or fails if the target's rules are invalid.
///
/// Performs no I/O. The connector connects on first use, and rereads its credentials whenever it
/// connects. `tls_dir` holds the workflow's client certificate, `role` is the role that the
/// certificate authenticates, and `credentials_dir` holds the credentials of all targets.
pub fn build_connector(
    target: &Target,
    tls_dir: &Path,
    credentials_dir: &Path,
    role: &str,
    limits: ConnectorLimits,
) -> anyhow::Result<Box<dyn Connector>> {
    let name = &target.name;
    let connector: Box<dyn Connector> = match &target.system {
        System::PostgreSql { store, erase, .. } => {
            let (target, store, role) = (target.clone(), store.clone(), role.to_owned());
            let (tls_dir, credentials_dir) = (tls_dir.to_owned(), credentials_dir.to_owned());
            use_recorded_keys(name, erase, move |erase| {
                let build = |rules: &[_]| {
                    PostgreSqlConnector::new(
                        &target,
                        store.as_ref(),
                        rules,
                        &tls_dir,
                        &credentials_dir,
                        &role,
                        limits,
                    )
                };
                let eraser =
                    build(erase).with_opt_outs(SqlOptOuts::new(&target, build(&[]), limits));
                apply_retention(eraser, erase, target.system.retain_rules(), |rules| {
                    build(rules).for_reading()
                })
            })
        }
        System::MySql { erase, .. } => {
            let (target, credentials_dir) = (target.clone(), credentials_dir.to_owned());
            use_recorded_keys(name, erase, move |erase| {
                let build =
                    |rules: &[_]| MySqlConnector::new(&target, rules, &credentials_dir, limits);
                let eraser =
                    build(erase).with_opt_outs(SqlOptOuts::new(&target, build(&[]), limits));
                apply_retention(eraser, erase, target.system.retain_rules(), build)
            })
        }
        System::MongoDb { erase } => Box::new(mongodb::MongoDbConnector::new(
            target,
            erase,
            credentials_dir,
            limits,
        )?),
        System::OpenSearch { erase } => Box::new(opensearch::OpenSearchConnector::new(
            target,
            erase,
            credentials_dir,
            limits,
        )?),
        System::Redis { keys, .. } => Box::new(redis::RedisConnector::new(
            target,
            keys,
            credentials_dir,
            limits,
        )?),
        System::Nats {
            stream,
            subjects,
            listed,
        } => Box::new(nats::NatsConnector::new(
            target,
            stream,
            subjects,
            listed,
            credentials_dir,
            limits,
        )?),
        System::Kafka(cluster) => Box::new(kafka::KafkaConnector::new(
            target,
            cluster,
            credentials_dir,
            limits,
        )?),
        System::S3(location) => Box::new(s3::S3Connector::new(
            target,
            location,
            credentials_dir,
            limits,
        )?),
        System::Manual(_) => anyhow::bail!("a manual target has no connector"),
        System::Webhook(service) => Box::new(webhook::WebhookConnector::new(
            target,
            service,
            credentials_dir,
            limits,
        )?),
    };
    let connector = Box::new(withholding::WithholdingConnector::new(connector, target));
    Ok(unsearched_identifiers::report_unsearched(connector, target))
}
