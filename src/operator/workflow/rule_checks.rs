//! Validates the parts of a `RightsWorkflow` that refer to each other: identity resolution, mail,
//! and the rules of SQL targets. As CEL rules, these checks would exceed the API server's
//! cost limit for the CRD. This module is pure.

mod sql_rules;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use self::sql_rules::SqlRules;
use crate::common::effective_policy::Problem;
use crate::common::schema_validation::Violation;
use domicile_api::conditions::reasons;
use domicile_api::rights_mail::{MailSpec, SENDGRID_HEADER};
use domicile_api::rights_targets::empty_fields::{EMPTY_FIELD_MESSAGE, find_empty_field};
use domicile_api::rights_targets::{
    Comparison, ContentScan, DataMapEntry, OptOutRule, Resolution, RetainRule, SubjectData,
    TableErasure, Target,
};
use domicile_api::schema_pattern::{SchemaPattern, is_system_schema};
use domicile_api::table_name::split_or;
use domicile_api::{RightsWorkflow, RightsWorkflowSpec};
use domicile_rules::schedule::next_due;

const MAX_PROBLEMS_PER_TARGET: usize = 8;

/// Returns the first problem of each rule.
#[must_use]
pub fn check_rules(spec: &RightsWorkflowSpec) -> Vec<Problem> {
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
    if let Some(portal) = &spec.portal {
        results.push(super::portal::check(spec, portal).context("spec.portal"));
    }
    for target in &spec.targets {
        let (name, violations) = (&target.name, check_sql_rules(spec, target));
        if violations.is_empty() {
            let needed = target
                .system(None::<()>, &[])
                .map(|system| system.required());
            results.push(
                check_declared(spec, needed.iter().flatten())
                    .with_context(|| format!("target {name}")),
            );
        }
        results.extend(
            violations
                .iter()
                .take(MAX_PROBLEMS_PER_TARGET)
                .map(|v| Err(anyhow::anyhow!("target {name}, {}", v.message))),
        );
        if let Some(scan) = target.content_scan() {
            results.push(
                check_content_scan(spec, target, scan)
                    .with_context(|| format!("target {name}, contentScan")),
            );
        }
    }
    let to_problem = |error| Problem::new(reasons::INVALID, format!("{error:#}"));
    results
        .into_iter()
        .filter_map(Result::err)
        .map(to_problem)
        .collect()
}

/// Returns the rules that lost an empty field on their way to the operator. `kubectl apply` and
/// earlier CRDs drop null fields, which then remain only in kubectl's copy of the manifest.
pub(super) fn check_last_applied(workflow: &RightsWorkflow) -> Vec<Problem> {
    let manifest = workflow
        .annotations()
        .get("kubectl.kubernetes.io/last-applied-configuration");
    let manifest: Value = manifest
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    let mut problems = Vec::new();
    for applied in manifest["spec"]["targets"].as_array().into_iter().flatten() {
        let mut targets = workflow.spec.targets.iter();
        let target = targets.find(|t| applied["name"] == t.name && t.rules_source().is_none());
        let Some((target, sql)) = target.and_then(|t| Some((t, SqlRules::from_target(t)?))) else {
            continue;
        };
        let applied_rules = ["postgresql", "mysql"]
            .iter()
            .find_map(|system| applied[system]["erase"].as_array());
        for (applied, rule) in applied_rules.into_iter().flatten().zip(sql.erase) {
            // The copy is outdated if another tool has changed the rule since.
            let is_lost =
                |field: &str| applied["table"] == rule.table && json!(rule).get(field).is_none();
            if !rule.has_empty_field() && find_empty_field(applied).is_some_and(is_lost) {
                let message = format!(
                    "target {}, erase rule for table {}: {EMPTY_FIELD_MESSAGE}. Then run kubectl apply again",
                    target.name, rule.table
                );
                problems.push(Problem::new(reasons::INVALID, message));
            }
        }
    }
    problems
}

