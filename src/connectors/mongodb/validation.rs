//! Validates the erasure rules of a MongoDB target beyond what the CRD schema can express. A rule
//! selects a collection's documents by identifier fields (`where`) and fixed values (`only`). It
//! deletes them, unsets fields (`clearFields`) or removes array elements (`takeOut`).
//!
//! Rejects field paths that have a special meaning to the server, and rules that remove a field on
//! which a later rule matches.

use domicile_api::rights_targets::CollectionErasure;

use super::array_elements::MAX_PATH_SEGMENTS;
use crate::shared_documents::relative_path;

/// Fails if a rule would match every document, match none, or miss some of a data subject's data.
pub fn validate_rules(rules: &[CollectionErasure]) -> anyhow::Result<()> {
    for rule in rules {
        validate_rule(rule)?;
    }
    let pairs = rules.iter().zip(1..);
    for (earlier, later) in pairs.flat_map(|(rule, next_index)| {
        rules
            .iter()
            .skip(next_index)
            .map(move |later| (rule, later))
    }) {
        if let Some(field) = order_conflict(earlier, later) {
            let name = &later.collection;
            anyhow::ensure!(
                earlier.take_out.is_some(),
                "a rule for collection {name} clears {field}, but a rule listed after it matches on that field; give both rules the same \
                 clearFields, or swap their order"
            );
            anyhow::bail!(
                "a rule for collection {name} removes elements from {field} (takeOut), but a rule listed after it matches on that array; \
                 swap the order of the two rules"
            );
        }
    }
    Ok(())
}

fn validate_rule(rule: &CollectionErasure) -> anyhow::Result<()> {
    let name = &rule.collection;
    anyhow::ensure!(
        !rule.fields.is_empty(),
        "the rule for collection {name} has no \"where\" fields, so it would erase every document"
    );
    let fields = rule.fields.keys().chain(rule.only.keys());
    for field in fields.chain(&rule.clear_fields).chain(&rule.take_out) {
        let parts = field.split('.').enumerate();
        let mut parts = parts.map(|(n, part)| {
            let is_index = n > 0 && part.parse::<u32>().is_ok();
            !part.is_empty() && !part.starts_with('$') && !is_index
        });
        anyhow::ensure!(
            parts.all(|is_name| is_name),
            "invalid field path {field:?} in the rule for collection {name}: path segments must not be empty, start with '$' or be \
             array indexes"
        );
    }
    let mut only_fields = rule.only.keys();
    if let Some(field) = only_fields.find(|field| rule.fields.contains_key(*field)) {
        anyhow::bail!(
            "the rule for collection {name} lists field {field} in both \"where\" and \"only\"; remove it from one of them"
        );
    }
    let mut cleared = rule.clear_fields.iter();
    anyhow::ensure!(
        !cleared.any(|field| field.split('.').next() == Some("_id")),
        "the rule for collection {name} cannot clear _id; remove it from clearFields, or delete the documents instead"
    );
    let Some(array) = &rule.take_out else {
        return Ok(());
    };
    anyhow::ensure!(
        rule.clear_fields.is_empty(),
        "a rule for collection {name} sets both takeOut and clearFields; split it into two rules and list the one with takeOut last"
    );
    let element_fields = rule
        .fields
        .keys()
        .filter_map(|field| relative_path(field, array));
    let element_fields: Vec<&str> = element_fields.collect();
    anyhow::ensure!(
        !element_fields.is_empty(),
        "the rule for collection {name} sets takeOut: {array}, but \"where\" has no field inside that array to identify the data \
         subject's elements"
    );
    let element_conditions = element_fields.len()
        + rule
            .only
            .keys()
            .filter_map(|field| relative_path(field, array))
            .count();
    anyhow::ensure!(
        element_conditions == 1 || !element_fields.contains(&"") && !rule.only.contains_key(array),
        "the rule for collection {name} matches the elements of {array} both as scalar values and by their fields; use one or the other"
    );
    anyhow::ensure!(
        array.split('.').count() <= MAX_PATH_SEGMENTS,
        "takeOut path {array} in the rule for collection {name} is nested too deeply: the maximum is {MAX_PATH_SEGMENTS} segments"
    );
    Ok(())
}

