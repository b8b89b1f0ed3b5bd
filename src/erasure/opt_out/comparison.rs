//! Keeps an `optOut` rule from missing a spelling that the table's erasure rule matches.

use std::collections::BTreeSet;

use domicile_api::rights_targets::{ComparisonMode, OptOutRule, TableErasure};
use domicile_api::schema_pattern::SchemaPattern;
use domicile_api::table_name;
use domicile_requests::model::{Finding, Severity};

/// Returns the table rule that applies an opt-out. A column without `compare` takes the most lenient
/// comparison by which an erasure rule already attributes the table's rows to the data subject.
pub(crate) fn inherit_comparisons(opt_out: &OptOutRule, erase: &[TableErasure]) -> TableErasure {
    let mut rule = opt_out.to_table_rule();
    // Some schemas of a pattern may use a stricter comparison than others, so an overlap is not enough.
    let is_same_table = |e: &&TableErasure| match SchemaPattern::split(&opt_out.table) {
        Some(_) => e.table == opt_out.table,
        None => table_name::may_overlap("public", &e.table, &opt_out.table),
    };
    for erasure in erase.iter().filter(is_same_table) {
        for entry in &erasure.compare {
            let column = &entry.column;
            if opt_out.compare.iter().all(|own| own.column != *column)
                && rule.columns.get(column) == erasure.columns.get(column)
                && is_stricter(&rule, erasure, column)
            {
                rule.compare.retain(|inherited| inherited.column != *column);
                rule.compare.push(entry.clone());
            }
        }
    }
    rule
}

/// Returns variants of the table rule of an opt-out that select the rows which only an erasure rule
/// attributes to the data subject. `default_schema` is empty if it is unknown.
pub(super) fn widen_comparisons(
    rule: &TableErasure,
    erase: &[TableErasure],
    default_schema: &str,
) -> Vec<TableErasure> {
    let overlapping = erase
        .iter()
        .filter(|e| table_name::may_overlap(default_schema, &e.table, &rule.table));
    let variants = overlapping.filter_map(|erasure| {
        let misses_rows = |column: &String| {
            rule.columns.get(column) == erasure.columns.get(column)
                && is_stricter(rule, erasure, column)
        };
        rule.columns.keys().any(misses_rows).then(|| {
            let kept = rule.compare.iter().filter(|c| !misses_rows(&c.column));
            let widened = erasure.compare.iter().filter(|c| misses_rows(&c.column));
            TableErasure {
                table: narrower_table(&rule.table, &erasure.table).to_owned(),
                compare: kept.chain(widened).cloned().collect(),
                ..rule.clone()
            }
        })
    });
    variants.collect()
}

/// Of two overlapping table names, returns the one that matches fewer schemas.
fn narrower_table<'a>(own: &'a str, other: &'a str) -> &'a str {
    match (SchemaPattern::split(own), SchemaPattern::split(other)) {
        (Some(_), None) => other,
        (Some(_), Some(_)) if other.len() > own.len() => other,
        _ => own,
    }
}

/// Reports each column in which an opt-out can miss a value that an erasure finds. This is advice,
/// because any other severity would also stall erasures.
#[must_use]
pub fn find_stricter_comparisons(opt_out: &[OptOutRule], erase: &[TableErasure]) -> Vec<Finding> {
    let mut columns = BTreeSet::new();
    for rule in opt_out.iter().map(|rule| inherit_comparisons(rule, erase)) {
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
            "optOut: a rule compares {column} more strictly than the erasure rule does, so an opt-out fails if it misses one of \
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    /// Each rule is a table, an optional comparison mode and an optional country code.
    fn parse_rules(opt_out: &str, erase: &str) -> (OptOutRule, TableErasure) {
        let [opt_out, erase] = [opt_out, erase].map(|rule| {
            let words = Vec::from_iter(rule.split(' '));
            let compare = words.get(1).map(|like| json!({"column": "c", "like": like, "countryCode": words.get(2)}));
            json!({"table": words[0], "where": {"c": "id"}, "compare": compare.as_slice(), "purposes": ["sale"], "set": {"s": "0"}})
        });
        (from_value(opt_out).unwrap(), from_value(erase).unwrap())
    }

    fn count_findings(opt_out: &str, erase: &str) -> usize {
        let (opt_out, erase) = parse_rules(opt_out, erase);
        find_stricter_comparisons(&[opt_out], &[erase]).len()
    }

    #[test]
    fn widens_comparisons_only_in_tables_that_both_rules_match() {
        for (opt_out, erase, expected) in [
            ("t Exact", "public.t", Some("t")),
            ("t Text", "t AnyCase", Some("t AnyCase")),
            ("a_*.t", "a_1.t Code", Some("a_1.t Code")),
            ("a_*.t", "a_eu_*.t Code", Some("a_eu_*.t Code")),
            ("a_1.t Text", "a_*.t Code", Some("a_1.t Code")),
            ("t Telephone", "t Telephone 49", Some("t Telephone 49")),
            ("t AnyCase", "t", None),
            ("t", "shop.t AnyCase", None),
        ] {
            let (rule, erasure) = parse_rules(opt_out, erase);
            let expected = expected.map(|rule| parse_rules(rule, erase).0.to_table_rule());
            let widened = widen_comparisons(&rule.to_table_rule(), &[erasure], "public");
            assert_eq!(widened, expected.as_slice(), "{opt_out}, {erase}");
        }
    }

    #[test]
    fn reports_only_stricter_comparisons_in_the_same_table() {
        for (opt_out, erase, expected) in [
            ("t", "public.t AnyCase", 0),
            ("t", "t Telephone 49", 0),
            ("a_*.t", "a_1.t Code", 1),
            ("a_*.t", "a_*.t Code", 0),
            ("t Text", "t AnyCase", 1),
            ("t", "shop.t AnyCase", 1),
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
