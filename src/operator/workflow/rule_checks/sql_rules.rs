//! Compares the tables and columns that the rules of PostgreSQL and MySQL targets name.

use domicile_api::RightsWorkflowSpec;
use domicile_api::rights_targets::{DataMapEntry, OptOutRule, RetainRule, TableErasure, Target};
use domicile_api::table_name::may_overlap;

/// The rules of one SQL target.
pub(super) struct SqlRules<'a> {
    target: &'a Target,
    pub(super) erase: &'a [TableErasure],
    pub(super) opt_out: &'a [OptOutRule],
    pub(super) retain: &'a [RetainRule],
    pub(super) data_map: &'a [DataMapEntry],
}

impl<'a> SqlRules<'a> {
    pub(super) fn from_target(target: &'a Target) -> Option<Self> {
        let (erase, opt_out, retain, data_map) = match (&target.postgresql, &target.mysql) {
            (Some(sql), _) => (&sql.erase, &sql.opt_out, &sql.retain, &sql.data_map),
            (_, Some(sql)) => (&sql.erase, &sql.opt_out, &sql.retain, &sql.data_map),
            _ => return None,
        };
        Some(Self {
            target,
            erase,
            opt_out,
            retain,
            data_map: data_map.as_deref().unwrap_or_default(),
        })
    }

    /// Returns whether two table names or patterns can refer to the same table.
    pub(super) fn tables_overlap(&self, a: &str, b: &str) -> bool {
        // Only the URL names MySQL's default database, so an unqualified name may be in any.
        let default_schema = self.target.postgresql.as_ref().map_or("", |_| "public");
        may_overlap(default_schema, a, b)
    }

    /// Describes a rule that selects rows by this column, in any target for the same database.
    pub(super) fn find_rule_using(
        &self,
        spec: &RightsWorkflowSpec,
        table: &str,
        column: &str,
    ) -> Option<String> {
        let ignores_case = self.target.mysql.is_some();
        let is_column = |other_table: &str, other: &str| {
            (other == column || ignores_case && other.eq_ignore_ascii_case(column))
                && self.tables_overlap(table, other_table)
        };
        let targets = spec
            .targets
            .iter()
            .filter(|t| is_same_database(self.target, t));
        for sql in std::iter::once(self.target)
            .chain(targets)
            .filter_map(SqlRules::from_target)
        {
            let name = &sql.target.name;
            if let Some(resolution) = spec.resolve.as_ref().filter(|r| r.target == *name)
                && let Some(accounts) = &resolution.table
                && resolution
                    .columns
                    .keys()
                    .chain(resolution.yields.values())
                    .any(|c| is_column(accounts, c))
            {
                return Some("spec.resolve".to_owned());
            }
            let erase = sql.erase.iter().map(|r| ("erase", r.clone()));
            let retain = sql.retain.iter().map(|r| ("retain", r.to_table_rule()));
            let opt_out = sql.opt_out.iter().map(|r| ("optOut", r.to_table_rule()));
            for (list, rule) in erase.chain(retain).chain(opt_out) {
                let mut own = rule
                    .columns
                    .keys()
                    .chain(rule.only.keys())
                    .chain(rule.follow.keys())
                    .chain(&rule.key_scope);
                if own.any(|c| is_column(&rule.table, c))
                    || rule.referenced_by.iter().any(|(c, t)| is_column(t, c))
                    || rule.parent_column().is_some_and(|(t, key)| {
                        rule.key_scope.iter().chain([key]).any(|c| is_column(t, c))
                    })
                {
                    return Some(format!(
                        "the {list} rule for table {} in target {name}",
                        rule.table
                    ));
                }
            }
        }
        None
    }
}

/// Different Secrets can also lead to the same database, but the spec does not show that.
fn is_same_database(a: &Target, b: &Target) -> bool {
    match (&a.postgresql, &b.postgresql, &a.mysql, &b.mysql) {
        (Some(a), Some(b), ..) => a.store_ref == b.store_ref && a.url_from == b.url_from,
        (.., Some(a), Some(b)) => a.url_from == b.url_from,
        _ => false,
    }
}
