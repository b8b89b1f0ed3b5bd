//! Validates OpenSearch rules beyond what the CRD schema can check.

use crate::several::within;
use domicile_api::rights_targets::IndexErasure;

/// Validates all rules of a target. Fails if a rule would match every document or miss part of a
/// data subject's data.
pub fn valid(rules: &[IndexErasure]) -> anyhow::Result<()> {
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
        let mut both = rule.only.keys();
        if let Some(field) = both.find(|field| rule.fields.contains_key(*field)) {
            anyhow::bail!(
                "the rule for index {index} lists field {field} in both \"where\" and \"only\"; remove it from one of them"
            );
        }
        let Some(list) = &rule.take_out else {
            continue;
        };
        let beside = |field: &&String| within(field, list).is_none();
        anyhow::ensure!(
            !rule.fields.keys().all(|field| beside(&field)),
            "the rule for index {index} sets takeOut: {list}, but \"where\" has no field inside that array to identify the data \
             subject's elements"
        );
        // Once an element is removed from one array, other rules can no longer match on it.
        let mut others = rules.iter().filter_map(|rule| rule.take_out.as_ref());
        let mut fields = rule.fields.keys().filter(beside);
        if let Some(field) = fields.find(|field| others.any(|other| within(field, other).is_some()))
        {
            anyhow::bail!(
                "the rule for index {index} sets takeOut: {list} and matches on {field}, but another rule removes the array elements \
                 that hold {field}; match only on fields inside {list}"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(index: &str, fields: &[&str], list: Option<&str>) -> IndexErasure {
        let fields = fields.iter();
        IndexErasure {
            index: index.into(),
            fields: fields.map(|f| ((*f).into(), "id".into())).collect(),
            take_out: list.map(str::to_owned),
            ..IndexErasure::default()
        }
    }

    #[test]
    fn an_index_has_any_name_that_the_server_allows() {
        for name in ["orders-*", ".kibana", "kunden-größe", "a+b%", "2026.01"] {
            assert!(valid(&[rule(name, &["id"], None)]).is_ok(), "{name}");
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
            let said = valid(&[rule(name, &["id"], None)]).unwrap_err();
            assert!(
                said.to_string().contains("not a valid index name"),
                "{name}"
            );
        }
    }

    #[test]
    fn it_is_known_whose_an_element_is() {
        let chat = rule("chat", &["members.id"], Some("members"));
        let by_room = rule("chat", &["room", "members.id"], Some("members"));
        let texts = rule("chat", &["members.id", "texts.from"], Some("texts"));
        assert!(valid(&[chat.clone(), by_room]).is_ok());
        assert!(valid(std::slice::from_ref(&texts)).is_ok());
        let said = valid(&[chat, texts]).unwrap_err().to_string();
        assert!(
            said.contains("members.id, but another rule removes"),
            "{said}"
        );
        let said = valid(&[rule("chat", &["owner"], Some("members"))]).unwrap_err();
        assert!(
            said.to_string().contains("no field inside that array"),
            "{said}"
        );
    }
}
