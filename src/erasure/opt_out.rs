//! Applies a SQL target's `optOut` rules. They run as rules that overwrite columns, so they share the
//! transactions, batch bisection, journal and read-back of erasures.

mod comparison;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use tokio::sync::Mutex;

pub use self::comparison::find_stricter_comparisons;
pub(crate) use self::comparison::inherit_comparisons;
use self::comparison::widen_comparisons;
use crate::connector::{ConnectorLimits, Presence, Subject, SubjectResults, rule_error_to_finding};
use domicile_api::rights_targets::{
    IdentifierRequirements, OptOutPurpose, OptOutRule, TableErasure,
};
use domicile_requests::evidence::{Evidence, Fact, FactKind};
use domicile_requests::model::Finding;
use domicile_requests::workflow_file::{System, Target};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Replacements, in order, that adapt the messages of the shared code to opt-outs.
const OPT_OUT_TERMS: [(&str, &str); 6] = [
    ("clearWith", "`set`"),
    ("clearColumns", "`set`"),
    ("be cleared", "be set"),
    ("erase from", "update"),
    (" erasure ", " opt-out "),
    ("opt-out journal", "erasure journal"),
];

/// A SQL connector that is dedicated to opt-outs.
pub trait OptOutWriter: Send + Sync {
    /// Replaces the rules and keeps the connections. From then on, the connector also overwrites
    /// NULL, which an erasure leaves alone.
    fn set_rules(&mut self, rules: Vec<TableErasure>, requirements: IdentifierRequirements);

    /// Records the purposes of each rule, for a connector that keeps a journal.
    fn set_purposes(&mut self, _purposes: Vec<Vec<OptOutPurpose>>) {}

    /// Writes the rules' values. The evidence counts only the rows that changed.
    fn write<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>>;

    /// Returns [`Presence::Present`] for each subject with a row that the rules would still change.
    fn read_back<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        written: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>>;

    /// Fails if a table, column, value or privilege does not fit the rules. Changes no row.
    fn validate_rules(&self) -> BoxFuture<'_, Result<(), TargetError>>;
}

/// The `optOut` rules of one target, and the connector that applies them.
pub struct SqlOptOuts {
    system: System,
    erase: Vec<TableErasure>,
    /// All combinations of purposes share one writer, which bounds the number of connections.
    writer: Mutex<Box<dyn OptOutWriter>>,
    durability_timeout: Duration,
}

impl SqlOptOuts {
    #[must_use]
    pub fn new(
        target: &Target,
        writer: impl OptOutWriter + 'static,
        limits: ConnectorLimits,
    ) -> Box<Self> {
        Box::new(Self {
            system: target.system.clone(),
            erase: target.table_rules().to_vec(),
            writer: Mutex::new(Box::new(writer)),
            durability_timeout: limits.response,
        })
    }

    fn select_rules(&self, purposes: &[OptOutPurpose]) -> Vec<&OptOutRule> {
        // A table rule without values would delete the rows.
        let rules = self
            .system
            .opt_out_rules()
            .iter()
            .filter(|rule| !rule.set.is_empty());
        let rules = rules.filter(|rule| rule.purposes.iter().any(|p| purposes.contains(p)));
        rules.collect()
    }

