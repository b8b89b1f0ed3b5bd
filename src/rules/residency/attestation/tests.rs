//! Tests the findings that are derived from a store's evidence. `chains` tests the hash chain.

mod chains;

use serde_json::json;

use super::evidence::{EndpointSeen, Evidence, InstanceReport, VolumeSeen};
use super::judge::judge;
use super::*;
use crate::residency::violations::Requirement;
use crate::residency::{NodeFacts, Permissions};
use domicile_api::region::{NodeCriteria, RegionSpec};
use domicile_api::{Region, ResidencyPolicy, labels};

fn region(name: &str) -> Region {
    Region::new(
        name,
        RegionSpec {
            buckets: None,
            jurisdictions: vec!["US".into()],
            nodes: NodeCriteria {
                labels: [(labels::NODE_TOPOLOGY_REGION.to_owned(), name.to_owned())].into(),
                provider_id_prefix: Some(format!("cloud://{name}")),
                ..NodeCriteria::default()
            },
        },
    )
}

fn node(name: &str, region: &str) -> NodeFacts {
    NodeFacts {
        name: name.into(),
        labels: [
            (labels::NODE_TOPOLOGY_REGION, region),
            (labels::NODE_ZONE, "a"),
            (labels::NODE_REGION, region),
            (labels::NODE_HOSTNAME, name),
        ]
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .into(),
        provider_id: Some(format!("cloud://{region}/{name}")),
        usable: true,
    }
}

fn policy(standby: &[&str]) -> ResidencyPolicy {
    let spec = json!({
        "basis": "Contract", "citation": "Annex 2",
        "permits": [{ "data": "Primary", "regions": ["us-west"] }, { "data": "Standby", "regions": standby }],
    });
    let mut policy = ResidencyPolicy::new("records", serde_json::from_value(spec).unwrap());
    policy.metadata.generation = Some(3);
    policy.metadata.uid = Some("p".into());
    policy
}

