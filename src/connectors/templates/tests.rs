//! Tests for parsing, expanding and matching key templates.

use super::*;
use proptest::prelude::*;

fn identifiers(values: &[(&str, &str)]) -> Identifiers {
    values.iter().copied().collect()
}

fn expand(templates: &[&str], value: &str) -> Result<Vec<KeyPattern>, TargetError> {
    let templates: Vec<_> = templates
        .iter()
        .map(|t| Template::parse(t).unwrap())
        .collect();
    let guard = IdentifierGuard::from_templates(&templates);
    let subject = identifiers(&[("id", value), ("b", "7")]);
    let expanded = expand_templates(&templates, &guard, &subject)?;
    Ok(expanded.into_iter().map(|(_, pattern)| pattern).collect())
}

#[test]
fn expands_every_spelling_of_every_value() {
    let keys = |template: &str, values: &[(&str, &str)]| {
        let template = [Template::parse(template).unwrap()];
        let expanded = expand_templates(
            &template,
            &IdentifierGuard::from_templates(&template),
            &identifiers(values),
        )
        .unwrap();
        let keys = expanded
            .iter()
            .map(|(_, p)| String::from_utf8(p.exact_key().unwrap().to_vec()));
        keys.map(Result::unwrap).collect::<Vec<_>>()
    };
    assert_eq!(
        keys("p:{id}", &[("id", "12"), ("id", "7")]),
        ["p:12", "p:7"]
    );
    assert_eq!(keys("p:{id}", &[("id", "12 ")]), ["p:12", "p:12 "]);
    assert_eq!(
        keys("p:{id}", &[("id", "zo\u{eb}")]),
        ["p:zoe\u{308}", "p:zo\u{eb}"]
    );
    let uuid = "550E8400-E29B-41D4-A716-446655440000";
    let [lower, simple] = [uuid.to_lowercase(), uuid.to_lowercase().replace('-', "")];
    let all = [
        format!("p:{uuid}"),
        format!("p:{lower}"),
        format!("p:{simple}"),
    ];
    assert_eq!(keys("p:{id}", &[("id", uuid)]), all);
    // A repeated placeholder uses the same spelling throughout one key.
    assert_eq!(
        keys("{id}:{id}", &[("id", "a "), ("id", "b")]),
        ["a:a", "a :a ", "b:b"]
    );
    let two = [("a", "1"), ("a", "2"), ("b", "3"), ("b", "4")];
    assert_eq!(keys("{a}:{b}", &two), ["1:3", "1:4", "2:3", "2:4"]);
}

#[test]
fn limits_number_of_combinations() {
    let template = [Template::parse("{a}:{b}").unwrap()];
    let many = |name: &'static str| (0..21).map(move |n| (name, format!("{n}")));
    let subject: Identifiers = many("a").chain(many("b")).collect();
    let failure = expand_templates(
        &template,
        &IdentifierGuard::from_templates(&template),
        &subject,
    )
    .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Identifier);
    assert!(failure.detail.contains("a and b"), "{failure}");
}

/// A reference implementation of Redis's documented glob matching.
fn redis_matches(glob: &[u8], key: &[u8]) -> bool {
    match (glob, key) {
        ([], []) => true,
        ([b'*', more @ ..], _) => {
            redis_matches(more, key)
                || key
                    .split_first()
                    .is_some_and(|(_, k)| redis_matches(glob, k))
        }
        ([b'?', g @ ..], [_, k @ ..]) => redis_matches(g, k),
        ([b'[', ..], [_, ..]) => panic!("unexpected character class in a generated glob"),
        ([b'\\', c, g @ ..], [k, key @ ..]) => c == k && redis_matches(g, key),
        ([c, g @ ..], [k, key @ ..]) => c == k && redis_matches(g, key),
        _ => false,
    }
}

#[test]
fn expanded_pattern_matches_only_own_keys() {
    let pattern = &expand(&["session:{id}:*"], "12").unwrap()[0];
    assert_eq!(pattern.glob(), b"session:12:*");
    assert!(pattern.matches(b"session:12:") && pattern.matches(b"session:12:a:b"));
    for other in [
        "session:12",
        "session:123:x",
        "session:1:2",
        "xsession:12:x",
        "",
    ] {
        assert!(!pattern.matches(other.as_bytes()), "{other}");
    }
    let exact = &expand(&["p:{id}:{b}"], "12").unwrap()[0];
    assert_eq!(exact.exact_key(), Some(b"p:12:7".as_slice()));
    let middle = &expand(&["*:{id}:*-x"], "12").unwrap()[0];
    assert!(middle.matches(b":12:-x") && middle.matches(b"a:12:b-x"));
    assert!(!middle.matches(b"a:12-x") && !middle.matches(b":12-x"));
}

#[test]
fn rejects_invalid_or_ambiguous_templates() {
    for bad in [
        "", "a", "*", "a:{id", "a:{id}*", "*{id}", "{a}{b}", "a?{id}", "[a]{id}", "a}{id}",
    ] {
        assert!(Template::parse(bad).is_err(), "{bad}");
    }
    assert_eq!(Template::parse("a**:{id}").unwrap().segments.len(), 4);
}

#[test]
fn doubled_brace_is_literal() {
    let key = |template: &str| {
        let pattern = expand(&[template], "12").unwrap().remove(0);
        String::from_utf8(pattern.glob()).unwrap()
    };
    for (template, expected) in [
        ("{{user:{id}}}:cart", "{user:12}:cart"),
        ("{{{id}}}*", "{12}*"),
        ("*{{{id}}}", "*{12}"),
        ("{{a}}{id}{{b}}", "{a}12{b}"),
        ("{{{{{id}}}}}", "{{12}}"),
    ] {
        assert_eq!(key(template), expected, "{template}");
    }
    for bad in ["{{id}}", "{{{id}}", "{{id}", "{id}}", "a}}}{id}", "{id}}*"] {
        assert!(Template::parse(bad).is_err(), "{bad}");
    }
    let json = Template::parse_literal("{{\"id\":{id},\"of\":[{b}]}}").unwrap();
    assert_eq!(
        (json.example_key("7").as_str(), json.placeholder_count()),
        ("{\"id\":7,\"of\":[7]}", 2)
    );
    // A brace in the identifier would match another data subject's keys.
    assert!(expand(&["{{{id}}}*"], "1}2").is_err());
}

