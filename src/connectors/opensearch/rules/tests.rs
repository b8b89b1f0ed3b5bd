//! Tests for the OpenSearch target checks.

use super::*;

#[test]
fn an_alias_may_show_only_a_part() {
    let aliases = |more: Value| json!({"orders-1": {"aliases": {"sales": {}}}, "orders-2": {"aliases": {"sales": more}}});
    assert!(!is_part(&aliases(json!({})), "sales"));
    assert!(!is_part(&aliases(json!({"index_routing": "1"})), "sales"));
    assert!(is_part(&aliases(json!({"search_routing": "1"})), "sales"));
    assert!(is_part(
        &aliases(json!({"filter": {"term": {"a": 1}}})),
        "sales"
    ));
    assert!(!is_part(&aliases(json!({"filter": {}})), "orders-2"));
    assert!(!is_part(&json!({}), "sales"));
}

#[test]
fn omissions_accepted_by_their_earlier_text_stay_accepted() {
    let finding = filtered_alias("sales");
    let earlier = "alias sales shows only a part of its indices (filter or search_routing), and people stay in the others: name the \
        indices themselves";
    assert!(finding.matches_acceptance(earlier), "{finding:?}");
    let without = ["a", "b", "c"].map(|index| ("id".to_owned(), index.to_owned()));
    let indices = Indices {
        fields: BTreeMap::new(),
        blocked: BTreeMap::new(),
        without: without.into(),
        by_segments: false,
        unsynced: false,
        kept_days: 1,
        ignoring: false,
    };
    let finding = of_indices(&indices, "*").remove(0);
    let earlier = "index a, b, c has no field id, so nobody is found there: if it has people's data, give it a rule of its own";
    assert!(finding.matches_acceptance(earlier), "{finding:?}");
}