    async fn write_and_verify(
        &self,
        subjects: &[Subject<'_>],
        selected: Vec<&OptOutRule>,
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let rules = Vec::from_iter(
            selected
                .iter()
                .map(|rule| inherit_comparisons(rule, &self.erase)),
        );
        let requirements = self.system.table_requirements(&rules);
        let mut writer = self.writer.lock().await;
        writer.set_rules(rules.clone(), requirements.clone());
        writer.set_purposes(selected.iter().map(|rule| rule.purposes.clone()).collect());
        let written = writer.write(subjects).await?;
        let evidence = Vec::from_iter(
            written
                .iter()
                .map(|result| result.clone().unwrap_or_default()),
        );
        let read_back = self
            .wait_until_durable(&**writer, subjects, &evidence)
            .await;
        let read_back = read_back.map_err(TargetError::mark_maybe_applied)?;

        // A subject whose rows already had the values is a match too. Without columns to write, the
        // rules select all of the subject's rows.
        let mut matches = Vec::new();
        if evidence
            .iter()
            .any(|evidence| evidence.found() == Some(false))
        {
            let mut rules = rules.clone();
            for rule in &mut rules {
                rule.clear_columns.clear();
                rule.clear_with.clear();
            }
            writer.set_rules(rules, requirements);
            matches = writer
                .read_back(subjects, &[])
                .await
                .map_err(TargetError::mark_maybe_applied)?;
        }
        let results =
            written
                .into_iter()
                .zip(read_back)
                .enumerate()
                .map(|(index, (written, read_back))| {
                    let has_rows = matches!(matches.get(index), Some(Ok(Presence::Present)));
                    build_evidence(written?, read_back?, has_rows)
                });
        let mut results = results.collect();
        self.fail_on_missed_rows(&mut **writer, &rules, subjects, &mut results)
            .await
            .map_err(TargetError::mark_maybe_applied)?;
        Ok(results
            .into_iter()
            .map(|result| result.map_err(reword_error))
            .collect())
    }

    /// Fails the result of each subject with a row that `rules` left unchanged, although an erasure
    /// would match it.
    async fn fail_on_missed_rows(
        &self,
        writer: &mut dyn OptOutWriter,
        rules: &[TableErasure],
        subjects: &[Subject<'_>],
        results: &mut SubjectResults<Evidence>,
    ) -> Result<(), TargetError> {
        let widen = |rule| widen_comparisons(rule, &self.erase, self.system.default_schema());
        for rule in rules.iter().flat_map(widen) {
            let message = format!(
                "the data subject has a row in {} that lacks the values in `set`, and the rule compares more strictly than \
                 the one under `erase`: use the same `compare` in both",
                rule.table
            );
            let rules = vec![rule];
            let requirements = self.system.table_requirements(&rules);
            writer.set_rules(rules, requirements);
            let probes = writer.read_back(subjects, &[]).await?;
            for (result, probe) in results.iter_mut().zip(probes).filter(|(r, _)| r.is_ok()) {
                let error = match probe {
                    Ok(Presence::Present) => TargetError::new(FailureReason::StillThere, &message),
                    // Without a usable identifier, the erasure rule matches no row either.
                    Err(error) if error.reason != FailureReason::Identifier => error,
                    _ => continue,
                };
                *result = Err(error.mark_maybe_applied());
            }
        }
        Ok(())
    }

    /// Waits here instead of failing, because a retry would make a new write that is again not yet
    /// durable.
    async fn wait_until_durable(
        &self,
        writer: &dyn OptOutWriter,
        subjects: &[Subject<'_>],
        written: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let started_at = Instant::now();
        loop {
            let results = writer.read_back(subjects, written).await?;
            let delay = results.iter().find_map(|result| match result {
                Ok(Presence::NotDurable { retry_after, .. }) => Some(*retry_after),
                _ => None,
            });
            match delay {
                Some(delay) if started_at.elapsed() < self.durability_timeout => {
                    tokio::time::sleep(delay).await;
                }
                _ => return Ok(results),
            }
        }
    }
}

/// Implements `Connector::opt_out` for a SQL connector.
pub async fn apply_opt_outs(
    opt_outs: Option<&SqlOptOuts>,
    subjects: &[Subject<'_>],
    purposes: &[OptOutPurpose],
) -> Result<SubjectResults<Evidence>, TargetError> {
    match opt_outs.map(|opt_outs| (opt_outs, opt_outs.select_rules(purposes))) {
        Some((opt_outs, rules)) if !rules.is_empty() => opt_outs
            .write_and_verify(subjects, rules)
            .await
            .map_err(reword_error),
        _ => Err(TargetError::new(
            FailureReason::Missing,
            "the target has no optOut rule for the request's purposes: add one to the workflow",
        )),
    }
}

/// Adds a blocking finding if the `optOut` rules do not fit the database, and advice if they may
/// miss rows.
pub async fn check_opt_outs(
    opt_outs: Option<&SqlOptOuts>,
    mut findings: Vec<Finding>,
) -> Result<Vec<Finding>, TargetError> {
    let Some(opt_outs) = opt_outs.filter(|o| !o.system.opt_out_rules().is_empty()) else {
        return Ok(findings);
    };
    let mut writer = opt_outs.writer.lock().await;
    let rules = opt_outs.select_rules(&OptOutPurpose::ALL).into_iter();
    let rules = rules
        .map(|rule| inherit_comparisons(rule, &opt_outs.erase))
        .collect();
    findings.splice(..0, check_rules(&mut **writer, rules).await?);
    findings.extend(find_stricter_comparisons(
        opt_outs.system.opt_out_rules(),
        &opt_outs.erase,
        opt_outs.system.default_schema(),
    ));
    Ok(findings)
}

/// Returns a blocking finding if `writer` cannot apply the rules.
pub(crate) async fn check_rules(
    writer: &mut dyn OptOutWriter,
    rules: Vec<TableErasure>,
) -> Result<Option<Finding>, TargetError> {
    writer.set_rules(rules, IdentifierRequirements::default());
    let error = writer.validate_rules().await.err().map(reword_error);
    error.map(rule_error_to_finding).transpose()
}

/// Returns the distinct identifier names of each rule.
#[must_use]
pub fn list_rule_identifiers(rules: &[TableErasure]) -> Vec<Vec<String>> {
    let names = rules
        .iter()
        .map(|rule| BTreeSet::from_iter(rule.columns.values().cloned()));
    names.map(Vec::from_iter).collect()
}

fn build_evidence(
    mut written: Evidence,
    read_back: Presence,
    has_rows: bool,
) -> Result<Evidence, TargetError> {
    let (reason, message) = match read_back {
        Presence::Absent { evidence, .. } => {
            written.remove(FactKind::ErasedAt);
            written.extend(evidence.read_at().map(Fact::ReadAt));
            written.extend(evidence.read_from().map(Fact::ReadFrom));
            written.extend(has_rows.then_some(Fact::Found(true)));
            return Ok(written);
        }
        Presence::Present => (
            FailureReason::StillThere,
            "the values in `set` were written, but other values were read back: check whether a trigger or the application resets them",
        ),
        Presence::NotDurable { .. } => (
            FailureReason::Timeout,
            "the values in `set` were written, but a restore could still lose them: check that the store can write to its backup bucket",
        ),
    };
    Err(TargetError::new(reason, message).mark_maybe_applied())
}

fn reword_error(mut error: TargetError) -> TargetError {
    let detail = OPT_OUT_TERMS
        .iter()
        .fold(error.detail, |text, (old, new)| text.replace(old, new));
    error.detail = format!("optOut: {detail}");
    error
}