/// Returns whether an inline rule has an empty `clearColumns` or `only`.
pub(super) fn has_empty_field(workflow: &RightsWorkflow) -> bool {
    let targets = workflow.spec.targets.iter();
    let mut rules = targets
        .filter_map(SqlRules::from_target)
        .flat_map(|sql| sql.erase);
    rules.any(TableErasure::has_empty_field) || !check_last_applied(workflow).is_empty()
}

/// Returns the first problem of each rule and data map entry of one target.
pub(super) fn check_sql_rules(spec: &RightsWorkflowSpec, target: &Target) -> Vec<Violation> {
    let mut violations = Vec::new();
    let Some(sql) = SqlRules::from_target(target) else {
        return violations;
    };
    let mut add =
        |list: &str, index: usize, table: &str, result: anyhow::Result<()>| {
            violations.extend(check_schema(target, table).and(result).err().map(|error| {
                Violation {
                    path: format!("{list}[{index}]"),
                    message: format!(
                        "{list} {} for table {table}: {error:#}",
                        if list == "dataMap" { "entry" } else { "rule" }
                    ),
                }
            }));
        };
    // MySQL's default database is known only from the target's URL, so only table names are compared.
    let key = |table: &str| match split_or("public", table) {
        (_, name) if target.mysql.is_some() => (String::new(), name),
        qualified => qualified,
    };
    let listed = BTreeSet::from_iter(sql.erase.iter().map(|rule| key(&rule.table)));
    for (index, rule) in sql.erase.iter().enumerate() {
        let result = match rule
            .joined_tables()
            .find(|table| !listed.contains(&key(table)))
        {
            Some(to) => Err(anyhow::anyhow!(
                "it refers to table {to}, which has no rule in this target. Add a rule for {to} under erase, or correct follow or referencedBy"
            )),
            None if rule.has_empty_field() => Err(anyhow::anyhow!(EMPTY_FIELD_MESSAGE)),
            None if rule.parent_key.is_some() && rule.joined_tables().count() != 1 => {
                Err(anyhow::anyhow!(
                    "parentKey applies to exactly one column in follow or referencedBy: remove it, or split the rule"
                ))
            }
            None if rule.json_path.is_some()
                && (
                    rule.columns.len() + rule.follow.len(),
                    rule.referenced_by.len(),
                ) != (1, 0) =>
            {
                Err(anyhow::anyhow!(
                    "jsonPath applies to exactly one column in where or follow: remove the others"
                ))
            }
            None if rule.key_pattern.is_some()
                && (
                    rule.follow.len(),
                    rule.columns.len() + rule.referenced_by.len(),
                ) != (1, 0) =>
            {
                Err(anyhow::anyhow!(
                    "keyPattern applies to exactly one column in follow, in a rule without where and referencedBy"
                ))
            }
            None if !rule.key_scope.is_empty()
                && (rule.parent_key.is_none()
                    || rule.follow.is_empty()
                    || rule.has_embedded_key()
                    || rule
                        .key_scope
                        .iter()
                        .any(|column| rule.follow.contains_key(column))) =>
            {
                Err(anyhow::anyhow!(
                    "keyScope needs parentKey and another column in follow, and excludes jsonPath and keyPattern"
                ))
            }
            None if rule.ignore_other_references
                && (rule.referenced_by.is_empty() || rule.clear_columns.is_empty()) =>
            {
                Err(anyhow::anyhow!(
                    "ignoreOtherReferences needs referencedBy and clearColumns: set both, or remove it"
                ))
            }
            None => check_declared(spec, rule.columns.values()),
        };
        add(
            "erase",
            index,
            &rule.table,
            result.and_then(|()| check_account_rule(spec.resolution_at(&target.name), &sql, rule)),
        );
    }
    for (index, rule) in sql.opt_out.iter().enumerate() {
        add(
            "optOut",
            index,
            &rule.table,
            check_opt_out(spec, &sql, rule),
        );
    }
    for (index, rule) in sql.retain.iter().enumerate() {
        add(
            "retain",
            index,
            &rule.table,
            check_retention(&sql, rule).and(check_declared(spec, rule.columns.values())),
        );
    }
    for (index, entry) in sql.data_map.iter().enumerate() {
        add("dataMap", index, &entry.table, check_entry(entry));
    }
    violations
}

