//! Tests that pods run only in permitted regions, however policies, Regions and nodes change.

use super::*;

#[test]
fn forbidden_region_stalls_workflow_and_creates_nothing() {
    let mut cluster = FakeCluster::new(&[("us-west", 1), ("eu-central", 1)]);
    cluster.settle();
    assert!(cluster.observed.children.is_empty() && cluster.observed.keys.is_none());
    let (status, reason, message) = cluster.condition(conditions::STALLED);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("True", reasons::REGION_NOT_PERMITTED)
    );
    assert_eq!(
        message,
        "region eu-central is not permitted for Worker by ResidencyPolicy records (basis Policy: Records policy 12); permitted for Worker: us-east, us-west"
    );
    let mut cluster = sample_cluster();
    cluster.observed.policy = Some(policy(&[], &["us-west", "us-east"]));
    cluster.settle();
    assert!(cluster.observed.children.is_empty());
    let message = cluster.condition(conditions::STALLED).2;
    assert!(
        message.contains("does not permit Gateway in any existing Region"),
        "{message}"
    );
}

#[test]
fn policy_change_fences_only_violating_pods_after_grace_period() {
    let mut cluster = settled_cluster();
    let before = cluster.pod_placements().len();
    cluster.observed.policy = Some(policy(&["us-west"], &["us-west"]));
    cluster.settle();
    assert_eq!(cluster.pod_placements().len(), before, "no pod has moved");
    let (status, reason, _) = cluster.condition(conditions::RESIDENT);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::RULES_CHANGED)
    );
    cluster.now += EnforcementLimits::default().grace;
    let steps = cluster.planned_steps();
    assert!(
        steps
            .iter()
            .any(|s| s.starts_with("fence pod consumers-rights-worker-us-east"))
    );
    cluster.settle();
    let workers: Vec<String> = cluster
        .pod_placements()
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    assert!(
        !workers.iter().any(|n| n.contains("us-east")),
        "{workers:?}"
    );
    assert!(
        cluster
            .pod_placements()
            .iter()
            .all(|(_, node)| node.as_deref() == Some("w1"))
    );
    assert_eq!(
        cluster.observed.pods.len(),
        4,
        "two gateways and two workers"
    );
    assert_eq!(
        cluster.condition(conditions::STALLED).1,
        reasons::REGION_NOT_PERMITTED
    );
}

/// Permits gateways in `gateway`, and exports only in `export`.
fn restrict_exports(cluster: &mut FakeCluster, gateway: &[&str], export: &str) {
    let mut restricted = Arc::unwrap_or_clone(policy(gateway, &["us-west", "us-east"]));
    let permit = serde_json::from_value(json!({ "data": "Export", "regions": [export] }));
    restricted.spec.permits.push(permit.unwrap());
    cluster.observed.policy = Some(Arc::new(restricted));
    cluster.settle();
    cluster.now += EnforcementLimits::default().grace * 2;
    cluster.settle();
}

fn gateway_nodes(cluster: &FakeCluster) -> Vec<String> {
    let pods = cluster.pod_placements().into_iter();
    let gateways = pods.filter(|(name, _)| name.contains("gateway"));
    gateways.filter_map(|(_, node)| node).collect()
}

#[test]
fn gateways_run_only_where_exports_are_permitted() {
    let mut cluster = settled_cluster();
    for (region, node) in [("us-east", "e1"), ("us-west", "w1")] {
        restrict_exports(&mut cluster, &["us-west", "us-east"], region);
        assert_eq!(gateway_nodes(&cluster), [node, node]);
        assert_eq!(cluster.condition(conditions::RESIDENT).0, "True");
        assert_eq!(cluster.condition(conditions::READY).0, "True");
    }
}

#[test]
fn export_permit_that_excludes_all_gateways_stalls_but_stops_none() {
    let mut cluster = settled_cluster();
    let before = gateway_nodes(&cluster);
    restrict_exports(&mut cluster, &["us-west", "us-east"], "eu-central");
    assert!(!before.is_empty() && gateway_nodes(&cluster) == before);
    let (status, _, message) = cluster.condition(conditions::RESIDENT);
    assert_eq!(status, "False");
    assert!(message.contains("is not permitted for Export"), "{message}");
    let message = cluster.condition(conditions::STALLED).2;
    assert!(message.contains("both Gateway and Export"), "{message}");

    restrict_exports(&mut cluster, &["us-west", "us-east", "later"], "later");
    assert_eq!(gateway_nodes(&cluster), before, "the Region is undefined");

    let mut new = sample_cluster();
    restrict_exports(&mut new, &["us-west"], "us-east");
    assert!(new.observed.children.is_empty());
}

#[test]
fn gateways_and_desks_refuse_exports_while_no_region_permits_both() {
    let mut cluster = sample_cluster();
    cluster.update_workflow(|w| w.spec.desk = serde_json::from_str("{}").unwrap());
    cluster.settle();
    for (export, refuses) in [("eu-central", true), ("us-east", false)] {
        restrict_exports(&mut cluster, &["us-west", "us-east"], export);
        for name in [names::gateway("consumers"), names::desk("consumers")] {
            let deployment = &cluster.observed.children[&(ChildKind::Deployment, name)];
            let pod = deployment.data["spec"]["template"].to_string();
            assert_eq!(pod.contains("--no-exports"), refuses, "{pod}");
            assert!(!pod.contains("--no-new-requests"), "{pod}");
        }
        // Simulate the rollout.
        cluster.observed.pods.clear();
        cluster.tick();
        cluster.settle();
        assert!(cluster.has_frontends());
        assert_eq!(cluster.condition(conditions::RESIDENT).0, "True");
        assert_eq!(cluster.condition(conditions::STALLED).0 == "True", refuses);
    }
}