/// Evaluates a healthy two-instance store, with standbys permitted in `standby`, after applying
/// `modify` to its evidence.
fn seen(standby: &[&str], spoil: impl FnOnce(&mut Evidence<'_>)) -> Content {
    let regions = [region("us-west"), region("us-east"), region("eu-central")];
    let policy = policy(standby);
    let permissions = Permissions::resolve(&policy, &regions);
    let nodes = [
        node("w1", "us-west"),
        node("e1", "us-east"),
        node("c1", "eu-central"),
    ];
    let on = |name: &str| {
        Ok(Some(vec![vec![Requirement {
            key: labels::NODE_HOSTNAME.into(),
            operator: "In".into(),
            values: vec![name.into()],
        }]]))
    };
    let volume = |n: u32, node: &str| VolumeSeen {
        claim: format!("s-{n}"),
        volume: format!("pv-{n}"),
        affinity: on(node),
    };
    let mut evidence = Evidence {
        store: "s",
        deleting: false,
        policy: Ok((&policy, &permissions)),
        regions: regions.iter().collect(),
        nodes: &nodes,
        primary: Some("s-1"),
        alone: false,
        bound: vec![("s-1".into(), "w1".into()), ("s-2".into(), "e1".into())],
        volumes: vec![volume(1, "w1"), volume(2, "e1")],
        restored: None,
        reports: [
            (
                "s-1".to_owned(),
                Ok(InstanceReport {
                    streams: Some(["s-2".to_owned()].into()),
                    slots: [("s_2".to_owned(), true)].into(),
                }),
            ),
            ("s-2".to_owned(), Ok(InstanceReport::default())),
        ]
        .into(),
        endpoints: vec![EndpointSeen {
            slice: "s-rw".into(),
            address: "10.0.0.1".into(),
            pod: Some("s-1".into()),
        }],
    };
    spoil(&mut evidence);
    judge(&evidence)
}

fn good() -> Content {
    seen(&["us-west", "us-east"], |_| {})
}

fn of(content: &Content, kind: AttestedKind, name: &str) -> AttestedFinding {
    let found = content
        .findings
        .iter()
        .find(|f| f.kind == kind && f.name == name);
    found
        .unwrap_or_else(|| panic!("{kind} {name} in {:#?}", content.findings))
        .clone()
}

#[test]
fn a_store_as_it_should_be_is_within_and_every_claim_has_its_observation() {
    let content = good();
    assert_eq!(content.verdict, AttestedStanding::Within);
    assert_eq!(content.findings.len(), 7, "{:#?}", content.findings);
    assert!(
        content
            .findings
            .iter()
            .all(|f| f.verdict == AttestedStanding::Within
                && !f.observed.is_empty()
                && f.place.region.is_some())
    );
    let copy = of(&content, AttestedKind::Instance, "s-1");
    let words: Vec<String> = copy.observed.iter().map(ToString::to_string).collect();
    assert_eq!(
        words,
        [
            "pod s-1 is bound to node w1",
            "label topology.kubernetes.io/region=us-west of node w1",
            "label topology.kubernetes.io/zone=a of node w1",
            "verified region label node-restriction.kubernetes.io/domicile-region=us-west of node w1",
            "providerID cloud://us-west/w1 of node w1",
        ]
    );
    let policy = content.policy.unwrap();
    assert_eq!((policy.name.as_str(), policy.generation), ("records", 3));
    let names: Vec<&str> = content.regions.iter().map(|r| r.name.as_str()).collect();
    assert_eq!(names, ["us-east", "us-west"]);
    assert!(content.unobserved.iter().all(|u| u.standing));
}

/// An auditor must not conclude that no other component handles the data.
#[test]
fn that_nobody_looked_is_no_word_of_absence() {
    for unobserved in good().unobserved {
        if [AttestedKind::Worker, AttestedKind::Gateway].contains(&unobserved.kind) {
            assert!(
                unobserved
                    .why
                    .starts_with("not covered by this attestation"),
                "{unobserved:?}"
            );
        }
    }
}

#[test]
fn what_is_outside_is_said_in_the_words_of_a_refusal() {
    let content = seen(&["us-west"], |_| {});
    assert_eq!(content.verdict, AttestedStanding::Outside);
    for (kind, name) in [
        (AttestedKind::Instance, "s-2"),
        (AttestedKind::Volume, "s-2"),
        (AttestedKind::Standby, "s-1 to s-2"),
        (AttestedKind::ReplicationSlot, "s_2 on s-1"),
    ] {
        let found = of(&content, kind, name);
        assert_eq!(found.verdict, AttestedStanding::Outside, "{kind}");
        assert_eq!(
            found.because.unwrap(),
            "region us-east is not permitted for Standby by ResidencyPolicy records (basis Contract: Annex 2); permitted for Standby: us-west"
        );
    }
    assert_eq!(
        of(&content, AttestedKind::Instance, "s-1").verdict,
        AttestedStanding::Within
    );
}

#[test]
fn doubt_is_never_within() {
    let all = ["us-west", "us-east"];
    let verdict = |spoil: fn(&mut Evidence<'_>)| seen(&all, spoil).verdict;
    // A node that is unknown, or is in a forbidden region.
    assert_eq!(
        verdict(|e| e.bound[1].1 = "x".into()),
        AttestedStanding::Unknown
    );
    let lying = seen(&all, |e| e.bound[1].1 = "c1".into());
    assert_eq!(lying.verdict, AttestedStanding::Outside);
    // A volume without a known node affinity.
    assert_eq!(
        verdict(|e| e.volumes[1].affinity = Ok(None)),
        AttestedStanding::Unknown
    );
    assert_eq!(
        verdict(|e| e.volumes[1].affinity = Err("could not be read".into())),
        AttestedStanding::Unknown
    );
    // An unresponsive instance, and a primary that does not report its replication clients.
    assert_eq!(
        verdict(|e| {
            e.reports.insert("s-1".into(), Err("did not answer".into()));
        }),
        AttestedStanding::Unknown
    );
    assert_eq!(
        verdict(|e| {
            e.reports
                .insert("s-1".into(), Ok(InstanceReport::default()));
        }),
        AttestedStanding::Unknown
    );
    assert_eq!(
        verdict(|e| e.policy = Err("it does not exist".into())),
        AttestedStanding::Unknown
    );
}

#[test]
fn a_volume_is_where_every_node_is_that_reaches_it() {
    let all = ["us-west", "us-east"];
    let zone = |e: &mut Evidence<'_>, key: &str, values: &[&str]| {
        e.volumes[1].affinity = Ok(Some(vec![vec![Requirement {
            key: key.into(),
            operator: "In".into(),
            values: values.iter().map(|&v| v.to_owned()).collect(),
        }]]));
    };
    let found = |content: &Content| of(content, AttestedKind::Volume, "s-2");
    let both = found(&seen(&all, |e| {
        zone(e, labels::NODE_TOPOLOGY_REGION, &["us-west", "us-east"]);
    }));
    assert_eq!(
        (both.verdict, both.place.region),
        (AttestedStanding::Within, None)
    );
    let abroad = found(&seen(&all, |e| zone(e, labels::NODE_ZONE, &["a"])));
    assert_eq!(abroad.verdict, AttestedStanding::Outside);
    let nowhere = found(&seen(&all, |e| zone(e, labels::NODE_ZONE, &["z"])));
    assert_eq!(nowhere.verdict, AttestedStanding::Unknown);
    let odd = found(&seen(&all, |e| {
        zone(e, labels::NODE_ZONE, &["1"]);
        if let Ok(Some(terms)) = &mut e.volumes[1].affinity {
            terms[0][0].operator = "Gt".into();
        }
    }));
    assert_eq!(odd.verdict, AttestedStanding::Unknown);
}

#[test]
fn a_stranger_is_outside_and_its_name_is_not_told() {
    let content = seen(&["us-west", "us-east"], |e| {
        let report = InstanceReport {
            streams: Some(["jane_doe".to_owned()].into()),
            slots: [("jane_doe".to_owned(), true), ("s_7".to_owned(), false)].into(),
        };
        e.reports.insert("s-1".into(), Ok(report));
        e.endpoints[0].pod = None;
    });
    assert_eq!(content.verdict, AttestedStanding::Outside);
    let text = serde_json::to_string(&content).unwrap();
    assert!(
        !text.contains("jane") && !text.contains("10.0.0.1"),
        "{text}"
    );
    let strange = content
        .findings
        .iter()
        .filter(|f| f.verdict == AttestedStanding::Outside);
    let kinds: Vec<AttestedKind> = strange.map(|f| f.kind).collect();
    assert_eq!(
        kinds,
        [
            AttestedKind::Standby,
            AttestedKind::ReplicationSlot,
            AttestedKind::Endpoint
        ]
    );
    // An inactive slot of an instance without a pod carries no data.
    let idle = of(&content, AttestedKind::ReplicationSlot, "s_7 on s-1");
    assert_eq!(
        (idle.verdict, idle.place.leads_to.as_deref()),
        (AttestedStanding::Within, Some("s-7"))
    );
}

/// The store's own backups must not be reported as a leak, or auditors would overlook a real one.
#[test]
fn the_slot_that_keeps_the_log_for_the_bucket_is_no_strangers_unless_somebody_streams_by_it() {
    let kept = |active: bool| {
        let content = seen(&["us-west", "us-east"], |e| {
            for report in e.reports.values_mut().flatten() {
                let slot = ("domicile_archive".to_owned(), active);
                report.slots.extend([slot]);
            }
        });
        let found = of(
            &content,
            AttestedKind::ReplicationSlot,
            "domicile_archive on s-1",
        );
        assert_eq!(found.verdict, content.verdict);
        content.verdict
    };
    assert_eq!(kept(false), AttestedStanding::Within);
    assert_eq!(kept(true), AttestedStanding::Outside);
}

/// After a scale-down, the standby's pod may still be running, and its volume remains.
#[test]
fn what_is_left_of_a_store_that_was_made_smaller_is_judged_as_what_it_was() {
    let reduced = |standby: &[&str], primary: &'static str| {
        seen(standby, |e| {
            e.alone = true;
            e.primary = Some(primary);
        })
    };
    let content = reduced(&["us-west", "us-east"], "s-1");
    assert_eq!(content.verdict, AttestedStanding::Within, "{content:#?}");
    let left = of(&content, AttestedKind::Volume, "s-2");
    assert_eq!(left.data, Some(Data::Standby));
    // The region is permitted for neither role.
    let content = reduced(&["us-west"], "s-1");
    assert_eq!(
        of(&content, AttestedKind::Volume, "s-2").verdict,
        AttestedStanding::Outside
    );
    // A single-instance store has moved, under a policy that permits no standbys.
    let content = reduced(&[], "s-3");
    let left = of(&content, AttestedKind::Volume, "s-1");
    assert_eq!(
        (left.verdict, left.data),
        (AttestedStanding::Within, Some(Data::Primary))
    );
}