#[test]
fn rejects_identifiers_that_could_match_others() {
    let is_rejected = |templates: &[&str], value| {
        expand(templates, value).is_err_and(|f| f.reason == FailureReason::Identifier)
    };
    assert!(is_rejected(&["session:{id}:*"], "12:34"));
    assert!(is_rejected(&["p:{id}", "p:{id}:settings"], "12:settings"));
    assert!(is_rejected(&["*:{id}"], "x:12"));
    assert!(is_rejected(&["a:{id}:{b}"], "1:2"));
    assert!(is_rejected(&["a:{id}", "a:b:{id}"], "b:12"));
    assert!(is_rejected(&["a:{id}:*", "a:b:{id}"], "b"));
    assert!(is_rejected(&["a:{id}:x", "a:b:{id}"], "b"));
    assert!(!is_rejected(&["a:{id}", "a:b:{id}"], "b"));
    assert!(is_rejected(&["p:{id}"], ""));
    // Without a separator after the placeholder, an identifier may contain any character.
    assert!(!is_rejected(&["p:{id}"], "urn:x:12"));
    assert!(!is_rejected(&["p:{id}", "q:{id}"], "12:34"));
    assert!(!is_rejected(
        &["cart-{id}-*"],
        "550e8400-e29b-41d4-a716-446655440000"
    ));
    assert!(is_rejected(&["cart-{id}-*"], "550e8400-e29b"));
}

#[test]
fn debug_output_and_errors_hide_keys() {
    let pattern = &expand(&["p:{id}"], "geheim").unwrap()[0];
    assert!(!format!("{pattern:?}").contains("geheim"));
    let failure = expand(&["p:{id}:*"], "geheim:x").unwrap_err();
    assert!(!failure.to_string().contains("geheim"), "{failure}");
}

fn special_identifier() -> impl Strategy<Value = String> {
    prop_oneof![
        "[*?\\[\\]\\\\^:a1-]{1,6}",
        "\\PC{1,5}",
        Just("\0".to_owned()),
        Just("[^1]".to_owned()),
        Just("[0-9]".to_owned()),
        "[0-9]{1,3}",
    ]
}

fn template() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec![
        "s:{id}:*",
        "p:{id}",
        "s-{id}",
        "a:{id}:x",
        "*:{id}",
        "{id}:*",
        "a:{id}:*:z",
        "*:{id}:*",
        "p:q:{id}",
        "u.{id}.*",
    ])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 750, ..ProptestConfig::default() })]

    /// Redis's glob matching and `KeyPattern::matches` accept the same keys.
    #[test]
    fn glob_agrees_with_pattern_matching(template in template(), value in special_identifier(), key in "[*?\\[\\]\\\\:sap1q.-]{0,10}", own in any::<bool>()) {
        let Ok(patterns) = expand(&[template], &value) else { return Ok(()) };
        let key = if own { template.replace('*', &key).replace("{id}", &value) } else { key };
        let key = key.as_bytes();
        for pattern in &patterns {
            prop_assert_eq!(redis_matches(&pattern.glob(), key), pattern.matches(key));
        }
        if own {
            prop_assert!(patterns.iter().any(|pattern| pattern.matches(key)));
            let wildcard_glob = Template::parse(template).unwrap().wildcard_glob();
            prop_assert!(redis_matches(&wildcard_glob, key));
        }
    }

    /// No identifier matches the keys of a data subject with a different, ordinary identifier.
    #[test]
    fn never_matches_keys_of_other_subjects(
        templates in prop::sample::subsequence(vec!["s:{id}:*", "p:{id}", "p:{id}:x", "p:q:{id}", "a-{id}", "a-{id}-*"], 1..4),
        value in special_identifier(),
        other in "[a-z0-9@*?\\[\\]]{1,4}",
        wildcard_text in "[a-z0-9*?]{0,4}",
    ) {
        // Skip identifiers that start like the literal part of another template.
        if other == value || other.starts_with('q') { return Ok(()) }
        let Ok(patterns) = expand(&templates, &value) else { return Ok(()) };
        for template in &templates {
            let key = template.replace('*', &wildcard_text).replace("{id}", &other);
            for pattern in &patterns {
                prop_assert!(!pattern.matches(key.as_bytes()), "{} of {} is {}'s", key, other, value);
            }
        }
    }

    /// The index returns the same owners as a linear search.
    #[test]
    fn index_agrees_with_linear_search(
        subjects in prop::collection::vec((template(), "[0-9*]{1,2}"), 1..20),
        key in "[sapu]?[:.-]?[0-9*]{0,2}[:.-]?[0-9xz:]{0,3}",
    ) {
        let patterns: Vec<KeyPattern> = subjects.iter().map(|(t, v)| expand(&[*t], v).unwrap().remove(0)).collect();
        let owned_patterns: Vec<(usize, &KeyPattern)> = patterns.iter().enumerate().collect();
        let mut found = PatternIndex::new(&owned_patterns).owners(key.as_bytes());
        found.sort_unstable();
        let expected: Vec<usize> = (0..patterns.len()).filter(|i| patterns[*i].matches(key.as_bytes())).collect();
        prop_assert_eq!(found, expected);
    }
}
