//! Tests for the OpenSearch target checks.

use super::*;

#[test]
fn detects_filtered_alias() {
    let aliases = |alias: Value| json!({"orders-1": {"aliases": {"sales": {}}}, "orders-2": {"aliases": {"sales": alias}}});
    assert!(!is_filtered_alias(&aliases(json!({})), "sales"));
    assert!(!is_filtered_alias(
        &aliases(json!({"index_routing": "1"})),
        "sales"
    ));
    assert!(is_filtered_alias(
        &aliases(json!({"search_routing": "1"})),
        "sales"
    ));
    assert!(is_filtered_alias(
        &aliases(json!({"filter": {"term": {"a": 1}}})),
        "sales"
    ));
    assert!(!is_filtered_alias(
        &aliases(json!({"filter": {}})),
        "orders-2"
    ));
    assert!(!is_filtered_alias(&json!({}), "sales"));
}

#[test]
fn omission_names_are_stable() {
    let finding = filtered_alias_finding("sales");
    assert_eq!(finding.name(), "sales");
    let missing_fields = ["a", "b", "c"].map(|index| ("id".to_owned(), index.to_owned()));
    let indices = ResolvedIndices {
        names: Vec::new(),
        fields: BTreeMap::new(),
        blocked: BTreeMap::new(),
        missing_fields: missing_fields.into(),
        segment_replication: false,
        async_translog: false,
        retention_lease_days: 1,
        ignores_excess_fields: false,
        indices_per_scroll: None,
        max_hits: 10_000,
    };
    let finding = index_findings(&indices, "*").remove(0);
    assert_eq!(finding.name(), "*.id");
}
