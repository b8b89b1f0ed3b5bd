//! Validates the erasure rules of an OpenSearch target beyond what the CRD schema can check. A rule
//! selects an index's documents by identifier fields (`where`) and fixed values (`only`). It
//! deletes them, or removes the data subject's elements from an array (`takeOut`).

use crate::shared_documents::relative_path;
use domicile_api::rights_targets::IndexErasure;

/// Validates all rules of a target. Fails if a rule would match every document or miss part of a
/// data subject's data.
pub fn validate_rules(rules: &[IndexErasure]) -> anyhow::Result<()> {
    let allowed =
        |c: char| !c.is_control() && !c.is_ascii_uppercase() && !" \\/?\"<>|,#:".contains(c);
    for rule in rules {
        let index = &rule.index;
        // URL normalization would drop `.` and `..`, and the request would then apply to every
        // index.
        anyhow::ensure!(
            index.chars().all(allowed)
                && !index.starts_with(['-', '_', '+'])
                && index.chars().any(|c| c != '.'),
            "{index:?} is not a valid index name or pattern"
        );
        anyhow::ensure!(
            !rule.fields.is_empty(),
            "the rule for index {index} has no \"where\" fields, so it would erase every document"
        );
        let mut only_fields = rule.only.keys();
        if let Some(field) = only_fields.find(|field| rule.fields.contains_key(*field)) {
            anyhow::bail!(
                "the rule for index {index} lists field {field} in both \"where\" and \"only\"; remove it from one of them"
            );
        }
        let Some(array) = &rule.take_out else {
            continue;
        };
        let is_outside_array = |field: &&String| relative_path(field, array).is_none();
        anyhow::ensure!(
            !rule.fields.keys().all(|field| is_outside_array(&field)),
            "the rule for index {index} sets takeOut: {array}, but \"where\" has no field inside that array to identify the data \
             subject's elements"
        );
        // Once an element is removed from one array, other rules can no longer match on it.
        let mut take_out_arrays = rules.iter().filter_map(|rule| rule.take_out.as_ref());
        let mut fields = rule.fields.keys().filter(is_outside_array);
        if let Some(field) =
            fields.find(|field| take_out_arrays.any(|other| relative_path(field, other).is_some()))
        {
            anyhow::bail!(
                "the rule for index {index} sets takeOut: {array} and matches on {field}, but another rule removes the array elements \
                 that hold {field}; match only on fields inside {array}"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(index: &str, fields: &[&str], array: Option<&str>) -> IndexErasure {
        let fields = fields.iter();
        IndexErasure {
            index: index.into(),
            fields: fields.map(|f| ((*f).into(), "id".into())).collect(),
            take_out: array.map(str::to_owned),
            ..IndexErasure::default()
        }
    }

    #[test]
    fn accepts_only_valid_index_names() {
        for name in ["orders-*", ".kibana", "kunden-größe", "a+b%", "2026.01"] {
            assert!(
                validate_rules(&[rule(name, &["id"], None)]).is_ok(),
                "{name}"
            );
        }
        for name in [
            "",
            ".",
            "..",
            "_all",
            "-a",
            "Orders",
            "a,b",
            "a/b",
            "a b",
            "a::failures",
        ] {
            let error = validate_rules(&[rule(name, &["id"], None)]).unwrap_err();
            assert!(
                error.to_string().contains("not a valid index name"),
                "{name}"
            );
        }
    }

    #[test]
    fn take_out_rule_must_identify_its_elements() {
        let chat = rule("chat", &["members.id"], Some("members"));
        let by_room = rule("chat", &["room", "members.id"], Some("members"));
        let texts = rule("chat", &["members.id", "texts.from"], Some("texts"));
        assert!(validate_rules(&[chat.clone(), by_room]).is_ok());
        assert!(validate_rules(std::slice::from_ref(&texts)).is_ok());
        let error = validate_rules(&[chat, texts]).unwrap_err().to_string();
        assert!(
            error.contains("members.id, but another rule removes"),
            "{error}"
        );
        let error = validate_rules(&[rule("chat", &["owner"], Some("members"))]).unwrap_err();
        assert!(
            error.to_string().contains("no field inside that array"),
            "{error}"
        );
    }
}
