//! Validates the parts of a `RightsWorkflow` that refer to each other: identity resolution, mail,
//! and the `optOut` and `retain` rules. As CEL rules, these checks would exceed the API server's
//! cost limit for the CRD. This module is pure.

mod sql_rules;

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};

use self::sql_rules::SqlRules;
use crate::common::effective_policy::Problem;
use domicile_api::RightsWorkflowSpec;
use domicile_api::conditions::reasons;
use domicile_api::rights_mail::MailSpec;
use domicile_api::rights_targets::{Comparison, OptOutRule, Resolution, RetainRule, TableErasure};
use domicile_api::schema_pattern::SchemaPattern;

/// Returns the first problem of each rule.
pub(super) fn check_rules(spec: &RightsWorkflowSpec) -> Vec<Problem> {
    let mut results = Vec::new();
    // Workers publish the target list and maintain the ledger, and start only for a target.
    if spec.targets.iter().all(|target| target.manual.is_some()) {
        results.push(Err(anyhow::anyhow!(
            "spec.targets has only Manual targets: add at least one of another type"
        )));
    }
    if let Some(resolution) = &spec.resolve {
        results.push(check_resolution(spec, resolution).context("spec.resolve"));
    }
    if let Some(mail) = &spec.mail {
        results.push(check_mail(spec, mail).context("spec.mail"));
    }
    for target in &spec.targets {
        let Some(sql) = SqlRules::from_target(target) else {
            continue;
        };
        let location = |list: &str, table: &str| {
            format!("target {}, {list} rule for table {table}", target.name)
        };
        for rule in sql.opt_out {
            let result = check_opt_out(spec, &sql, rule);
            results.push(result.with_context(|| location("optOut", &rule.table)));
        }
        for rule in sql.retain {
            let result = check_retention(&sql, rule);
            results.push(result.with_context(|| location("retain", &rule.table)));
        }
    }
    let to_problem = |error| Problem::new(reasons::INVALID, format!("{error:#}"));
    results
        .into_iter()
        .filter_map(Result::err)
        .map(to_problem)
        .collect()
}

fn check_declared<'a>(
    spec: &RightsWorkflowSpec,
    names: impl IntoIterator<Item = &'a String>,
) -> anyhow::Result<()> {
    for name in names {
        ensure!(
            spec.identifiers.contains(name),
            "the identifier {name} is not listed in spec.identifiers: correct the name, or add it to the list"
        );
    }
    Ok(())
}

fn check_column_names<'a>(names: impl IntoIterator<Item = &'a String>) -> anyhow::Result<()> {
    for name in names {
        ensure!(
            (1..=64).contains(&name.chars().count()) && !name.contains(char::is_control),
            "a column name must have 1 to 64 characters and no control characters"
        );
    }
    Ok(())
}

fn check_conditions(
    columns: &BTreeMap<String, String>,
    compare: &[Comparison],
) -> anyhow::Result<()> {
    for Comparison { column, .. } in compare {
        ensure!(
            columns.contains_key(column),
            "the column {column} in compare is not listed in where: correct the name, or add it to where"
        );
    }
    check_column_names(columns.keys())
}

fn check_resolution(spec: &RightsWorkflowSpec, resolution: &Resolution) -> anyhow::Result<()> {
    let Resolution {
        target: name,
        table,
        columns,
        compare,
        yields,
        display_columns,
        if_no_account: _,
    } = resolution;
    let target = spec.targets.iter().find(|t| t.name == *name);
    let target = target
        .with_context(|| format!("target {name} is not in spec.targets: correct the name"))?;
    if let Some(webhook) = &target.webhook {
        ensure!(
            webhook.resolve_url.is_some(),
            "target {name} cannot be queried: set its webhook.resolveURL"
        );
        ensure!(
            table.is_none() && compare.is_empty(),
            "target {name} is a webhook: remove table and compare"
        );
        ensure!(
            display_columns.is_empty(),
            "target {name} is a webhook, which has no columns: remove displayColumns"
        );
    } else if let Some(sql) = SqlRules::from_target(target) {
        let table = table
            .as_ref()
            .context("table is required for a SQL target: set it to the table of accounts")?;
        ensure!(
            SchemaPattern::split(table).is_none(),
            "an ID from one schema could name another data subject in the next: remove * from table"
        );
        check_account_rules(resolution, table, &sql)?;
    } else {
        bail!("target {name} cannot be queried: name a PostgreSQL, MySQL or Webhook target");
    }
    if let Some(both) = columns.values().find(|name| yields.contains_key(*name)) {
        bail!("the identifier {both} is in both where and yields: remove it from yields");
    }
    check_conditions(columns, compare)?;
    check_declared(spec, columns.values().chain(yields.keys()))
}

