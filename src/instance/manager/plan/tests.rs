//! Unit and property tests of the instance planner.

use super::*;
use proptest::prelude::*;

fn store() -> StoreSeen {
    StoreSeen {
        freshness: Freshness::Live,
        primary: Some("s-1".into()),
        system_identifier: None,
        any_identifier: false,
        governed: false,
        missing: Missing::default(),
    }
}

fn known() -> StoreSeen {
    StoreSeen {
        system_identifier: Some("7".into()),
        any_identifier: true,
        governed: true,
        ..store()
    }
}

fn cluster(id: &str, standby: bool) -> VolumeContent {
    VolumeContent::Cluster(Cluster {
        major: 17,
        system_identifier: id.into(),
        standby,
    })
}

fn remains() -> VolumeContent {
    VolumeContent::Remains("PG_VERSION and global/pg_control are missing".into())
}

fn seen(me: &str, store: Option<StoreSeen>, content: VolumeContent) -> InstanceSeen {
    InstanceSeen {
        me: me.into(),
        store,
        content,
        leftover: false,
        programs: Programs::Major(17),
        process: Process::Stopped,
        job: None,
        certificate: true,
        credentials: true,
        parameters_tried: true,
        backing_off: None,
        duty: Duty::Unknown,
        held: false,
    }
}

fn with(duty: Duty, mut seen: InstanceSeen) -> InstanceSeen {
    seen.duty = duty;
    seen
}

fn is_wait(step: &NextStep) -> bool {
    matches!(step, NextStep::Wait(_))
}

fn failure(step: &NextStep) -> &str {
    match step {
        NextStep::Fail(why) => why,
        other => panic!("{other:?} is not a failure"),
    }
}

#[test]
fn an_empty_volume() {
    let of = |me, store| next(&seen(me, Some(store), VolumeContent::Empty));
    assert_eq!(of("s-1", store()), NextStep::InitDb);
    let ungoverned = StoreSeen {
        governed: false,
        ..known()
    };
    assert!(failure(&of("s-1", ungoverned)).contains("volume has lost its data"));
    // A standby has data, although the store's own system identifier is not recorded yet.
    let reported = StoreSeen {
        any_identifier: true,
        ..store()
    };
    assert!(failure(&of("s-1", reported)).contains("volume has lost its data"));
    assert!(is_wait(&of(
        "s-1",
        StoreSeen {
            freshness: Freshness::Remembered,
            ..store()
        }
    )));
    assert!(is_wait(&of("s-2", store())));
    assert!(is_wait(&next(&seen("s-1", None, VolumeContent::Empty))));
    assert!(is_wait(&of(
        "s-1",
        StoreSeen {
            primary: None,
            ..store()
        }
    )));
    // Once the instances have agreed on a configuration, any instance with a lost volume is
    // re-cloned, even the bootstrap primary.
    for me in ["s-1", "s-2"] {
        let copy = |ready| {
            let duty = Duty::Copy { ready };
            next(&with(duty, seen(me, Some(known()), VolumeContent::Empty)))
        };
        assert_eq!(copy(true), NextStep::Clone { replace: false });
        assert!(is_wait(&copy(false)));
    }
    // Data loss is reported only for a volume that once held data.
    for held in [true, false] {
        let empty = seen("s-2", Some(known()), VolumeContent::Empty);
        let empty = InstanceSeen { held, ..empty };
        let NextStep::Wait(why) = next(&with(Duty::Standby, empty)) else {
            panic!("expected to wait on an empty volume");
        };
        assert_eq!(why.contains("volume has lost its data"), held, "{why}");
    }
}

#[test]
fn a_volume_with_data() {
    let of = |me, store, content| next(&with(Duty::Standby, seen(me, Some(store), content)));
    for standby in [false, true] {
        assert_eq!(
            of("s-1", known(), cluster("7", standby)),
            NextStep::Start(RunMode::Standby),
            "starts as a standby regardless of its previous role"
        );
    }
    assert!(
        failure(&of("s-1", known(), cluster("8", false)))
            .contains("system identifier on this volume (8) differs")
    );
    assert!(failure(&of("s-1", known(), VolumeContent::Unusable("no".into()))).contains("no"));
    let mut other = with(
        Duty::Standby,
        seen("s-1", Some(known()), cluster("7", false)),
    );
    other.programs = Programs::Major(18);
    assert!(failure(&next(&other)).contains("PostgreSQL 17, but the image has PostgreSQL 18"));
    // The instance has lost its voting state and the others have moved on. It must not become the
    // first voter again.
    assert_eq!(
        next(&seen("s-1", Some(known()), cluster("7", false))),
        NextStep::Start(RunMode::Standby)
    );
}

