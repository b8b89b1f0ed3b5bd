//! Validates MongoDB rules beyond what the API's schema can express.
//!
//! Rejects field paths that have a special meaning to the server, and rules that remove a field on
//! which a later rule matches.

use domicile_api::rights_targets::CollectionErasure;

use super::elements::DEEPEST;
use crate::several::within;

/// Fails if a rule would match every document, match none, or miss some of a data subject's data.
pub fn valid(rules: &[CollectionErasure]) -> anyhow::Result<()> {
    for rule in rules {
        alone(rule)?;
    }
    let pairs = rules.iter().zip(1..);
    for (earlier, later) in
        pairs.flat_map(|(rule, at)| rules.iter().skip(at).map(move |later| (rule, later)))
    {
        if let Some(field) = hidden(earlier, later) {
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

fn alone(rule: &CollectionErasure) -> anyhow::Result<()> {
    let name = &rule.collection;
    anyhow::ensure!(
        !rule.fields.is_empty(),
        "the rule for collection {name} has no \"where\" fields, so it would erase every document"
    );
    let fields = rule.fields.keys().chain(rule.only.keys());
    for field in fields.chain(&rule.clear_fields).chain(&rule.take_out) {
        let parts = field.split('.').enumerate();
        let mut parts = parts.map(|(n, part)| {
            let number = n > 0 && part.parse::<u32>().is_ok();
            !part.is_empty() && !part.starts_with('$') && !number
        });
        anyhow::ensure!(
            parts.all(|is_name| is_name),
            "invalid field path {field:?} in the rule for collection {name}: path segments must not be empty, start with '$' or be \
             array indexes"
        );
    }
    let mut both = rule.only.keys();
    if let Some(field) = both.find(|field| rule.fields.contains_key(*field)) {
        anyhow::bail!(
            "the rule for collection {name} lists field {field} in both \"where\" and \"only\"; remove it from one of them"
        );
    }
    let mut cleared = rule.clear_fields.iter();
    anyhow::ensure!(
        !cleared.any(|field| field.split('.').next() == Some("_id")),
        "the rule for collection {name} cannot clear _id; remove it from clearFields, or delete the documents instead"
    );
    let Some(list) = &rule.take_out else {
        return Ok(());
    };
    anyhow::ensure!(
        rule.clear_fields.is_empty(),
        "a rule for collection {name} sets both takeOut and clearFields; split it into two rules and list the one with takeOut last"
    );
    let theirs = rule.fields.keys().filter_map(|field| within(field, list));
    let theirs: Vec<&str> = theirs.collect();
    anyhow::ensure!(
        !theirs.is_empty(),
        "the rule for collection {name} sets takeOut: {list}, but \"where\" has no field inside that array to identify the data \
         subject's elements"
    );
    let all = theirs.len()
        + rule
            .only
            .keys()
            .filter_map(|field| within(field, list))
            .count();
    anyhow::ensure!(
        all == 1 || !theirs.contains(&"") && !rule.only.contains_key(list),
        "the rule for collection {name} matches the elements of {list} both as scalar values and by their fields; use one or the other"
    );
    anyhow::ensure!(
        list.split('.').count() <= DEEPEST,
        "takeOut path {list} in the rule for collection {name} is nested too deeply: the maximum is {DEEPEST} segments"
    );
    Ok(())
}

/// Returns a field that the earlier rule removes, but that the later rule needs to find the data it
/// must erase.
fn hidden<'r>(earlier: &'r CollectionErasure, later: &CollectionErasure) -> Option<&'r String> {
    if earlier.collection != later.collection {
        return None;
    }
    let gone = |field: &String| {
        let mut cleared = earlier.clear_fields.iter();
        cleared.any(|cleared| within(field, cleared).is_some())
    };
    // Elements are removed individually, so the remaining ones still match as before.
    let same_list = |list: &String| {
        let taken = earlier.take_out.as_ref();
        taken.is_some_and(|taken| within(list, taken).is_some())
    };
    let nothing_more = match &later.take_out {
        Some(list) => gone(list) || same_list(list),
        None => !later.clear_fields.is_empty() && later.clear_fields.iter().all(gone),
    };
    if nothing_more {
        return None;
    }
    let needed = |taken: &&String| {
        let mut needed = later.fields.keys().chain(later.only.keys());
        needed.any(|field| within(field, taken).is_some() || within(taken, field).is_some())
    };
    let mut taken = earlier.clear_fields.iter().chain(&earlier.take_out);
    taken.find(needed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(by: &str, clears: &[&str]) -> CollectionErasure {
        CollectionErasure {
            collection: "invoices".into(),
            fields: [(by.to_owned(), "id".to_owned())].into(),
            clear_fields: clears.iter().map(|c| (*c).to_owned()).collect(),
            ..CollectionErasure::default()
        }
    }

    fn taking(by: &str, list: &str) -> CollectionErasure {
        CollectionErasure {
            take_out: Some(list.to_owned()),
            ..rule(by, &[])
        }
    }

    #[test]
    fn no_rule_takes_away_what_a_later_one_finds_people_by() {
        let by_id = rule("customer.id", &["customer"]);
        let more = rule("customer.email", &["customer", "delivery"]);
        assert_eq!(hidden(&by_id, &more), Some(&"customer".to_owned()));
        assert_eq!(
            hidden(&by_id, &rule("customer.email", &[])),
            Some(&"customer".to_owned())
        );
        assert_eq!(
            hidden(&by_id, &rule("customer.email", &["customer.name"])),
            None
        );
        assert_eq!(hidden(&more, &by_id), None);
        assert_eq!(hidden(&by_id, &rule("customers", &[])), None);
        // After `takeOut`, the array no longer identifies the data subject, but the rest of the
        // document may still hold their data.
        let out = taking("members.email", "members");
        assert_eq!(hidden(&out, &taking("members.phone", "members")), None);
        assert_eq!(hidden(&out, &taking("messages.from", "messages")), None);
        assert!(hidden(&out, &rule("members.email", &["note"])).is_some());
        assert!(hidden(&out, &rule("members.email", &[])).is_some());
        assert_eq!(hidden(&rule("members.email", &["note"]), &out), None);
    }

    #[test]
    fn a_rule_that_cant_be_carried_out_is_refused() {
        let said = |rule: CollectionErasure| valid(&[rule]).unwrap_err().to_string();
        assert!(valid(&[rule("first name.e-mail", &["größe"])]).is_ok());
        assert!(valid(&[rule("2024.id", &[])]).is_ok());
        for no in ["a..b", "$a", "a.$b", "a.0.b", ""] {
            assert!(said(rule(no, &[])).contains("invalid field path"), "{no}");
        }
        assert!(valid(&[taking("members.email", "members")]).is_ok());
        assert!(valid(&[taking("members", "members")]).is_ok());
        assert!(said(taking("owner", "members")).contains("no field inside that array"));
        assert!(said(taking("a.b.c.d.e.f", "a.b.c.d.e")).contains("nested too deeply"));
        let mut two = taking("members", "members");
        two.only = [("members.type".into(), "customer".into())].into();
        assert!(said(two.clone()).contains("as scalar values and by their fields"));
        two.fields = [("members.type".into(), "id".into())].into();
        assert!(said(two).contains(r#"in both "where" and "only""#));
    }
}
