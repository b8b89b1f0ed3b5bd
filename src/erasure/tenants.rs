//! Expands each erasure rule that has a schema pattern, such as `tenant_*.contact`, into one
//! ordinary rule per tenant schema. Erasure rules are the configured entries that select a data
//! subject's rows in a table.
//!
//! Every tenant gets every rule of its pattern, whether or not it has the table. A table that was
//! renamed in one tenant therefore fails as missing, and is not mistaken for empty. Performs no
//! I/O.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::rights_targets::TableErasure;
use domicile_api::schema_pattern::{SchemaPattern, qualify};
use domicile_api::table_name;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Table names by schema. Has every schema that contains a table, with at least the tables that the
/// rules name.
pub type SchemaTables = BTreeMap<String, BTreeSet<String>>;

/// The result of [`expand_rules`].
#[derive(Clone, Debug, Default)]
pub struct ExpandedRules {
    /// The expanded rules. A rule keeps its pattern only if no schema matches.
    pub rules: Vec<TableErasure>,
    /// For each rule, the index of the declared rule that it came from.
    pub origins: Vec<usize>,
    /// The schemas that matched.
    pub tenants: TenantSchemas,
}

/// The tenants' schemas, each with the pattern that it matched.
#[derive(Clone, Debug, Default)]
pub struct TenantSchemas(BTreeMap<String, String>);

impl TenantSchemas {
    /// Replaces the tenant's schema in a table or column name with its pattern. Returns `None` for
    /// any other name.
    #[must_use]
    pub fn generalize(&self, name: &str) -> Option<String> {
        let schema = table_name::split(name).0?;
        let pattern = self.0.get(&schema)?;
        // Findings do not quote a schema because of a wildcard in it.
        let prefixes = [qualify(&schema, ""), format!("{schema}.")];
        let rest = prefixes
            .iter()
            .find_map(|prefix| name.strip_prefix(prefix))?;
        Some(format!("{pattern}.{rest}"))
    }
}

/// Returns whether a rule's schema is a pattern.
#[must_use]
pub fn has_pattern(rule: &TableErasure) -> bool {
    SchemaPattern::split(&rule.table).is_some()
}

/// Returns the rule for one tenant, with the pattern replaced by `schema` in its table and in the
/// tables that it joins.
fn rule_for_tenant(rule: &TableErasure, pattern: SchemaPattern<'_>, schema: &str) -> TableErasure {
    let mut rule = rule.clone();
    let joined = rule
        .follow
        .values_mut()
        .chain(rule.referenced_by.values_mut());
    for name in joined.chain([&mut rule.table]) {
        if let Some((other, rest)) = SchemaPattern::split(name)
            && other == pattern
        {
            *name = qualify(schema, rest);
        }
    }
    rule
}

/// Rejects a rule that finds its rows through the tables of many tenants. Their keys overlap, so
/// the rule would match other data subjects.
pub fn check_join_patterns(rules: &[TableErasure]) -> Result<(), TargetError> {
    let pattern_of = |name| SchemaPattern::split(name).map(|(pattern, _)| pattern);
    for rule in rules {
        let own_pattern = pattern_of(&rule.table);
        let mut sources = rule.joined_tables();
        if let Some(source) =
            sources.find(|name| pattern_of(name).is_some_and(|other| Some(other) != own_pattern))
        {
            let detail = format!(
                "the rule for {} finds its rows through {source}, but keys are unique only within one tenant: use the same schema \
                 pattern in both table names, or use `where`",
                rule.table
            );
            return Err(TargetError::new(FailureReason::Refused, detail));
        }
    }
    Ok(())
}

/// Expands the rules for the schemas of a database.
#[must_use]
pub fn expand_rules(rules: &[TableErasure], schemas: &SchemaTables) -> ExpandedRules {
    let mut expansion = ExpandedRules::default();
    for (origin, rule) in rules.iter().enumerate() {
        let previous_len = expansion.rules.len();
        if let Some((pattern, _)) = SchemaPattern::split(&rule.table) {
            for schema in matching_schemas(pattern, rules, schemas) {
                expansion.rules.push(rule_for_tenant(rule, pattern, schema));
                let matched = expansion.tenants.0.entry(schema.clone());
                matched.or_insert_with(|| pattern.as_str().to_owned());
            }
        }
        if expansion.rules.len() == previous_len {
            expansion.rules.push(rule.clone());
        }
        expansion.origins.resize(expansion.rules.len(), origin);
    }
    expansion
}

/// Returns the schemas that match a pattern. `*` alone also matches the schemas of extensions and
/// tools, so in that case a schema must contain one of the listed tables.
fn matching_schemas<'s>(
    pattern: SchemaPattern<'_>,
    rules: &[TableErasure],
    schemas: &'s SchemaTables,
) -> Vec<&'s String> {
    let same_pattern = |rule: &&TableErasure| {
        SchemaPattern::split(&rule.table).is_some_and(|(other, _)| other == pattern)
    };
    let listed = rules.iter().filter(same_pattern);
    let listed: BTreeSet<String> = listed
        .map(|rule| table_name::split(&rule.table).1)
        .collect();
    let matching = schemas.iter().filter(|(schema, tables)| {
        pattern.matches(schema) && !(pattern.matches_any() && tables.is_disjoint(&listed))
    });
    matching.map(|(schema, _)| schema).collect()
}
