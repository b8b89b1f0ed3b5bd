//! Tests for parsing and expanding NATS subject templates.

use super::*;

fn subjects(texts: &[&str]) -> Subjects {
    let texts: Vec<String> = texts.iter().map(|t| (*t).to_owned()).collect();
    let names = ["id", "shop", "email"].iter().map(|n| (*n).to_owned());
    Subjects::parse(&texts, names.collect()).unwrap()
}

fn person(values: &[(&str, &str)]) -> Identifiers {
    values.iter().copied().collect()
}

fn of(texts: &[&str], values: &[(&str, &str)]) -> Vec<String> {
    let filters = subjects(texts).of(&person(values)).unwrap();
    filters.into_iter().map(|(_, filter)| filter).collect()
}

fn refused(texts: &[&str], values: &[(&str, &str)]) -> bool {
    let answer = subjects(texts).of(&person(values));
    answer.is_err_and(|f| f.reason == FailureReason::Identifier)
}

#[test]
fn a_persons_subjects_have_their_identifiers() {
    assert_eq!(of(&["a.{id}.>"], &[("id", "12")]), ["a.12.>"]);
    assert_eq!(of(&["a.*.{id}"], &[("id", "12")]), ["a.*.12"]);
    assert_eq!(of(&["a.*.c-{id}.*"], &[("id", "1-2")]), ["a.*.c-1-2.*"]);
    assert_eq!(
        of(&["{shop}.{id}"], &[("id", "1"), ("shop", "2"), ("id", "3")]),
        ["2.1", "2.3"]
    );
    // Surrounding whitespace is not part of an identifier.
    assert_eq!(of(&["a.{id}"], &[("id", " 12 ")]), ["a.12"]);
    // Glob characters that are not NATS wildcards are literal.
    assert_eq!(of(&["a.{id}"], &[("id", "[x]?\\^{$")]), ["a.[x]?\\^{$"]);
    let address = [("email", "a.b@example.org")];
    assert_eq!(of(&["m.{email}"], &address), ["m.a.b@example.org"]);
}

#[test]
fn who_could_be_somebody_else_is_refused() {
    for bad in [
        "*", ">", "1*", "1>", "a b", "a\tb", "a\u{a0}b", "a\0", "a\r\nb", "", " ",
    ] {
        assert!(refused(&["a.{id}"], &[("id", bad)]), "{bad:?}");
        // Also rejected when combined with a valid value.
        assert!(refused(&["a.{id}"], &[("id", "1"), ("id", bad)]), "{bad:?}");
    }
    for open in [&["a.{id}.>"][..], &["a.*.x-{id}"], &["a.{id}", "b.{id}.*"]] {
        assert!(refused(open, &[("id", "12.34")]), "{open:?}");
    }
    assert!(refused(&["{id}.{shop}"], &[("id", "1.2"), ("shop", "3")]));
    assert!(refused(&["a.{id}", "a.b.{id}"], &[("id", "b.12")]));
    for dots in [".", "1.", ".1", "1..2"] {
        assert!(refused(&["a.{id}"], &[("id", dots)]), "{dots}");
    }
    assert!(refused(&["a.{id}"], &[("shop", "1")]));
}

#[test]
fn what_is_no_subject_is_refused() {
    for bad in [
        "a.b", "a..{id}", ".{id}", "{id}.", "a.>.{id}", "a.{id}>", "a*.{id}", "{id}.b*", "{id}*",
        "a.{id",
    ] {
        let texts = [bad.to_owned()];
        assert!(Subjects::parse(&texts, Vec::new()).is_err(), "{bad}");
    }
}

#[test]
fn a_filter_stands_for_what_the_server_says() {
    for (filter, subject, is) in [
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
        assert_eq!(matches(filter, subject), is, "{filter} {subject}");
    }
}

#[test]
fn people_are_told_apart_by_their_tokens() {
    let all = subjects(&["a.*.c-{id}.{shop}.>"]);
    let rule = &all.rules[0];
    assert_eq!(rule.everybody, "a.*.*.*.>");
    assert_eq!(rule.key("a.x.c-12.3.4"), "c-12.3");
    assert_eq!(rule.key("a.*.c-12.3.>"), "c-12.3");
}

#[test]
fn an_identifier_at_the_end_may_have_dots() {
    let all = subjects(&["a.*.m-{email}", "{id}", "a.{id}.b", "a.{id}.>"]);
    let longer: Vec<_> = all.rules.iter().map(|rule| rule.longer()).collect();
    let some = |text: &str| Some(text.to_owned());
    assert_eq!(longer, [some("a.*.>"), some(">"), None, None]);
}

#[test]
fn a_subject_that_the_stream_never_takes_is_seen() {
    for (rule, taken, is) in [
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
        let all = subjects(&[rule]);
        assert_eq!(
            all.untaken(&[taken.to_owned()]).is_none(),
            is,
            "{rule} {taken}"
        );
    }
}