#[test]
fn without_the_api_server_what_was_serves_again() {
    let at = |freshness| {
        let store = StoreSeen {
            freshness,
            ..known()
        };
        next(&with(
            Duty::Standby,
            seen("s-1", Some(store), cluster("7", false)),
        ))
    };
    assert_eq!(at(Freshness::Remembered), NextStep::Start(RunMode::Standby));
    // The API server first gets some time to return the current spec.
    assert!(is_wait(&at(Freshness::Asking)));
    let asking = StoreSeen {
        freshness: Freshness::Asking,
        ..store()
    };
    assert!(is_wait(&next(&seen(
        "s-1",
        Some(asking),
        cluster("7", false)
    ))));
}

#[test]
fn a_founding_primary_opens_once_the_store_knows_it() {
    let mut s = seen("s-1", Some(store()), cluster("7", false));
    s.process = Process::Running(RunMode::Founding);
    assert_eq!(next(&s), NextStep::Serve(RunMode::Founding));
    s.store = Some(StoreSeen {
        governed: false,
        ..known()
    });
    assert_eq!(next(&s), NextStep::Found);
    s.process = Process::Stopped;
    assert_eq!(
        next(&s),
        NextStep::Found,
        "also applies to a store that predates elections"
    );
    s.duty = Duty::Standby;
    s.process = Process::Running(RunMode::Founding);
    assert!(matches!(next(&s), NextStep::Stop(_)));
    s.process = Process::Stopped;
    assert_eq!(next(&s), NextStep::Start(RunMode::Standby));
    s.duty = Duty::Primary;
    assert!(is_wait(&next(&s)), "never started as a primary");
    for mode in [RunMode::Standby, RunMode::Primary] {
        s.process = Process::Running(mode);
        assert_eq!(next(&s), NextStep::Serve(mode));
    }
}

#[test]
fn a_running_server_is_not_taken_down_for_what_only_a_start_needs() {
    let mut s = with(
        Duty::Primary,
        seen("s-1", Some(known()), cluster("7", false)),
    );
    s.process = Process::Running(RunMode::Primary);
    s.programs = Programs::Major(18);
    s.certificate = false;
    assert_eq!(next(&s), NextStep::Serve(RunMode::Primary));
    assert!(
        complaint(&s)
            .unwrap()
            .contains("the image has PostgreSQL 18")
    );
    s.store = None;
    assert_eq!(next(&s), NextStep::Serve(RunMode::Primary));
}

#[test]
fn a_copy_that_does_not_count_is_replaced_when_somebody_serves() {
    let mut s = with(
        Duty::Copy { ready: true },
        seen("s-2", Some(known()), cluster("7", true)),
    );
    s.process = Process::Running(RunMode::Standby);
    assert!(matches!(next(&s), NextStep::Stop(_)));
    s.process = Process::Stopped;
    assert_eq!(next(&s), NextStep::Clone { replace: true });
    s.leftover = true;
    assert_eq!(next(&s), NextStep::ClearLeftover);
    s.leftover = false;
    s.duty = Duty::Copy { ready: false };
    assert!(is_wait(&next(&s)));
    s.process = Process::Running(RunMode::Standby);
    assert_eq!(next(&s), NextStep::Serve(RunMode::Standby));
}

#[test]
fn what_is_left_of_a_copy_is_replaced_when_somebody_serves() {
    let of = |duty, held| {
        let mut s = with(duty, seen("s-1", Some(known()), remains()));
        s.held = held;
        next(&s)
    };
    let copy = |ready| Duty::Copy { ready };
    assert_eq!(of(copy(true), true), NextStep::Clone { replace: true });
    for duty in [copy(false), Duty::Standby, Duty::Primary] {
        assert!(failure(&of(duty, true)).contains("as soon as a primary is running"));
    }
    // The origin of the files is unknown.
    for duty in [copy(true), copy(false), Duty::Standby, Duty::Unknown] {
        assert!(failure(&of(duty, false)).contains("the volume was not modified"));
    }
    assert!(is_wait(&of(Duty::Fenced, true)));
}

#[test]
fn a_fenced_instance_is_stopped() {
    let mut s = with(Duty::Fenced, seen("s-2", Some(known()), cluster("7", true)));
    s.process = Process::Running(RunMode::Standby);
    assert!(matches!(next(&s), NextStep::Stop(_)));
    s.process = Process::Stopped;
    assert!(is_wait(&next(&s)));
}

fn any_store() -> impl Strategy<Value = StoreSeen> {
    (
        prop_oneof![
            Just(Freshness::Live),
            Just(Freshness::Remembered),
            Just(Freshness::Asking)
        ],
        prop_oneof![
            Just(None),
            Just(Some("s-1".to_owned())),
            Just(Some("s-2".to_owned()))
        ],
        prop_oneof![
            Just(None),
            Just(Some("7".to_owned())),
            Just(Some("8".to_owned()))
        ],
        any::<bool>(),
        any::<bool>(),
    )
        .prop_map(
            |(freshness, primary, system_identifier, any_identifier, governed)| StoreSeen {
                freshness,
                primary,
                any_identifier: any_identifier || system_identifier.is_some(),
                system_identifier,
                governed,
                missing: Missing::default(),
            },
        )
}

