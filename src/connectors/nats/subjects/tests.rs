//! Tests for parsing and expanding NATS subject templates.

use super::*;

fn parse_templates(texts: &[&str]) -> SubjectTemplates {
    let texts: Vec<String> = texts.iter().map(|t| (*t).to_owned()).collect();
    let names = ["id", "shop", "email"].iter().map(|n| (*n).to_owned());
    SubjectTemplates::parse(&texts, names.collect()).unwrap()
}

fn identifiers(values: &[(&str, &str)]) -> Identifiers {
    values.iter().copied().collect()
}

fn expand(texts: &[&str], values: &[(&str, &str)]) -> Vec<String> {
    let filters = parse_templates(texts).expand(&identifiers(values)).unwrap();
    filters.into_iter().map(|(_, filter)| filter).collect()
}

fn is_rejected(texts: &[&str], values: &[(&str, &str)]) -> bool {
    let result = parse_templates(texts).expand(&identifiers(values));
    result.is_err_and(|f| f.reason == FailureReason::Identifier)
}

#[test]
fn expands_templates_with_identifiers() {
    assert_eq!(expand(&["a.{id}.>"], &[("id", "12")]), ["a.12.>"]);
    assert_eq!(expand(&["a.*.{id}"], &[("id", "12")]), ["a.*.12"]);
    assert_eq!(expand(&["a.*.c-{id}.*"], &[("id", "1-2")]), ["a.*.c-1-2.*"]);
    assert_eq!(
        expand(&["{shop}.{id}"], &[("id", "1"), ("shop", "2"), ("id", "3")]),
        ["2.1", "2.3"]
    );
    // Surrounding whitespace is not part of an identifier.
    assert_eq!(expand(&["a.{id}"], &[("id", " 12 ")]), ["a.12"]);
    // Glob characters that are not NATS wildcards are literal.
    assert_eq!(expand(&["a.{id}"], &[("id", "[x]?\\^{$")]), ["a.[x]?\\^{$"]);
    let address = [("email", "a.b@example.org")];
    assert_eq!(expand(&["m.{email}"], &address), ["m.a.b@example.org"]);
}

#[test]
fn rejects_identifiers_that_could_match_others() {
    for bad in [
        "*", ">", "1*", "1>", "a b", "a\tb", "a\u{a0}b", "a\0", "a\r\nb", "", " ",
    ] {
        assert!(is_rejected(&["a.{id}"], &[("id", bad)]), "{bad:?}");
        // Also rejected when combined with a valid value.
        assert!(
            is_rejected(&["a.{id}"], &[("id", "1"), ("id", bad)]),
            "{bad:?}"
        );
    }
    for wildcard_templates in [&["a.{id}.>"][..], &["a.*.x-{id}"], &["a.{id}", "b.{id}.*"]] {
        assert!(
            is_rejected(wildcard_templates, &[("id", "12.34")]),
            "{wildcard_templates:?}"
        );
    }
    assert!(is_rejected(
        &["{id}.{shop}"],
        &[("id", "1.2"), ("shop", "3")]
    ));
    assert!(is_rejected(&["a.{id}", "a.b.{id}"], &[("id", "b.12")]));
    for dots in [".", "1.", ".1", "1..2"] {
        assert!(is_rejected(&["a.{id}"], &[("id", dots)]), "{dots}");
    }
    assert!(is_rejected(&["a.{id}"], &[("shop", "1")]));
}

#[test]
fn rejects_invalid_templates() {
    for bad in [
        "a.b", "a..{id}", ".{id}", "{id}.", "a.>.{id}", "a.{id}>", "a*.{id}", "{id}.b*", "{id}*",
        "a.{id",
    ] {
        let texts = [bad.to_owned()];
        assert!(
            SubjectTemplates::parse(&texts, Vec::new()).is_err(),
            "{bad}"
        );
    }
}

#[test]
fn filter_matching_follows_nats_semantics() {
    for (filter, subject, expected) in [
        ("a.12.>", "a.12.x", true),
        ("a.12.>", "a.12.x.y", true),
        ("a.12.>", "a.12", false),
        ("a.12.>", "a.123.x", false),
        ("a.*.12", "a.x.12", true),
        ("a.*.12", "a.x.y.12", false),
        ("a.*.12.>", "a.b.c.12.d", false),
        ("a.12", "a.12", true),
        ("a.12", "a.12.x", false),
        ("a.12", "a.1", false),
    ] {
        assert_eq!(matches(filter, subject), expected, "{filter} {subject}");
    }
}

#[test]
fn owner_key_consists_of_placeholder_tokens() {
    let templates = parse_templates(&["a.*.c-{id}.{shop}.>"]);
    let rule = &templates.rules[0];
    assert_eq!(rule.wildcard_filter, "a.*.*.*.>");
    assert_eq!(rule.owner_key("a.x.c-12.3.4"), "c-12.3");
    assert_eq!(rule.owner_key("a.*.c-12.3.>"), "c-12.3");
}

#[test]
fn final_identifier_may_span_tokens() {
    let templates = parse_templates(&["a.*.m-{email}", "{id}", "a.{id}.b", "a.{id}.>"]);
    let filters: Vec<_> = templates
        .rules
        .iter()
        .map(|rule| rule.multi_token_filter())
        .collect();
    let some = |text: &str| Some(text.to_owned());
    assert_eq!(filters, [some("a.*.>"), some(">"), None, None]);
}

#[test]
fn detects_template_that_stream_never_captures() {
    for (rule, stream_subject, expected) in [
        ("orders.{id}.>", "orders.>", true),
        ("orders.{id}.>", "orders.*.*", true),
        ("orders.{id}.>", "orders.*", false),
        ("oders.{id}.>", "orders.>", false),
        ("orders.{id}", "orders.*.new", true),
        ("orders.{id}.new", "orders.*.old", false),
        ("$KV.k.{id}", "$KV.k.>", true),
        ("a.{id}", ">", true),
        ("a.b.{id}", "a.b", false),
    ] {
        let templates = parse_templates(&[rule]);
        assert_eq!(
            templates
                .first_unmatched(&[stream_subject.to_owned()])
                .is_none(),
            expected,
            "{rule} {stream_subject}"
        );
    }
}
