//! Tests the prediction of a fault's outcome.

use domicile_api::failover_drill::DrillFault;
use domicile_api::failover_drill::FaultKind::{
    self, Frozen, HandOver, PodKilled, RegionLost, ZoneLost,
};
use domicile_api::labels;
use kube::ResourceExt;

use super::*;
use crate::drill::{RunEnd, victims, waited_in_vain};

fn forecast(store: &PrivacyDataStore, kind: FaultKind) -> Result<String, String> {
    let fault = DrillFault {
        kind,
        ..DrillFault::default()
    };
    crate::drill::forecast(store, &fault)
}

#[test]
fn a_store_that_survives_says_who_takes_over() {
    let expected = Ok("consumers-2 takes over from consumers-1".to_owned());
    assert_eq!(forecast(&store(), PodKilled), expected);
    assert_eq!(forecast(&store(), HandOver), expected);
    let everywhere = json!(["consumers-1/v1", "consumers-2/v2", "consumers-3/v3"]);
    let everywhere = with(&[("/status/configuration/mayBePrimary", everywhere)]);
    assert_eq!(
        forecast(&everywhere, PodKilled),
        Ok("consumers-2 or consumers-3 takes over from consumers-1".to_owned())
    );
}

#[test]
fn a_store_whose_other_copies_may_not_be_primary_isnt_broken() {
    let alone = with(&[(
        "/status/configuration/mayBePrimary",
        json!(["consumers-1/v1"]),
    )]);
    for fault in [PodKilled, HandOver] {
        assert_eq!(
            forecast(&alone, fault),
            Err("residency policy california-records does not permit promoting any standby outside us-west. Place another instance in \
             us-west, or permit a primary in a region that has a standby".to_owned())
        );
    }
    let away = with(&[("/status/instances/1/ready", json!(false))]);
    assert_eq!(
        forecast(&away, PodKilled),
        Err("failover from consumers-1 would not be possible: consumers-2 is eligible for promotion but is not ready".to_owned())
    );
}

#[test]
fn two_copies_survive_as_their_durability_says() {
    let takes_over = Ok("consumers-2 takes over from consumers-1".to_owned());
    assert_eq!(forecast(&of_two("Preferred"), PodKilled), takes_over);
    let waits = "writes would block until consumers-1 recovers, because too few synchronous standbys would remain: add an instance, or \
     set spec.durability to Preferred";
    assert_eq!(
        forecast(&of_two("Required"), PodKilled),
        Err(waits.to_owned())
    );
    // After a switchover, the old primary remains as a standby.
    assert_eq!(forecast(&of_two("Required"), HandOver), takes_over);
}

#[test]
fn what_only_the_primary_knows_dies_with_it() {
    // With `Preferred` and no synchronous standby, a new primary would lack commits.
    let mut behind = of_two("Preferred");
    let agreed = behind.status.as_mut().unwrap();
    let agreed = agreed.configuration.as_mut().unwrap();
    agreed.sync_members.clear();
    agreed.acks = 0;
    assert_eq!(
        forecast(&behind, PodKilled),
        Err("failover from consumers-1 would not be possible: only the primary is guaranteed to have every acknowledged commit".to_owned())
    );
}

#[test]
fn whoever_waits_in_vain_has_found_what_would_not_survive() {
    let in_vain = |store: &PrivacyDataStore, zone: Option<&str>| {
        let fault = DrillFault {
            kind: ZoneLost,
            zone: zone.map(str::to_owned),
            ..DrillFault::default()
        };
        waited_in_vain(store, &fault, vec!["consumers-2 lags".to_owned()])
    };
    let no_good_moment = RunEnd::NoGoodMoment(vec!["consumers-2 lags".to_owned()]);
    // A standby could take over.
    assert_eq!(in_vain(&store(), None), no_good_moment);
    let mut lags = of_two("Preferred");
    let agreed = lags.status.as_mut().unwrap();
    let agreed = agreed.configuration.as_mut().unwrap();
    agreed.sync_members.clear();
    agreed.acks = 0;
    assert_eq!(
        in_vain(&lags, None),
        RunEnd::NotSurvived("failover from consumers-1 would not be possible: only the primary is guaranteed to have every \
             acknowledged commit; consumers-2 lags".to_owned())
    );
    // The fault targets a zone other than the primary's.
    assert_eq!(in_vain(&lags, Some("us-west-2")), no_good_moment);
    lags.annotations_mut()
        .insert(labels::PAUSE.to_owned(), "true".to_owned());
    assert_eq!(in_vain(&lags, None), no_good_moment);
}

#[test]
fn a_single_instance_has_no_successor() {
    let one = json!(["consumers-1/v1"]);
    let single = with(&[("/status/configuration/voters", one)]);
    assert_eq!(
        forecast(&single, PodKilled),
        Err(
            "failover is not possible because consumers-1 is the only instance: add an instance to spec.placement"
                .to_owned()
        )
    );
    let mut young = store();
    young.status.as_mut().unwrap().configuration = None;
    assert_eq!(
        forecast(&young, HandOver),
        Err("store consumers has no primary yet".to_owned())
    );
}

#[test]
fn a_lost_place_takes_all_that_is_there() {
    let takes_over = Ok("consumers-2 takes over from consumers-1".to_owned());
    assert_eq!(forecast(&store(), Frozen), takes_over);
    assert_eq!(forecast(&store(), ZoneLost), takes_over);
    assert_eq!(
        forecast(&store(), RegionLost),
        Err("residency policy california-records does not permit promoting any standby outside us-west. Permit a primary in a region that \
         has a standby".to_owned())
    );
    let fault = |kind, zone: Option<&str>| DrillFault {
        kind,
        zone: zone.map(str::to_owned),
        ..DrillFault::default()
    };
    let hit = |fault: &DrillFault| victims(&store(), fault, "consumers-1");
    let region = ["consumers-1", "consumers-2"].map(str::to_owned).to_vec();
    assert_eq!(hit(&fault(RegionLost, None)), Ok(region));
    assert_eq!(
        hit(&fault(ZoneLost, Some("us-west-1"))),
        Ok(vec!["consumers-1".to_owned()])
    );
    assert_eq!(
        hit(&fault(ZoneLost, Some("us-west-2"))),
        Err("spec.fault targets us-west-2, but primary consumers-1 is in us-west-1".to_owned())
    );
}
