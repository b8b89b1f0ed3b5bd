//! The conditions under which a SQL connector may commit an erasure. The rules do not show what
//! cascades and triggers change, so a connector compares the protected rows with and without its
//! changes, and rolls back if one is missing. Performs no I/O.

use std::collections::BTreeMap;

use domicile_api::rights_targets::Resolution;
use domicile_requests::model::{Finding, Identifiers};
use domicile_shared::target_error::{FailureReason, TargetError};

use crate::bisection::{BatchItem, ConnectorError};
use crate::connector::Subject;

const TARGET_CHANGED: &str = "the erasure was rolled back, because no coverage scan has seen the database in its current state: \
    correct any error in the workflow's TargetsReady condition, or pause the schema changes for a minute";

/// What the worker knows beyond the data subjects to erase.
#[derive(Clone, Copy, Debug, Default)]
pub struct ErasureGuards<'a> {
    /// The data subjects under a legal hold. No row that the erasure of one would change may change.
    pub held: &'a [Identifiers],
    /// The state of the target whose findings the ledger has.
    pub scanned: Option<&'a TargetVersion>,
    /// `spec.resolve`, if the accounts are in this target.
    pub resolution: Option<&'a Resolution>,
    /// The names of the target's entries in `spec.acceptedOmissions`.
    pub accepted_omissions: &'a [&'a str],
    /// Whether to return [row keys](crate::row_keys), which the caller must take out of the evidence.
    pub returns_keys: bool,
}

/// Identifies a database and its schema. The default matches no database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetVersion {
    /// Changes if the target leads to another database.
    pub system: String,
    /// Changes with a migration.
    pub schema: String,
}

impl<'a> ErasureGuards<'a> {
    #[must_use]
    pub fn held_subjects(&self) -> Vec<BatchItem<'a>> {
        let item = |(index, identifiers)| BatchItem {
            index,
            subject: Subject { identifiers },
        };
        self.held.iter().enumerate().map(item).collect()
    }

    /// Fails unless an administrator has accepted `omission`, which reports a rule that matches too much.
    pub fn check_accepted(&self, omission: &Finding) -> Result<(), TargetError> {
        let mut accepted = self.accepted_omissions.iter();
        if accepted.any(|name| omission.matches_acceptance(name)) {
            return Ok(());
        }
        let message = format!(
            "the request waits for the omission `{}`: {}",
            omission.name(),
            omission.detail
        );
        Err(TargetError::new(FailureReason::Refused, message))
    }

    /// Fails unless the coverage scan has seen the `current` state.
    pub fn check_version(&self, current: &TargetVersion) -> Result<(), ConnectorError> {
        match self.scanned.is_none_or(|scanned| scanned == current) {
            true => Ok(()),
            false => Err(ConnectorError::for_batch(TargetError::new(
                FailureReason::Protocol,
                TARGET_CHANGED,
            ))),
        }
    }
}

/// Returns whether an erasure failed [`ErasureGuards::check_version`].
#[must_use]
pub fn is_target_change(error: &TargetError) -> bool {
    error.detail == TARGET_CHANGED
}

/// How often each fingerprint occurs among the held rows, by table. A fingerprint covers a row's
/// primary key and the columns that rules or foreign keys clear, so the application's other updates do not
/// change it.
pub type HeldRows<F> = BTreeMap<(String, F), u32>;

/// Fails if the erasure's transaction lacks a held row that another session sees.
///
/// Both reads must follow the erasure's statements. A read before them would miss a row that the
/// application commits while they wait for a lock.
pub fn check_held_rows<F: Ord>(
    committed: &HeldRows<F>,
    remaining: &HeldRows<F>,
) -> Result<(), ConnectorError> {
    let Some(((table, _), _)) = committed
        .iter()
        .find(|(row, count)| remaining.get(row) < Some(count))
    else {
        return Ok(());
    };
    let error = held_data_error(&format!("rows of {table}"));
    Err(ConnectorError::for_subject(error))
}

/// Returns the error for an erasure that would change a held data subject's `data`.
#[must_use]
pub fn held_data_error(data: &str) -> TargetError {
    let message =
        format!("the erasure waits, because it would change {data} that a legal hold protects");
    TargetError::new(FailureReason::LegalHold, message)
}

/// Returns the error for an erasure that deleted retained rows. `triggers` are the suspects.
#[must_use]
pub fn retained_rows_error(table: &str, triggers: &[String]) -> ConnectorError {
    let cause = match triggers {
        [] => "a trigger or an erasure rule".to_owned(),
        _ => format!("trigger {}", triggers.join(" or ")),
    };
    let message = format!(
        "the erasure was rolled back, because {cause} deleted retained rows of {table}: change it to keep those rows, or remove the \
         retain rule"
    );
    ConnectorError::for_subject(TargetError::new(FailureReason::Refused, message))
}