/// In a store, workers get privileges on the tables that rules name.
fn check_schema(target: &Target, table: &str) -> anyhow::Result<()> {
    let is_store = target.postgresql.iter().any(|t| t.store_ref.is_some());
    ensure!(
        !is_store || !is_system_schema(&split_or("public", table).0),
        "table {table} is in a system schema, which no rule may use: remove the rule"
    );
    Ok(())
}

fn check_entry(entry: &DataMapEntry) -> anyhow::Result<()> {
    match (
        entry.subject_data,
        entry
            .because
            .as_ref()
            .is_some_and(|text| !text.trim().is_empty()),
    ) {
        (SubjectData::Retained, false) => {
            bail!("Retained needs a legal basis: state it in because")
        }
        (SubjectData::ErasedSeparately, false) => bail!(
            "ErasedSeparately needs an explanation: state in because how and when the data is erased"
        ),
        _ => Ok(()),
    }
}

fn check_content_scan(
    spec: &RightsWorkflowSpec,
    target: &Target,
    scan: &ContentScan,
) -> anyhow::Result<()> {
    if let Some(schedule) = &scan.schedule {
        ensure!(
            next_due(schedule, Timestamp::UNIX_EPOCH)?.is_some(),
            "the schedule never occurs: correct its day and month"
        );
    }
    ensure!(
        scan.url_from.is_none() || target.region.is_some(),
        "Domicile manages the login for a store: remove urlFrom"
    );
    // The autoscaler counts steps, so it would not start a worker for a scan.
    let mut pools = spec.workers.pools.iter().filter(|pool| {
        target
            .region
            .as_ref()
            .is_none_or(|region| *region == pool.region)
    });
    ensure!(
        pools.any(|pool| pool.min > 0),
        "a scan needs a running worker: give a pool in the target's region a min of at least 1"
    );
    Ok(())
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
    } else if SqlRules::from_target(target).is_some() {
        let table = table
            .as_ref()
            .context("table is required for a SQL target: set it to the table of accounts")?;
        ensure!(
            SchemaPattern::split(table).is_none(),
            "an ID from one schema could name another data subject in the next: remove * from table"
        );
        check_schema(target, table)?;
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
fn check_account_rule(
    resolution: Option<&Resolution>,
    sql: &SqlRules<'_>,
    rule: &TableErasure,
) -> anyhow::Result<()> {
    if let Some(resolution) = resolution
        && resolution
            .table
            .iter()
            .any(|table| sql.tables_overlap(&rule.table, table))
    {
        ensure!(
            rule.columns
                .values()
                .any(|name| resolution.yields.contains_key(name))
                || !rule
                    .columns
                    .keys()
                    .any(|column| resolution.columns.contains_key(column)),
            "it searches by a column in spec.resolve.where, so it could erase another person's account with the \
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
    ensure!(
        mail.oauth.iter().all(|client| client.extensions.is_empty()),
        "XOAUTH2 has no extensions: remove oauth.extensions"
    );
    let mut names = BTreeSet::new();
    for name in mail.headers.iter().map(|header| &header.name) {
        ensure!(
            !name.eq_ignore_ascii_case(SENDGRID_HEADER),
            "workers set the header {name} for SendGrid: remove it from headers, and set sendgrid"
        );
        ensure!(
            names.insert(name.to_ascii_lowercase()),
            "headers lists {name} twice, because header names ignore case: remove one"
        );
    }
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
