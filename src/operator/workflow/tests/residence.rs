//! Tests that pods run only in permitted regions, however policies, Regions and nodes change.

use super::*;

#[test]
fn a_forbidden_region_is_refused_in_words_and_nothing_is_made() {
    let mut world = World::new(&[("us-west", 1), ("eu-central", 1)]);
    world.settle();
    assert!(world.seen.children.is_empty() && world.seen.keys.is_none());
    let (status, reason, message) = world.condition(conditions::STALLED);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("True", reasons::REGION_NOT_PERMITTED)
    );
    assert_eq!(
        message,
        "region eu-central is not permitted for Worker by ResidencyPolicy records (basis Policy: Records policy 12); permitted for Worker: us-east, us-west"
    );
    let mut world = sample();
    world.seen.policy = Some(policy(&[], &["us-west", "us-east"]));
    world.settle();
    assert!(world.seen.children.is_empty());
    let message = world.condition(conditions::STALLED).2;
    assert!(
        message.contains("does not permit Gateway in any existing Region"),
        "{message}"
    );
}

#[test]
fn what_becomes_unlawful_is_stopped_after_a_while_and_the_rest_runs_on() {
    let mut world = settled();
    let before = world.pods().len();
    world.seen.policy = Some(policy(&["us-west"], &["us-west"]));
    world.settle();
    assert_eq!(world.pods().len(), before, "no pod has moved");
    let (status, reason, _) = world.condition(conditions::RESIDENT);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::RULES_CHANGED)
    );
    world.now += Forbearance::default().grace;
    let steps = world.steps();
    assert!(
        steps
            .iter()
            .any(|s| s.starts_with("fence pod consumers-rights-worker-us-east"))
    );
    world.settle();
    let workers: Vec<String> = world.pods().into_iter().map(|(name, _)| name).collect();
    assert!(
        !workers.iter().any(|n| n.contains("us-east")),
        "{workers:?}"
    );
    assert!(
        world
            .pods()
            .iter()
            .all(|(_, node)| node.as_deref() == Some("w1"))
    );
    assert_eq!(world.seen.pods.len(), 4, "two gateways and two workers");
    assert_eq!(
        world.condition(conditions::STALLED).1,
        reasons::REGION_NOT_PERMITTED
    );
}

#[test]
fn a_node_that_leaves_its_region_is_left() {
    let mut world = settled();
    world.seen.nodes.push(node("w2", "us-west"));
    for node in &mut world.seen.nodes {
        if node.name == "w1" {
            *node = world::node("w1", "eu-central");
        }
    }
    let words: Vec<Step> = world.plan().steps;
    let stopped = words.iter().filter(|s| matches!(s, Step::Fence { .. }));
    assert!(stopped.count() >= 2);
    let plan = world.plan();
    world.say(&plan);
    let (status, _, message) = world.condition(conditions::RESIDENT);
    assert_eq!(status, "False");
    assert!(
        message.contains("is on node w1: region eu-central"),
        "{message}"
    );
    world.settle();
    assert!(world.pods().iter().all(|(_, n)| n.as_deref() != Some("w1")));
    assert!(!world.told.is_empty());
    assert_eq!(world.condition(conditions::RESIDENT).0, "True");
}

/// Deleting or mistyping a Region does not move any node.
#[test]
fn a_region_that_is_gone_stops_nothing_and_is_forgotten_when_it_is_back() {
    let mut world = settled();
    let before = world.digest();
    let regions = std::mem::take(&mut world.seen.regions);
    world.settle();
    world.now += Forbearance::default().grace * 3;
    world.settle();
    assert_eq!(world.condition(conditions::RESIDENT).0, "Unknown");
    world.seen.regions = regions;
    world.settle();
    assert_eq!(world.digest(), before);
    assert_eq!(world.condition(conditions::READY).0, "True");
}

const REGIONS: [&str; 3] = ["eu-central", "us-east", "us-west"];

fn subset() -> impl Strategy<Value = Vec<&'static str>> {
    prop::sample::subsequence(REGIONS.to_vec(), 0..=3)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]
    /// For any sequence of policies, pools and node labels, once the grace period has expired,
    /// every pod runs in a region permitted for its data kind, and every Deployment selects only
    /// permitted regions.
    #[test]
    fn nothing_is_ever_where_it_may_not_be(
        laws in prop::collection::vec((subset(), subset()), 1..4),
        pools in prop::sample::subsequence(REGIONS.to_vec(), 1..=3),
        moves in prop::collection::vec((0usize..3, 0usize..3), 0..4),
    ) {
        let pools: Vec<(&str, i32)> = pools.into_iter().map(|r| (r, 1)).collect();
        let mut world = World::new(&pools);
        let mut moves = moves.into_iter();
        for (gateways, workers) in laws {
            world.seen.policy = Some(policy(&gateways, &workers));
            world.settle();
            world.now += Forbearance::default().grace;
            world.settle();
            check(&world)?;
            if let Some((n, region)) = moves.next() {
                let name = world.seen.nodes[n].name.clone();
                world.seen.nodes[n] = node(&name, REGIONS[region]);
                world.settle();
                world.now += Forbearance::default().grace;
                world.settle();
                check(&world)?;
            }
        }
    }
}

fn check(world: &World) -> Result<(), TestCaseError> {
    let permissions = Permissions::resolve(
        world.seen.policy.as_ref().unwrap(),
        world.seen.regions.iter().map(AsRef::as_ref),
    );
    let data = |labels: &BTreeMap<String, String>| match labels[labels::COMPONENT].as_str() {
        "gateway" => Data::Gateway,
        _ => Data::Worker,
    };
    for pod in &world.seen.pods {
        let Some(on) = pod.spec.as_ref().and_then(|s| s.node_name.clone()) else {
            continue;
        };
        let node = world.seen.nodes.iter().find(|n| n.name == on).unwrap();
        let regions = world.seen.regions.iter().map(AsRef::as_ref);
        let Whereabouts::In(region) = locate(node, regions) else {
            return Err(TestCaseError::fail("the node is in no region"));
        };
        prop_assert!(
            permissions.permits(data(pod.labels()), &region),
            "{} in {region}",
            pod.name_any()
        );
    }
    for ((kind, name), object) in &world.seen.children {
        if *kind != ChildKind::Deployment {
            continue;
        }
        let pod = &object.data["spec"]["template"]["spec"];
        let terms = &pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
            ["nodeSelectorTerms"];
        let terms = terms.as_array().unwrap();
        prop_assert!(!terms.is_empty(), "{name} may be anywhere");
        for term in terms {
            let all = term["matchExpressions"].as_array().unwrap();
            prop_assert_eq!(&all[0]["key"], labels::NODE_REGION);
            // The region comes from the verified region label or, in a term without it, from the
            // Region's own node label.
            let named = all.iter().find_map(|e| e["values"][0].as_str());
            let region = named.unwrap();
            prop_assert!(
                permissions.permits(data(object.labels()), region),
                "{name} asks for {region}"
            );
        }
    }
    Ok(())
}
