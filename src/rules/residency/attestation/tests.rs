//! Tests the findings that are derived from a store's evidence. `chains` tests the hash chain.

mod chains;

use serde_json::json;

use super::evaluate::evaluate_evidence;
use super::evidence::{ObservedEndpoint, ObservedVolume, ReplicationReport, StoreEvidence};
use super::*;
use crate::residency::violations::Requirement;
use crate::residency::{NodeFacts, ResidencyPermissions};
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
fn attest(standby: &[&str], modify: impl FnOnce(&mut StoreEvidence<'_>)) -> AttestationContent {
    let regions = [region("us-west"), region("us-east"), region("eu-central")];
    let policy = policy(standby);
    let permissions = ResidencyPermissions::resolve(&policy, &regions);
    let nodes = [
        node("w1", "us-west"),
        node("e1", "us-east"),
        node("c1", "eu-central"),
    ];
    let pinned_to = |name: &str| {
        Ok(Some(vec![vec![Requirement {
            key: labels::NODE_HOSTNAME.into(),
            operator: "In".into(),
            values: vec![name.into()],
        }]]))
    };
    let volume = |n: u32, node: &str| ObservedVolume {
        pvc: format!("s-{n}"),
        volume: format!("pv-{n}"),
        affinity: pinned_to(node),
    };
    let mut evidence = StoreEvidence {
        store: "s",
        deleting: false,
        policy: Ok((&policy, &permissions)),
        regions: regions.iter().collect(),
        nodes: &nodes,
        primary: Some("s-1"),
        single_instance: false,
        bound_pods: vec![("s-1".into(), "w1".into()), ("s-2".into(), "e1".into())],
        volumes: vec![volume(1, "w1"), volume(2, "e1")],
        restored: None,
        reports: [
            (
                "s-1".to_owned(),
                Ok(ReplicationReport {
                    clients: Some(["s-2".to_owned()].into()),
                    slots: [("s_2".to_owned(), true)].into(),
                }),
            ),
            ("s-2".to_owned(), Ok(ReplicationReport::default())),
        ]
        .into(),
        endpoints: vec![ObservedEndpoint {
            slice: "s-rw".into(),
            address: "10.0.0.1".into(),
            pod: Some("s-1".into()),
        }],
    };
    modify(&mut evidence);
    evaluate_evidence(&evidence)
}

fn compliant_content() -> AttestationContent {
    attest(&["us-west", "us-east"], |_| {})
}

fn finding(content: &AttestationContent, kind: AttestedKind, name: &str) -> AttestedFinding {
    let found = content
        .findings
        .iter()
        .find(|f| f.kind == kind && f.name == name);
    found
        .unwrap_or_else(|| panic!("{kind} {name} in {:#?}", content.findings))
        .clone()
}

#[test]
fn compliant_store_is_within_and_findings_have_evidence() {
    let content = compliant_content();
    assert_eq!(content.verdict, ResidencyVerdict::Within);
    assert_eq!(content.findings.len(), 7, "{:#?}", content.findings);
    assert!(
        content
            .findings
            .iter()
            .all(|f| f.verdict == ResidencyVerdict::Within
                && !f.observed.is_empty()
                && f.place.region.is_some())
    );
    let copy = finding(&content, AttestedKind::Instance, "s-1");
    let observations: Vec<String> = copy.observed.iter().map(ToString::to_string).collect();
    assert_eq!(
        observations,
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
    assert!(content.unobserved.iter().all(|u| u.out_of_scope));
}

/// An auditor must not conclude that no other component handles the data.
#[test]
fn workers_and_gateways_are_listed_as_not_covered() {
    for unobserved in compliant_content().unobserved {
        if [AttestedKind::Worker, AttestedKind::Gateway].contains(&unobserved.kind) {
            assert!(
                unobserved
                    .reason
                    .starts_with("not covered by this attestation"),
                "{unobserved:?}"
            );
        }
    }
}

#[test]
fn violation_reason_matches_policy_error() {
    let content = attest(&["us-west"], |_| {});
    assert_eq!(content.verdict, ResidencyVerdict::Outside);
    for (kind, name) in [
        (AttestedKind::Instance, "s-2"),
        (AttestedKind::Volume, "s-2"),
        (AttestedKind::Standby, "s-1 to s-2"),
        (AttestedKind::ReplicationSlot, "s_2 on s-1"),
    ] {
        let found = finding(&content, kind, name);
        assert_eq!(found.verdict, ResidencyVerdict::Outside, "{kind}");
        assert_eq!(
            found.reason.unwrap(),
            "region us-east is not permitted for Standby by ResidencyPolicy records (basis Contract: Annex 2); permitted for Standby: us-west"
        );
    }
    assert_eq!(
        finding(&content, AttestedKind::Instance, "s-1").verdict,
        ResidencyVerdict::Within
    );
}

#[test]
fn uncertain_evidence_is_never_within() {
    let permitted = ["us-west", "us-east"];
    let verdict = |modify: fn(&mut StoreEvidence<'_>)| attest(&permitted, modify).verdict;
    // A node that is unknown, or is in a forbidden region.
    assert_eq!(
        verdict(|e| e.bound_pods[1].1 = "x".into()),
        ResidencyVerdict::Unknown
    );
    let misplaced = attest(&permitted, |e| e.bound_pods[1].1 = "c1".into());
    assert_eq!(misplaced.verdict, ResidencyVerdict::Outside);
    // A volume without a known node affinity.
    assert_eq!(
        verdict(|e| e.volumes[1].affinity = Ok(None)),
        ResidencyVerdict::Unknown
    );
    assert_eq!(
        verdict(|e| e.volumes[1].affinity = Err("could not be read".into())),
        ResidencyVerdict::Unknown
    );
    // An unresponsive instance, and a primary that does not report its replication clients.
    assert_eq!(
        verdict(|e| {
            e.reports
                .insert("s-1".into(), Err("did not respond".into()));
        }),
        ResidencyVerdict::Unknown
    );
    assert_eq!(
        verdict(|e| {
            e.reports
                .insert("s-1".into(), Ok(ReplicationReport::default()));
        }),
        ResidencyVerdict::Unknown
    );
    assert_eq!(
        verdict(|e| e.policy = Err("it does not exist".into())),
        ResidencyVerdict::Unknown
    );
}

#[test]
fn volume_verdict_covers_every_node_that_reaches_it() {
    let permitted = ["us-west", "us-east"];
    let set_affinity = |e: &mut StoreEvidence<'_>, key: &str, values: &[&str]| {
        e.volumes[1].affinity = Ok(Some(vec![vec![Requirement {
            key: key.into(),
            operator: "In".into(),
            values: values.iter().map(|&v| v.to_owned()).collect(),
        }]]));
    };
    let found = |content: &AttestationContent| finding(content, AttestedKind::Volume, "s-2");
    let both = found(&attest(&permitted, |e| {
        set_affinity(e, labels::NODE_TOPOLOGY_REGION, &["us-west", "us-east"]);
    }));
    assert_eq!(
        (both.verdict, both.place.region),
        (ResidencyVerdict::Within, None)
    );
    let out_of_policy = found(&attest(&permitted, |e| {
        set_affinity(e, labels::NODE_ZONE, &["a"]);
    }));
    assert_eq!(out_of_policy.verdict, ResidencyVerdict::Outside);
    let unreachable = found(&attest(&permitted, |e| {
        set_affinity(e, labels::NODE_ZONE, &["z"]);
    }));
    assert_eq!(unreachable.verdict, ResidencyVerdict::Unknown);
    let unsupported = found(&attest(&permitted, |e| {
        set_affinity(e, labels::NODE_ZONE, &["1"]);
        if let Ok(Some(terms)) = &mut e.volumes[1].affinity {
            terms[0][0].operator = "Gt".into();
        }
    }));
    assert_eq!(unsupported.verdict, ResidencyVerdict::Unknown);
}

#[test]
fn unknown_client_is_outside_and_pseudonymized() {
    let content = attest(&["us-west", "us-east"], |e| {
        let report = ReplicationReport {
            clients: Some(["jane_doe".to_owned()].into()),
            slots: [("jane_doe".to_owned(), true), ("s_7".to_owned(), false)].into(),
        };
        e.reports.insert("s-1".into(), Ok(report));
        e.endpoints[0].pod = None;
    });
    assert_eq!(content.verdict, ResidencyVerdict::Outside);
    let text = serde_json::to_string(&content).unwrap();
    assert!(
        !text.contains("jane") && !text.contains("10.0.0.1"),
        "{text}"
    );
    let violations = content
        .findings
        .iter()
        .filter(|f| f.verdict == ResidencyVerdict::Outside);
    let kinds: Vec<AttestedKind> = violations.map(|f| f.kind).collect();
    assert_eq!(
        kinds,
        [
            AttestedKind::Standby,
            AttestedKind::ReplicationSlot,
            AttestedKind::Endpoint
        ]
    );
    // An inactive slot of an instance without a pod carries no data.
    let inactive = finding(&content, AttestedKind::ReplicationSlot, "s_7 on s-1");
    assert_eq!(
        (inactive.verdict, inactive.place.leads_to.as_deref()),
        (ResidencyVerdict::Within, Some("s-7"))
    );
}

/// The store's own backups must not be reported as a leak, or auditors would overlook a real one.
#[test]
fn archive_slot_is_within_unless_active() {
    let verdict_with_slot = |active: bool| {
        let content = attest(&["us-west", "us-east"], |e| {
            for report in e.reports.values_mut().flatten() {
                let slot = ("domicile_archive".to_owned(), active);
                report.slots.extend([slot]);
            }
        });
        let found = finding(
            &content,
            AttestedKind::ReplicationSlot,
            "domicile_archive on s-1",
        );
        assert_eq!(found.verdict, content.verdict);
        content.verdict
    };
    assert_eq!(verdict_with_slot(false), ResidencyVerdict::Within);
    assert_eq!(verdict_with_slot(true), ResidencyVerdict::Outside);
}

/// After a scale-down, the standby's pod may still be running, and its volume remains.
#[test]
fn leftover_copy_is_evaluated_in_its_former_role() {
    let reduced = |standby: &[&str], primary: &'static str| {
        attest(standby, |e| {
            e.single_instance = true;
            e.primary = Some(primary);
        })
    };
    let content = reduced(&["us-west", "us-east"], "s-1");
    assert_eq!(content.verdict, ResidencyVerdict::Within, "{content:#?}");
    let leftover = finding(&content, AttestedKind::Volume, "s-2");
    assert_eq!(leftover.data, Some(Data::Standby));
    // The region is permitted for neither role.
    let content = reduced(&["us-west"], "s-1");
    assert_eq!(
        finding(&content, AttestedKind::Volume, "s-2").verdict,
        ResidencyVerdict::Outside
    );
    // A single-instance store has moved, under a policy that permits no standbys.
    let content = reduced(&[], "s-3");
    let leftover = finding(&content, AttestedKind::Volume, "s-1");
    assert_eq!(
        (leftover.verdict, leftover.data),
        (ResidencyVerdict::Within, Some(Data::Primary))
    );
}