/// A rule that finds accounts by the address would also erase an account that takes the address
/// after the lookup.
fn check_account_rules(
    resolution: &Resolution,
    table: &str,
    sql: &SqlRules<'_>,
) -> anyhow::Result<()> {
    for rule in sql
        .erase
        .iter()
        .filter(|rule| sql.tables_overlap(&rule.table, table))
    {
        ensure!(
            rule.columns
                .values()
                .any(|name| resolution.yields.contains_key(name))
                || !rule
                    .columns
                    .keys()
                    .any(|column| resolution.columns.contains_key(column)),
            "a rule for table {table} searches by a column in spec.resolve.where, so it could erase another person's account with the \
             same value: remove the rule, or search by an identifier in yields"
        );
    }
    Ok(())
}

fn check_mail(spec: &RightsWorkflowSpec, mail: &MailSpec) -> anyhow::Result<()> {
    // The autoscaler counts steps, so it would not start a worker for a queued letter.
    ensure!(
        spec.workers
            .pools
            .iter()
            .any(|p| p.region == mail.region && p.min > 0),
        "region {} needs a running worker to send mail: give it a pool in spec.workers.pools with min of at least 1",
        mail.region
    );
    check_declared(spec, &mail.email_identifier)
}

fn check_opt_out(
    spec: &RightsWorkflowSpec,
    sql: &SqlRules<'_>,
    rule: &OptOutRule,
) -> anyhow::Result<()> {
    for (column, value) in &rule.set {
        ensure!(
            !rule.columns.contains_key(column),
            "the column {column} is in both set and where, so the result could not be verified: remove it from set"
        );
        if let Some(dependent) = sql.find_rule_using(spec, &rule.table, column) {
            bail!(
                "set overwrites the column {column}, which {dependent} needs to find the data subject's rows in later requests: record \
                 the opt-out in another column"
            );
        }
        ensure!(
            !value.contains("{random}"),
            "set does not support {{random}}: give the column {column} a constant value"
        );
    }
    check_column_names(rule.set.keys())?;
    check_conditions(&rule.columns, &rule.compare)?;
    check_declared(spec, rule.columns.values())
}

/// The rule's identifiers are checked together with those of the erasure rules.
fn check_retention(sql: &SqlRules<'_>, rule: &RetainRule) -> anyhow::Result<()> {
    ensure!(
        rule.to_table_rule().selects_rows(),
        "it would match every row: set where or follow"
    );
    for parent in rule.follow.values() {
        ensure!(
            sql.retain
                .iter()
                .any(|r| sql.tables_overlap(&r.table, parent)),
            "follow refers to table {parent}, which is not retained: add a rule for it under retain, or use where"
        );
    }
    let deletes_retained_rows = |other: &TableErasure| {
        let mut constants = other.only.iter();
        sql.tables_overlap(&other.table, &rule.table)
            && other.clear_columns.is_empty()
            && constants.all(|(column, value)| rule.only.get(column).is_none_or(|v| v == value))
    };
    ensure!(
        !sql.erase.iter().any(deletes_retained_rows),
        "a rule under erase deletes the same rows: remove one of the rules, or give them different values in only"
    );
    check_column_names(rule.only.keys().chain(rule.follow.keys()))?;
    check_conditions(&rule.columns, &rule.compare)
}
