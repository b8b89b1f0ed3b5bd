//! Tests the conditions and attestations of a store that spans several Kubernetes clusters.

use super::*;
use crate::store::attest::evidence::attestation_content;
use crate::store::remote_clusters::is_remote;
use domicile_rules::residency::attestation::evidence::ReplicationReport;
use domicile_rules::residency::attestation::{AttestedKind, ResidencyVerdict};

/// Returns a ready store in us-east whose primary `consumers-1` is in us-west.
pub(super) fn ready_in_east() -> World {
    let mut east = world_in_cluster("us-east");
    report_remote_instances(&mut east, "consumers-1", true);
    east.settle();
    provision_load_balancers(&mut east);
    east.settle();
    assert_eq!(east.condition(READY).0, "True");
    east
}

#[test]
fn attestation_flags_replication_clients_unknown_to_all_clusters() {
    let east = ready_in_east();
    let verdicts = |client: &str| {
        let report = ReplicationReport {
            clients: Some([client.to_owned()].into()),
            ..ReplicationReport::default()
        };
        let attested = attestation_content(
            &east.observed,
            [("consumers-101".to_owned(), Ok(report))].into(),
        );
        let findings = attested.findings.into_iter();
        let standbys = findings.filter(|finding| finding.kind == AttestedKind::Standby);
        Vec::from_iter(standbys.map(|finding| finding.verdict))
    };
    assert_eq!(verdicts("consumers-201"), []);
    for foreign in ["pg_receivewal", "other-201", ""] {
        assert_eq!(verdicts(foreign), [ResidencyVerdict::Outside], "{foreign}");
        assert!(!is_remote(&east.observed.store, foreign));
    }
    // Named like an instance of a listed cluster, and of a cluster that does not exist.
    for lookalike in ["consumers-250", "consumers-901"] {
        assert_eq!(
            verdicts(lookalike),
            [ResidencyVerdict::Unknown],
            "{lookalike}"
        );
    }
}

#[test]
fn attestation_names_the_standbys_that_other_clusters_must_attest() {
    let east = ready_in_east();
    for (active, expected) in [
        (false, json!(["consumers-201"])),
        (true, json!(["consumers-1", "consumers-201"])),
    ] {
        let report = ReplicationReport {
            clients: Some(["consumers-201".to_owned()].into()),
            slots: [(domicile_api::names::replication_slot("consumers-1"), active)].into(),
        };
        let reports = [("consumers-101".to_owned(), Ok(report))].into();
        assert_eq!(
            json!(attestation_content(&east.observed, reports).scope),
            json!({ "cluster": "us-east", "otherClusters": ["eu-central", "us-west"], "remoteStandbys": expected })
        );
    }
}

#[test]
fn attestation_states_that_remote_endpoints_are_not_checked() {
    let has_endpoint_caveat = |world: &World| {
        let unobserved = attestation_content(&world.observed, [].into()).unobserved;
        unobserved
            .iter()
            .any(|entry| entry.kind == AttestedKind::Endpoint && entry.out_of_scope)
    };
    let mut east = ready_in_east();
    assert!(has_endpoint_caveat(&east));
    east.update_store(|store| store.spec.clusters.truncate(1));
    assert!(!has_endpoint_caveat(&east));
}

#[test]
fn ready_is_false_while_a_remote_primary_cannot_commit_durably() {
    type Change = fn(&mut InstanceElsewhere);
    let cases: [(Change, &str, &str); 3] = [
        (
            |primary| primary.commits_wait = Some(true),
            "False",
            "commits are blocked on primary consumers-1",
        ),
        (
            |primary| primary.ready = None,
            "False",
            "primary consumers-1 in another Kubernetes cluster is not available",
        ),
        (
            |primary| primary.durable = Some(false),
            "True",
            "too few standbys are streaming from consumers-1",
        ),
    ];
    for (change, available, expected) in cases {
        let mut east = ready_in_east();
        east.update_store(|store| change(&mut store.status.as_mut().unwrap().elsewhere[0]));
        east.settle();
        assert_eq!(east.condition(AVAILABLE).0, available);
        let (status, _, message) = east.condition(READY);
        assert!(
            status == "False" && message.contains(expected),
            "{status}: {message}"
        );
        report_remote_instances(&mut east, "consumers-1", true);
        // The local standby reports that it is ready again only after the first reconcile.
        east.settle();
        east.settle();
        assert_eq!(east.condition(READY).0, "True", "{expected}");
    }
}
