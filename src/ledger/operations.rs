//! Defines the operations that a step can perform at a target (a system that holds personal data),
//! and claims the steps that neither erase nor export. `functions/operations.sql` decides which
//! steps a request gets, and when they start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use crate::json::parse_variant;
use crate::pool::Query;
use crate::worker::parse_claimed_step;
use crate::workflow_file::Target;
use crate::{ClaimedStep, Ledger, LedgerError};
use domicile_api::rights_desk::RequestKind;
use domicile_api::rights_targets::OptOutPurpose;

const CLAIM_QUERY: Query = Query {
    sql: "SELECT * FROM worker.claim_operation($1, $2, $3, $4, $5, $6)",
    types: &[
        Type::TEXT,
        Type::TEXT,
        Type::TEXT,
        Type::TEXT,
        Type::INT4,
        Type::FLOAT8,
    ],
    timeout: Duration::from_secs(5),
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    Erase,
    Export,
    /// Looks up the identifiers that the request's other steps need.
    Resolve,
    OptOut,
    Correct,
}

impl Operation {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Erase => "erase",
            Self::Export => "export",
            Self::Resolve => "resolve",
            Self::OptOut => "opt-out",
            Self::Correct => "correct",
        }
    }
}

/// The reason why some or all steps of an open request do not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WaitingFor {
    Resolution,
    Approval,
    /// A legal hold covers at least one erasure.
    Hold,
    /// Staff must decide whether an exception extends to a target that was added or renamed since.
    Exception,
}

/// The work that a target can do, as the ledger receives it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TargetCapabilities {
    pub operations: Vec<Operation>,
    /// The opt-out purposes that the target carries out.
    pub purposes: BTreeSet<OptOutPurpose>,
}

impl TargetCapabilities {
    /// `resolve_target` is the name in `spec.resolve.target`.
    #[must_use]
    pub fn new(target: &Target, resolve_target: Option<&str>) -> Self {
        let handles = |kind| target.system.handles(kind);
        let operations = [
            handles(RequestKind::Deletion).then_some(Operation::Erase),
            handles(RequestKind::Access).then_some(Operation::Export),
            (resolve_target == Some(target.name.as_str())).then_some(Operation::Resolve),
            handles(RequestKind::OptOut).then_some(Operation::OptOut),
            handles(RequestKind::Correction).then_some(Operation::Correct),
        ];
        let purposes = match target.system.opt_out_rules() {
            // Webhooks and manual targets have no rules, and receive every opt-out.
            [] if handles(RequestKind::OptOut) => OptOutPurpose::ALL.into(),
            rules => rules.iter().flat_map(|r| &r.purposes).copied().collect(),
        };
        Self {
            operations: operations.into_iter().flatten().collect(),
            purposes,
        }
    }

    #[must_use]
    pub fn by_name<'a>(
        targets: &'a [Target],
        resolve_target: Option<&str>,
    ) -> BTreeMap<&'a str, Self> {
        let entry = |target: &'a Target| (target.name.as_str(), Self::new(target, resolve_target));
        targets.iter().map(entry).collect()
    }

    /// Returns whether an opt-out with these purposes gets a step at the target. No purposes means
    /// the default ones.
    #[must_use]
    pub fn carries_out(&self, purposes: &[OptOutPurpose]) -> bool {
        let purposes = if purposes.is_empty() {
            &OptOutPurpose::DEFAULT[..]
        } else {
            purposes
        };
        purposes
            .iter()
            .any(|purpose| self.purposes.contains(purpose))
    }

    /// Returns whether these are the capabilities that the ledger assumes by default.
    #[must_use]
    pub fn is_basic(&self) -> bool {
        self.operations == [Operation::Erase, Operation::Export]
    }
}

/// A claimed step with the parameters of its operation.
#[derive(Clone)]
pub struct OperationStep {
    pub claim: ClaimedStep,
    /// The purposes of an opt-out.
    pub purposes: Vec<OptOutPurpose>,
    /// The encrypted values of a correction.
    pub correction: Option<Vec<u8>>,
}

impl Ledger {
    /// Like [`Self::claim_erasures`], for the steps of `operation`.
    pub async fn claim_operation(
        &self,
        operation: Operation,
        target: &str,
        region: &str,
        worker: &str,
        limit: u32,
        lease_duration: Duration,
    ) -> Result<Vec<OperationStep>, LedgerError> {
        let limit = i32::try_from(limit).unwrap_or(i32::MAX);
        let (operation, seconds) = (operation.as_str(), lease_duration.as_secs_f64());
        let params: [&(dyn ToSql + Sync); 6] =
            [&target, &region, &operation, &worker, &limit, &seconds];
        let rows = self.pool.query(&CLAIM_QUERY, &params).await?;
        rows.iter().map(parse_operation_step).collect()
    }
}

fn parse_operation_step(row: &Row) -> Result<OperationStep, LedgerError> {
    let purposes: Option<Vec<String>> = row.try_get("purposes")?;
    let purposes = purposes.into_iter().flatten().map(parse_variant);
    Ok(OperationStep {
        claim: parse_claimed_step(row)?,
        purposes: purposes.collect::<Result<_, _>>()?,
        correction: row.try_get("correction")?,
    })
}