/// Returns a field that the earlier rule removes, but that the later rule needs to find the data it
/// must erase.
fn order_conflict<'r>(
    earlier: &'r CollectionErasure,
    later: &CollectionErasure,
) -> Option<&'r String> {
    if earlier.collection != later.collection {
        return None;
    }
    let is_cleared = |field: &String| {
        let mut cleared = earlier.clear_fields.iter();
        cleared.any(|cleared| relative_path(field, cleared).is_some())
    };
    // Elements are removed individually, so the remaining ones still match as before.
    let is_same_array = |array: &String| {
        let removed = earlier.take_out.as_ref();
        removed.is_some_and(|removed| relative_path(array, removed).is_some())
    };
    let is_order_safe = match &later.take_out {
        Some(array) => is_cleared(array) || is_same_array(array),
        None => !later.clear_fields.is_empty() && later.clear_fields.iter().all(is_cleared),
    };
    if is_order_safe {
        return None;
    }
    let needed = |removed: &&String| {
        let mut needed = later.fields.keys().chain(later.only.keys());
        needed.any(|field| {
            relative_path(field, removed).is_some() || relative_path(removed, field).is_some()
        })
    };
    let mut removed = earlier.clear_fields.iter().chain(&earlier.take_out);
    removed.find(needed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(field: &str, clear_fields: &[&str]) -> CollectionErasure {
        CollectionErasure {
            collection: "invoices".into(),
            fields: [(field.to_owned(), "id".to_owned())].into(),
            clear_fields: clear_fields.iter().map(|c| (*c).to_owned()).collect(),
            ..CollectionErasure::default()
        }
    }

    fn take_out_rule(field: &str, array: &str) -> CollectionErasure {
        CollectionErasure {
            take_out: Some(array.to_owned()),
            ..rule(field, &[])
        }
    }

    #[test]
    fn detects_rule_that_removes_field_needed_by_later_rule() {
        let by_id = rule("customer.id", &["customer"]);
        let by_email = rule("customer.email", &["customer", "delivery"]);
        assert_eq!(
            order_conflict(&by_id, &by_email),
            Some(&"customer".to_owned())
        );
        assert_eq!(
            order_conflict(&by_id, &rule("customer.email", &[])),
            Some(&"customer".to_owned())
        );
        assert_eq!(
            order_conflict(&by_id, &rule("customer.email", &["customer.name"])),
            None
        );
        assert_eq!(order_conflict(&by_email, &by_id), None);
        assert_eq!(order_conflict(&by_id, &rule("customers", &[])), None);
        // After `takeOut`, the array no longer identifies the data subject, but the rest of the
        // document may still hold their data.
        let take_out = take_out_rule("members.email", "members");
        assert_eq!(
            order_conflict(&take_out, &take_out_rule("members.phone", "members")),
            None
        );
        assert_eq!(
            order_conflict(&take_out, &take_out_rule("messages.from", "messages")),
            None
        );
        assert!(order_conflict(&take_out, &rule("members.email", &["note"])).is_some());
        assert!(order_conflict(&take_out, &rule("members.email", &[])).is_some());
        assert_eq!(
            order_conflict(&rule("members.email", &["note"]), &take_out),
            None
        );
    }

    #[test]
    fn rejects_invalid_rules() {
        let error_message =
            |rule: CollectionErasure| validate_rules(&[rule]).unwrap_err().to_string();
        assert!(validate_rules(&[rule("first name.e-mail", &["größe"])]).is_ok());
        assert!(validate_rules(&[rule("2024.id", &[])]).is_ok());
        for invalid in ["a..b", "$a", "a.$b", "a.0.b", ""] {
            assert!(
                error_message(rule(invalid, &[])).contains("invalid field path"),
                "{invalid}"
            );
        }
        assert!(validate_rules(&[take_out_rule("members.email", "members")]).is_ok());
        assert!(validate_rules(&[take_out_rule("members", "members")]).is_ok());
        assert!(
            error_message(take_out_rule("owner", "members")).contains("no field inside that array")
        );
        assert!(
            error_message(take_out_rule("a.b.c.d.e.f", "a.b.c.d.e")).contains("nested too deeply")
        );
        let mut conflicting = take_out_rule("members", "members");
        conflicting.only = [("members.type".into(), "customer".into())].into();
        assert!(
            error_message(conflicting.clone()).contains("as scalar values and by their fields")
        );
        conflicting.fields = [("members.type".into(), "id".into())].into();
        assert!(error_message(conflicting).contains(r#"in both "where" and "only""#));
    }
}