fn any_content() -> impl Strategy<Value = VolumeContent> {
    prop_oneof![
        Just(VolumeContent::Empty),
        Just(VolumeContent::Unusable("x".into())),
        Just(remains()),
        (15u32..=18, "[78]", any::<bool>()).prop_map(|(major, system_identifier, standby)| {
            VolumeContent::Cluster(Cluster {
                major,
                system_identifier,
                standby,
            })
        }),
    ]
}

fn any_mode() -> impl Strategy<Value = RunMode> {
    prop_oneof![
        Just(RunMode::Primary),
        Just(RunMode::Founding),
        Just(RunMode::Standby)
    ]
}

fn any_seen() -> impl Strategy<Value = InstanceSeen> {
    (
        (
            proptest::option::of(any_store()),
            any_content(),
            any::<bool>(),
            prop_oneof![
                (15u32..=18).prop_map(Programs::Major),
                Just(Programs::Missing("x".into()))
            ],
            prop_oneof![
                Just(Process::Stopped),
                any_mode().prop_map(Process::Running)
            ],
        ),
        (
            proptest::option::of(Just("job".to_owned())),
            any::<bool>(),
            any::<bool>(),
            any::<bool>(),
            proptest::option::of(Just(("x".to_owned(), Duration::from_secs(1)))),
            prop_oneof![
                Just(Duty::Unknown),
                Just(Duty::Standby),
                Just(Duty::Primary),
                any::<bool>().prop_map(|ready| Duty::Copy { ready }),
                Just(Duty::Fenced),
                Just(Duty::StandStill("x".to_owned())),
            ],
            any::<bool>(),
        ),
    )
        .prop_map(
            |(
                (store, content, leftover, programs, process),
                (job, certificate, credentials, parameters_tried, backing_off, duty, held),
            )| InstanceSeen {
                me: "s-1".into(),
                store,
                content,
                leftover,
                programs,
                process,
                job,
                certificate,
                credentials,
                parameters_tried,
                backing_off,
                duty,
                held,
            },
        )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]
    #[test]
    fn whatever_is_seen(s in any_seen()) {
        let step = next(&s);
        let store = s.store.as_ref();
        let identifier = store.and_then(|x| x.system_identifier.as_deref());
        let foreign = matches!((&s.content, identifier),
            (VolumeContent::Cluster(c), Some(k)) if c.system_identifier != k);
        let running = s.process != Process::Stopped;
        let primary = store.and_then(|x| x.primary.as_deref()) == Some("s-1");

        if s.job.is_some() {
            prop_assert!(is_wait(&step), "two jobs at once");
        }
        if matches!(s.duty, Duty::StandStill(_)) {
            prop_assert!(is_wait(&step), "a frozen instance must only wait");
        }
        match step {
            NextStep::InitDb => {
                prop_assert!(store.is_some_and(|x| !x.any_identifier && x.freshness == Freshness::Live));
                prop_assert!(identifier.is_none() && primary && !running);
                prop_assert_eq!(s.content, VolumeContent::Empty);
            }
            NextStep::Clone { replace } => {
                prop_assert!(!running && !foreign && identifier.is_some());
                prop_assert_eq!(s.duty, Duty::Copy { ready: true });
                prop_assert_eq!(replace, s.content != VolumeContent::Empty);
                prop_assert!(match s.content {
                    VolumeContent::Empty | VolumeContent::Cluster(_) => true,
                    VolumeContent::Remains(_) => s.held,
                    VolumeContent::Unusable(_) => false,
                }, "data of unknown origin must not be replaced");
                prop_assert!(!s.leftover);
            }
            NextStep::Start(mode) => {
                prop_assert!(!running && !foreign && !s.leftover);
                prop_assert!(mode != RunMode::Primary, "a primary is promoted, never started");
                prop_assert!(matches!(&s.content, VolumeContent::Cluster(c)
                    if Programs::Major(c.major) == s.programs));
                if mode == RunMode::Founding {
                    prop_assert!(primary && identifier.is_none());
                    prop_assert!(s.duty == Duty::Unknown && store.is_some_and(|x| !x.governed));
                }
            }
            NextStep::Found => {
                prop_assert!(primary && identifier.is_some() && !foreign);
                prop_assert!(s.duty == Duty::Unknown && store.is_some_and(|x| !x.governed));
            }
            NextStep::Serve(mode) => prop_assert_eq!(s.process, Process::Running(mode)),
            NextStep::Stop(_) => prop_assert!(running),
            NextStep::ClearLeftover => prop_assert!(s.leftover && !running),
            NextStep::Wait(_) | NextStep::Fail(_) => {}
        }
    }
}
