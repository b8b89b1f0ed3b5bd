//! Applies a SQL target's `optOut` rules. They run as rules that overwrite columns, so they share the
//! transactions, batch bisection, journal and read-back of erasures.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use tokio::sync::Mutex;

use crate::connector::{ConnectorLimits, Presence, Subject, SubjectResults, rule_error_to_finding};
use domicile_api::rights_targets::{
    ComparisonMode, IdentifierRequirements, OptOutPurpose, OptOutRule, TableErasure,
};
use domicile_api::table_name;
use domicile_requests::evidence::{Evidence, Fact, FactKind};
use domicile_requests::model::{Finding, Severity};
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
        let mut rules = Vec::from_iter(selected.iter().map(|rule| rule.to_table_rule()));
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
        Ok(results.map(|result| result.map_err(reword_error)).collect())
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
    let rules = rules.map(OptOutRule::to_table_rule).collect();
    findings.splice(..0, check_rules(&mut **writer, rules).await?);
    if let System::PostgreSql { erase, opt_out, .. } | System::MySql { erase, opt_out, .. } =
        &opt_outs.system
    {
        findings.extend(find_stricter_comparisons(opt_out, erase));
    }
    Ok(findings)
}

/// Reports each column in which an opt-out can miss a value that an erasure finds. This is advice,
/// because any other severity would also stall erasures.
#[must_use]
pub fn find_stricter_comparisons(opt_out: &[OptOutRule], erase: &[TableErasure]) -> Vec<Finding> {
    let mut columns = BTreeSet::new();
    for rule in opt_out.iter().map(OptOutRule::to_table_rule) {
        for erasure in erase
            .iter()
            .filter(|e| table_name::may_overlap("", &e.table, &rule.table))
        {
            let shared = rule
                .columns
                .keys()
                .filter(|c| erasure.columns.contains_key(*c));
            let stricter = shared.filter(|column| is_stricter(&rule, erasure, column));
            columns.extend(stricter.map(|column| format!("{}.{column}", rule.table)));
        }
    }
    let findings = columns.into_iter().map(|column| {
        let detail = format!(
            "optOut: a rule compares {column} more strictly than the erasure rule does, so an opt-out can complete without changing \
             the data subject's rows: use the same `compare` in both rules"
        );
        Finding::new(Severity::Advice, detail)
    });
    findings.collect()
}

/// Returns whether `rule` rejects a spelling in `column` that `other` accepts.
fn is_stricter(rule: &TableErasure, other: &TableErasure, column: &str) -> bool {
    use ComparisonMode::{AnyCase, Code, Exact, Telephone, Text};
    let [(mode, country), (other_mode, other_country)] = [rule, other].map(|rule| {
        let entry = rule.compare.iter().find(|entry| entry.column == column);
        entry.map_or((Text, None), |e| (e.like, e.country_code.as_deref()))
    });
    match other_mode {
        Exact => false,
        Text => mode == Exact,
        AnyCase => matches!(mode, Exact | Text),
        Code => matches!(mode, Exact | Text | AnyCase),
        Telephone => mode != Telephone || (other_country.is_some() && country != other_country),
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    /// Each rule is a table, an optional comparison mode and an optional country code.
    fn count_findings(opt_out: &str, erase: &str) -> usize {
        let [opt_out, erase] = [opt_out, erase].map(|rule| {
            let words = Vec::from_iter(rule.split(' '));
            let compare = words.get(1).map(|like| json!({"column": "c", "like": like, "countryCode": words.get(2)}));
            json!({"table": words[0], "where": {"c": "id"}, "compare": compare.as_slice(), "purposes": ["sale"], "set": {"s": "0"}})
        });
        find_stricter_comparisons(
            &[from_value(opt_out).unwrap()],
            &[from_value(erase).unwrap()],
        )
        .len()
    }

    #[test]
    fn reports_only_stricter_comparisons_in_the_same_table() {
        for (opt_out, erase, expected) in [
            ("t", "t AnyCase", 1),
            ("t Exact", "public.t", 1),
            ("a_1.t AnyCase", "a_*.t Code", 1),
            ("t Telephone", "t Telephone 49", 1),
            ("t Telephone 49", "t Telephone", 0),
            ("t AnyCase", "t AnyCase", 0),
            ("t AnyCase", "t", 0),
            ("t", "u AnyCase", 0),
            ("a.t", "b.t AnyCase", 0),
        ] {
            assert_eq!(
                count_findings(opt_out, erase),
                expected,
                "{opt_out}, {erase}"
            );
        }
    }
}