#[test]
fn fences_pods_on_node_that_changes_region() {
    let mut cluster = settled_cluster();
    cluster.observed.nodes.push(node("w2", "us-west"));
    for node in cluster.observed.nodes.iter_mut() {
        if node.name == "w1" {
            *node = fake_cluster::node("w1", "eu-central");
        }
    }
    let steps: Vec<Step> = cluster.plan().steps;
    let stopped = steps.iter().filter(|s| matches!(s, Step::Fence { .. }));
    assert!(stopped.count() >= 2);
    let plan = cluster.plan();
    cluster.write_status(&plan);
    let (status, _, message) = cluster.condition(conditions::RESIDENT);
    assert_eq!(status, "False");
    assert!(
        message.contains("is on node w1: region eu-central"),
        "{message}"
    );
    cluster.settle();
    assert!(
        cluster
            .pod_placements()
            .iter()
            .all(|(_, n)| n.as_deref() != Some("w1"))
    );
    assert!(!cluster.events.is_empty());
    assert_eq!(cluster.condition(conditions::RESIDENT).0, "True");
}

/// Deleting or mistyping a Region does not move any node.
#[test]
fn temporarily_missing_region_stops_no_pods() {
    let mut cluster = settled_cluster();
    let before = cluster.snapshot();
    let regions = std::mem::take(&mut cluster.observed.regions);
    cluster.settle();
    cluster.now += EnforcementLimits::default().grace * 3;
    cluster.settle();
    assert_eq!(cluster.condition(conditions::RESIDENT).0, "Unknown");
    cluster.observed.regions = regions;
    cluster.settle();
    assert_eq!(cluster.snapshot(), before);
    assert_eq!(cluster.condition(conditions::READY).0, "True");
}

const REGIONS: [&str; 3] = ["eu-central", "us-east", "us-west"];

fn region_subset() -> impl Strategy<Value = Vec<&'static str>> {
    prop::sample::subsequence(REGIONS.to_vec(), 0..=3)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    /// For any sequence of policies, pools and node labels, once the grace period has expired,
    /// every pod runs in a region permitted for its data kind, and every Deployment selects only
    /// permitted regions.
    #[test]
    fn pods_always_end_up_in_permitted_regions(
        policies in prop::collection::vec((region_subset(), region_subset()), 1..4),
        pools in prop::sample::subsequence(REGIONS.to_vec(), 1..=3),
        moves in prop::collection::vec((0usize..3, 0usize..3), 0..4),
    ) {
        let pools: Vec<(&str, i32)> = pools.into_iter().map(|r| (r, 1)).collect();
        let mut cluster = FakeCluster::new(&pools);
        let mut moves = moves.into_iter();
        for (gateways, workers) in policies {
            cluster.observed.policy = Some(policy(&gateways, &workers));
            cluster.settle();
            cluster.now += EnforcementLimits::default().grace;
            cluster.settle();
            check_residency(&cluster)?;
            if let Some((n, region)) = moves.next() {
                let name = cluster.observed.nodes[n].name.clone();
                cluster.observed.nodes[n] = node(&name, REGIONS[region]);
                cluster.settle();
                cluster.now += EnforcementLimits::default().grace;
                cluster.settle();
                check_residency(&cluster)?;
            }
        }
    }
}

fn check_residency(cluster: &FakeCluster) -> Result<(), TestCaseError> {
    let permissions = ResidencyPermissions::resolve(
        cluster.observed.policy.as_ref().unwrap(),
        cluster.observed.regions.iter().map(AsRef::as_ref),
    );
    let data = |labels: &BTreeMap<String, String>| match labels[labels::COMPONENT].as_str() {
        "gateway" => Data::Gateway,
        _ => Data::Worker,
    };
    for pod in &cluster.observed.pods {
        let Some(node_name) = pod.spec.as_ref().and_then(|s| s.node_name.clone()) else {
            continue;
        };
        let node = cluster
            .observed
            .nodes
            .iter()
            .find(|n| n.name == node_name)
            .unwrap();
        let regions = cluster.observed.regions.iter().map(AsRef::as_ref);
        let RegionMatch::Unique(region) = locate_node(node, regions) else {
            return Err(TestCaseError::fail("the node is in no region"));
        };
        prop_assert!(
            permissions.permits(data(pod.labels()), &region),
            "{} in {region}",
            pod.name_any()
        );
    }
    for ((kind, name), object) in &cluster.observed.children {
        if *kind != ChildKind::Deployment {
            continue;
        }
        let pod = &object.data["spec"]["template"]["spec"];
        let terms = &pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
            ["nodeSelectorTerms"];
        let terms = terms.as_array().unwrap();
        prop_assert!(!terms.is_empty(), "{name} may be anywhere");
        for term in terms {
            let expressions = term["matchExpressions"].as_array().unwrap();
            prop_assert_eq!(&expressions[0]["key"], labels::NODE_REGION);
            // The region comes from the verified region label or, in a term without it, from the
            // Region's own node label.
            let first_value = expressions.iter().find_map(|e| e["values"][0].as_str());
            let region = first_value.unwrap();
            prop_assert!(
                permissions.permits(data(object.labels()), region),
                "{name} asks for {region}"
            );
        }
    }
    Ok(())
}
