use serde_json::json;

use super::*;

/// Returns a store that lists `clusters`, of which the first is local.
pub(crate) fn store_in(clusters: &[&str]) -> PrivacyDataStore {
    let clusters: Vec<Value> = clusters
        .iter()
        .map(|name| json!({ "name": name, "placement": [{ "region": name, "instances": 1 }] }))
        .collect();
    serde_json::from_value(json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
        "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "clusters": clusters },
    }))
    .unwrap()
}

fn view_of(document: &Arc<Document>, clusters: &[&str], connected: &[&str]) -> ClusterView {
    let connected = connected.iter().map(ToString::to_string).collect();
    ClusterView::new(&store_in(clusters), document.clone(), connected)
}

fn join(document: &mut Arc<Document>, clusters: &[&str]) -> ClusterView {
    let mut view = view_of(document, clusters, &[]);
    view.join();
    view.declare("target", &clusters[0]).unwrap();
    *document = view.document().clone();
    view
}

fn three_clusters() -> Arc<Document> {
    let mut document = Arc::default();
    for clusters in [["a", "b", "c"], ["b", "a", "c"], ["c", "a", "b"]] {
        join(&mut document, &clusters);
    }
    document
}

fn targets(view: &ClusterView) -> Vec<String> {
    view.declarations("target").unwrap().into_values().collect()
}

#[test]
fn a_declaration_counts_until_the_last_manifest_drops_its_cluster() {
    let mut document = three_clusters();
    assert_eq!(targets(&join(&mut document, &["a", "b"])), ["a", "b", "c"]);
    assert!(!view_of(&document, &["c", "a", "b"], &[]).is_excluded());

    assert_eq!(targets(&join(&mut document, &["b", "a"])), ["a", "b"]);
    assert!(view_of(&document, &["c", "a", "b"], &[]).is_excluded());

    // A new cluster with the same name does not inherit the declarations.
    let extended = join(&mut document, &["a", "b", "c"]);
    assert_eq!(extended.members_not_joined(), BTreeSet::from(["c"]));
}

#[test]
fn the_first_connected_cluster_with_the_declaration_leads() {
    let document = three_clusters();
    let b_leads =
        |document, connected| view_of(document, &["b", "a", "c"], connected).leads("target");
    assert!(!b_leads(&document, &["a", "b", "c"][..]));
    assert!(b_leads(&document, &["b", "c"]));
    assert!(!b_leads(&document, &[]));

    let mut a = view_of(&document, &["a", "b", "c"], &[]);
    a.withdraw("target");
    assert!(b_leads(a.document(), &["a", "b", "c"]));
}

#[test]
fn a_single_cluster_leads_itself() {
    let mut view = ClusterView::local_only(&store_in(&[]));
    view.declare("target", &"only").unwrap();
    assert!(view.leads("target"));
    assert!(view.members_not_joined().is_empty());
    assert_eq!(targets(&view), ["only"]);
}

#[test]
fn an_unparsable_declaration_is_an_error_that_names_its_cluster() {
    let view = view_of(&three_clusters(), &["b", "a", "c"], &[]);
    let error = view.declarations::<u32>("target").unwrap_err().to_string();
    assert!(error.contains("target of cluster a"), "{error}");
}

#[test]
fn half_is_not_a_majority() {
    assert_eq!(majority([1, 2]), None);
    assert_eq!(majority([1, 2, 2]), Some(2));
}

#[test]
fn previous_declarations_count_after_a_reset_until_they_are_replaced() {
    let declare = |document: &mut Arc<Document>, clusters: &[&str], value: u8| {
        let mut view = join(document, clusters);
        view.declare("r", &value).unwrap();
        document.clone_from(view.document());
    };
    let (mut previous, mut current) = (Arc::<Document>::default(), Arc::<Document>::default());
    for clusters in [["a", "b", "c"], ["b", "a", "c"], ["c", "a", "b"]] {
        declare(&mut previous, &clusters, 1);
    }
    let values = |document: &Document| {
        let mut filled = document.clone();
        filled.fill_undeclared(&previous, "r");
        let view = view_of(&Arc::new(filled), &["a", "b", "c"], &[]);
        json!(view.declarations::<u8>("r").unwrap())
    };
    assert_eq!(values(&current), json!({ "a": 1, "b": 1, "c": 1 }));
    declare(&mut current, &["a", "b"], 2);
    join(&mut current, &["b", "a"]);
    assert_eq!(values(&current), json!({ "a": 2, "b": 1, "c": 1 }));
    declare(&mut current, &["b", "a"], 2);
    assert_eq!(values(&current), json!({ "a": 2, "b": 2 }));
}
