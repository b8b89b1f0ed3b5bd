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

/// Returns each erasure rule that accepts spellings which `rule` rejects, with the affected columns.
/// `default_schema` is empty if it is unknown.
fn find_lenient_rules<'a>(
    rule: &'a TableErasure,
    erase: &'a [TableErasure],
    default_schema: &str,
) -> Vec<(&'a TableErasure, Vec<&'a String>)> {
    let overlaps =
        |e: &&TableErasure| table_name::may_overlap(default_schema, &e.table, &rule.table);
    let overlapping = Vec::from_iter(erase.iter().filter(overlaps));
    // A column can hold several kinds of identifier, each with its own comparison. So a rule with
    // another identifier counts only if none has the same one.
    let is_comparable = |erasure: &TableErasure, column: &String| {
        let has_same_identifier =
            |e: &TableErasure| e.columns.get(column) == rule.columns.get(column);
        has_same_identifier(erasure)
            || (erasure.columns.contains_key(column)
                && !overlapping.iter().copied().any(has_same_identifier))
    };
    let lenient = overlapping.iter().map(|&erasure| {
        let misses_rows = |c: &&String| is_comparable(erasure, c) && is_stricter(rule, erasure, c);
        (
            erasure,
            Vec::from_iter(rule.columns.keys().filter(misses_rows)),
        )
    });
    lenient.filter(|(_, columns)| !columns.is_empty()).collect()
}

/// Returns variants of the table rule of an opt-out that also select the spellings which only an
/// erasure rule accepts.
pub(super) fn widen_comparisons(
    rule: &TableErasure,
    erase: &[TableErasure],
    default_schema: &str,
) -> Vec<TableErasure> {
    let lenient = find_lenient_rules(rule, erase, default_schema).into_iter();
    let variants = lenient.map(|(erasure, columns)| {
        let kept = rule
            .compare
            .iter()
            .filter(|c| !columns.contains(&&c.column));
        let widened = erasure
            .compare
            .iter()
            .filter(|c| columns.contains(&&c.column));
        TableErasure {
            table: narrow_table(&rule.table, &erasure.table).to_owned(),
            compare: kept.chain(widened).cloned().collect(),
            ..rule.clone()
        }
    });
    variants.collect()
}

/// Of two overlapping table names, returns `other` if `own` matches all of its schemas. The result
/// never matches a table that the opt-out does not update.
fn narrow_table<'a>(own: &'a str, other: &'a str) -> &'a str {
    match (SchemaPattern::split(own), SchemaPattern::split(other)) {
        (Some(_), None) => other,
        // Only a wildcard can match a wildcard in the text of the inner pattern.
        (Some((outer, _)), Some((inner, _))) if outer.matches(inner.as_str()) => other,
        _ => own,
    }
}

/// Reports each column in which an opt-out can miss a value that an erasure finds. This is advice,
/// because any other severity would also stall erasures.
#[must_use]
pub fn find_stricter_comparisons(
    opt_out: &[OptOutRule],
    erase: &[TableErasure],
    default_schema: &str,
) -> Vec<Finding> {
    let mut columns = BTreeSet::new();
    for rule in opt_out.iter().map(|rule| inherit_comparisons(rule, erase)) {
        for (_, stricter) in find_lenient_rules(&rule, erase, default_schema) {
            columns.extend(
                stricter
                    .iter()
                    .map(|column| format!("{}.{column}", rule.table)),
            );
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
        find_stricter_comparisons(&[opt_out], &[erase], "").len()
    }

    #[test]
    fn widens_comparisons_only_in_tables_that_both_rules_match() {
        for (opt_out, erase, expected) in [
            ("t Exact", "public.t", Some("t")),
            ("t Text", "t AnyCase", Some("t AnyCase")),
            ("a_*.t", "a_1.t Code", Some("a_1.t Code")),
            ("a_*.t", "a_eu_*.t Code", Some("a_eu_*.t Code")),
            ("a_*.t", "*_europe.t Code", Some("a_*.t Code")),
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
    fn rule_with_another_identifier_counts_unless_one_has_the_same() {
        let (opt_out, mut lenient) = parse_rules("t", "t AnyCase");
        lenient.columns.insert("c".into(), "otherId".into());
        let erase = [lenient, parse_rules("t", "t").1];
        for (erase, expected) in [(&erase[..1], 1), (&erase[..], 0)] {
            let widened = widen_comparisons(&inherit_comparisons(&opt_out, erase), erase, "");
            let findings = find_stricter_comparisons(std::slice::from_ref(&opt_out), erase, "");
            assert_eq!((widened.len(), findings.len()), (expected, expected));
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
