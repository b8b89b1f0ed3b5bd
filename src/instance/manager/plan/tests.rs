//! Unit and property tests of the instance planner.

use super::*;
use proptest::prelude::*;

fn new_store() -> ObservedStore {
    ObservedStore {
        freshness: Freshness::Live,
        primary: Some("s-1".into()),
        system_identifier: None,
        any_identifier: false,
        restore_id: None,
        requests_restore: false,
        has_configuration: false,
        missing_clusters: PendingClusters::default(),
    }
}

fn initialized_store() -> ObservedStore {
    ObservedStore {
        system_identifier: Some("7".into()),
        any_identifier: true,
        has_configuration: true,
        ..new_store()
    }
}

fn cluster(id: &str, standby: bool) -> VolumeContent {
    VolumeContent::Cluster(DatabaseCluster {
        major: 17,
        system_identifier: id.into(),
        restore_id: None,
        standby,
    })
}

fn incomplete_data() -> VolumeContent {
    VolumeContent::Incomplete("PG_VERSION and global/pg_control are missing".into())
}

fn observed(name: &str, store: Option<ObservedStore>, content: VolumeContent) -> ObservedInstance {
    ObservedInstance {
        name: name.into(),
        store,
        content,
        has_leftovers: false,
        image_version: ImageVersion::Major(17),
        server: ServerState::Stopped,
        job: None,
        has_certificate: true,
        has_credentials: true,
        parameters_validated: true,
        backoff: None,
        role: AssignedRole::Unknown,
        had_data: false,
    }
}

fn with_role(role: AssignedRole, mut instance: ObservedInstance) -> ObservedInstance {
    instance.role = role;
    instance
}

fn is_wait(step: &NextStep) -> bool {
    matches!(step, NextStep::Wait(_))
}

fn failure_message(step: &NextStep) -> &str {
    match step {
        NextStep::Fail(message) => message,
        other => panic!("{other:?} is not a failure"),
    }
}

#[test]
fn restored_store_accepts_neither_initdb_nor_other_data() {
    let (mut new, mut restored) = (new_store(), initialized_store());
    new.requests_restore = true;
    assert!(is_wait(&next_step(&observed(
        "s-1",
        Some(new),
        VolumeContent::Empty
    ))));
    restored.restore_id = Some("a".into());
    let step = next_step(&observed("s-1", Some(restored), cluster("7", false)));
    assert!(failure_message(&step).contains("does not originate from the restore"));
}

#[test]
fn remote_restore_request_prevents_initdb() {
    let mut store = new_store();
    store.missing_clusters.requesting_restore = vec!["east".into()];
    let step = next_step(&observed("s-1", Some(store), VolumeContent::Empty));
    assert!(
        matches!(&step, NextStep::Wait(message) if message.contains("spec.restore is set in east")),
        "{step:?}"
    );
}

#[test]
fn plans_initdb_or_clone_for_empty_volume() {
    let plan = |name, store| next_step(&observed(name, Some(store), VolumeContent::Empty));
    assert_eq!(plan("s-1", new_store()), NextStep::InitDb);
    let unconfigured = ObservedStore {
        has_configuration: false,
        ..initialized_store()
    };
    assert!(failure_message(&plan("s-1", unconfigured)).contains("volume has lost its data"));
    // A standby has data, although the store's own system identifier is not recorded yet.
    let reported = ObservedStore {
        any_identifier: true,
        ..new_store()
    };
    assert!(failure_message(&plan("s-1", reported)).contains("volume has lost its data"));
    assert!(is_wait(&plan(
        "s-1",
        ObservedStore {
            freshness: Freshness::Cached,
            ..new_store()
        }
    )));
    assert!(is_wait(&plan("s-2", new_store())));
    assert!(is_wait(&next_step(&observed(
        "s-1",
        None,
        VolumeContent::Empty
    ))));
    assert!(is_wait(&plan(
        "s-1",
        ObservedStore {
            primary: None,
            ..new_store()
        }
    )));
    // Once the instances have agreed on a configuration, any instance with a lost volume is
    // re-cloned, even the bootstrap primary.
    for name in ["s-1", "s-2"] {
        let rebuild = |ready| {
            let role = AssignedRole::Rebuild {
                source_ready: ready,
            };
            next_step(&with_role(
                role,
                observed(name, Some(initialized_store()), VolumeContent::Empty),
            ))
        };
        assert_eq!(rebuild(true), NextStep::Clone { replace: false });
        assert!(is_wait(&rebuild(false)));
    }
    // Data loss is reported only for a volume that once held data.
    for had_data in [true, false] {
        let empty = observed("s-2", Some(initialized_store()), VolumeContent::Empty);
        let empty = ObservedInstance { had_data, ..empty };
        let NextStep::Wait(message) = next_step(&with_role(AssignedRole::Standby, empty)) else {
            panic!("expected to wait on an empty volume");
        };
        assert_eq!(
            message.contains("volume has lost its data"),
            had_data,
            "{message}"
        );
    }
}

#[test]
fn starts_only_compatible_data_directory_as_standby() {
    let plan = |name, store, content| {
        next_step(&with_role(
            AssignedRole::Standby,
            observed(name, Some(store), content),
        ))
    };
    for standby in [false, true] {
        assert_eq!(
            plan("s-1", initialized_store(), cluster("7", standby)),
            NextStep::Start(RunMode::Standby),
            "starts as a standby regardless of its previous role"
        );
    }
    assert!(
        failure_message(&plan("s-1", initialized_store(), cluster("8", false)))
            .contains("system identifier on this volume (8) differs")
    );
    assert!(
        failure_message(&plan(
            "s-1",
            initialized_store(),
            VolumeContent::Unusable("no".into())
        ))
        .contains("no")
    );
    let mut other = with_role(
        AssignedRole::Standby,
        observed("s-1", Some(initialized_store()), cluster("7", false)),
    );
    other.image_version = ImageVersion::Major(18);
    assert!(
        failure_message(&next_step(&other))
            .contains("PostgreSQL 17, but the image has PostgreSQL 18")
    );
    // The instance has lost its voting state and the others have moved on. It must not become the
    // first voter again.
    assert_eq!(
        next_step(&observed(
            "s-1",
            Some(initialized_store()),
            cluster("7", false)
        )),
        NextStep::Start(RunMode::Standby)
    );
}

#[test]
fn starts_from_cached_store_when_api_server_is_down() {
    let plan = |freshness| {
        let store = ObservedStore {
            freshness,
            ..initialized_store()
        };
        next_step(&with_role(
            AssignedRole::Standby,
            observed("s-1", Some(store), cluster("7", false)),
        ))
    };
    assert_eq!(plan(Freshness::Cached), NextStep::Start(RunMode::Standby));
    // The API server first gets some time to return the current spec.
    assert!(is_wait(&plan(Freshness::AwaitingApiServer)));
    let awaiting_api_server = ObservedStore {
        freshness: Freshness::AwaitingApiServer,
        ..new_store()
    };
    assert!(is_wait(&next_step(&observed(
        "s-1",
        Some(awaiting_api_server),
        cluster("7", false)
    ))));
}

#[test]
fn bootstrap_completes_once_status_has_system_identifier() {
    let mut instance = observed("s-1", Some(new_store()), cluster("7", false));
    instance.server = ServerState::Running(RunMode::Bootstrap);
    assert_eq!(next_step(&instance), NextStep::Serve(RunMode::Bootstrap));
    instance.store = Some(ObservedStore {
        has_configuration: false,
        ..initialized_store()
    });
    assert_eq!(next_step(&instance), NextStep::BecomeFirstVoter);
    instance.server = ServerState::Stopped;
    assert_eq!(
        next_step(&instance),
        NextStep::BecomeFirstVoter,
        "also applies to a store that predates elections"
    );
    instance.role = AssignedRole::Standby;
    instance.server = ServerState::Running(RunMode::Bootstrap);
    assert!(matches!(next_step(&instance), NextStep::Stop(_)));
    instance.server = ServerState::Stopped;
    assert_eq!(next_step(&instance), NextStep::Start(RunMode::Standby));
    instance.role = AssignedRole::Primary;
    assert!(is_wait(&next_step(&instance)), "never started as a primary");
    let restarting = with_role(AssignedRole::RestartingPrimary, instance.clone());
    assert_eq!(next_step(&restarting), NextStep::Start(RunMode::Primary));
    for mode in [RunMode::Standby, RunMode::Primary] {
        instance.server = ServerState::Running(mode);
        assert_eq!(next_step(&instance), NextStep::Serve(mode));
    }
}

#[test]
fn keeps_serving_when_start_preconditions_are_unmet() {
    let mut instance = with_role(
        AssignedRole::Primary,
        observed("s-1", Some(initialized_store()), cluster("7", false)),
    );
    instance.server = ServerState::Running(RunMode::Primary);
    instance.image_version = ImageVersion::Major(18);
    instance.has_certificate = false;
    assert_eq!(next_step(&instance), NextStep::Serve(RunMode::Primary));
    assert!(
        restart_blocker(&instance)
            .unwrap()
            .contains("the image has PostgreSQL 18")
    );
    instance.store = None;
    assert_eq!(next_step(&instance), NextStep::Serve(RunMode::Primary));
}

#[test]
fn rebuilds_invalid_data_directory_once_primary_is_available() {
    let mut instance = with_role(
        AssignedRole::Rebuild { source_ready: true },
        observed("s-2", Some(initialized_store()), cluster("7", true)),
    );
    instance.server = ServerState::Running(RunMode::Standby);
    assert!(matches!(next_step(&instance), NextStep::Stop(_)));
    instance.server = ServerState::Stopped;
    assert_eq!(next_step(&instance), NextStep::Clone { replace: true });
    instance.has_leftovers = true;
    assert_eq!(next_step(&instance), NextStep::RemoveLeftovers);
    instance.has_leftovers = false;
    instance.role = AssignedRole::Rebuild {
        source_ready: false,
    };
    assert!(is_wait(&next_step(&instance)));
    instance.server = ServerState::Running(RunMode::Standby);
    assert_eq!(next_step(&instance), NextStep::Serve(RunMode::Standby));
}

#[test]
fn reclones_incomplete_data_directory_once_primary_is_available() {
    let plan = |role, had_data| {
        let mut instance = with_role(
            role,
            observed("s-1", Some(initialized_store()), incomplete_data()),
        );
        instance.had_data = had_data;
        next_step(&instance)
    };
    let rebuild = |ready| AssignedRole::Rebuild {
        source_ready: ready,
    };
    assert_eq!(plan(rebuild(true), true), NextStep::Clone { replace: true });
    for role in [rebuild(false), AssignedRole::Standby, AssignedRole::Primary] {
        assert!(failure_message(&plan(role, true)).contains("as soon as a primary is running"));
    }
    // The origin of the files is unknown.
    for role in [
        rebuild(true),
        rebuild(false),
        AssignedRole::Standby,
        AssignedRole::Unknown,
    ] {
        assert!(failure_message(&plan(role, false)).contains("the volume was not modified"));
    }
    assert!(is_wait(&plan(AssignedRole::Fenced, true)));
}

#[test]
fn stops_fenced_instance() {
    let mut instance = with_role(
        AssignedRole::Fenced,
        observed("s-2", Some(initialized_store()), cluster("7", true)),
    );
    instance.server = ServerState::Running(RunMode::Standby);
    assert!(matches!(next_step(&instance), NextStep::Stop(_)));
    instance.server = ServerState::Stopped;
    assert!(is_wait(&next_step(&instance)));
}

fn any_store() -> impl Strategy<Value = ObservedStore> {
    (
        prop_oneof![
            Just(Freshness::Live),
            Just(Freshness::Cached),
            Just(Freshness::AwaitingApiServer)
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
            |(freshness, primary, system_identifier, any_identifier, has_configuration)| {
                ObservedStore {
                    freshness,
                    primary,
                    any_identifier: any_identifier || system_identifier.is_some(),
                    system_identifier,
                    has_configuration,
                    restore_id: None,
                    requests_restore: false,
                    missing_clusters: PendingClusters::default(),
                }
            },
        )
}

fn any_content() -> impl Strategy<Value = VolumeContent> {
    prop_oneof![
        Just(VolumeContent::Empty),
        Just(VolumeContent::Unusable("x".into())),
        Just(incomplete_data()),
        (15u32..=18, "[78]", any::<bool>()).prop_map(|(major, system_identifier, standby)| {
            VolumeContent::Cluster(DatabaseCluster {
                major,
                system_identifier,
                restore_id: None,
                standby,
            })
        }),
    ]
}

fn any_mode() -> impl Strategy<Value = RunMode> {
    prop_oneof![
        Just(RunMode::Primary),
        Just(RunMode::Bootstrap),
        Just(RunMode::Standby)
    ]
}

fn any_observed_instance() -> impl Strategy<Value = ObservedInstance> {
    (
        (
            proptest::option::of(any_store()),
            any_content(),
            any::<bool>(),
            prop_oneof![
                (15u32..=18).prop_map(ImageVersion::Major),
                Just(ImageVersion::Missing("x".into()))
            ],
            prop_oneof![
                Just(ServerState::Stopped),
                any_mode().prop_map(ServerState::Running)
            ],
        ),
        (
            proptest::option::of(Just("job".to_owned())),
            any::<bool>(),
            any::<bool>(),
            any::<bool>(),
            proptest::option::of(Just(("x".to_owned(), Duration::from_secs(1)))),
            prop_oneof![
                Just(AssignedRole::Unknown),
                Just(AssignedRole::Standby),
                Just(AssignedRole::Primary),
                any::<bool>().prop_map(|ready| AssignedRole::Rebuild {
                    source_ready: ready
                }),
                Just(AssignedRole::UpgradingPrimary),
                Just(AssignedRole::Relink),
                Just(AssignedRole::Fenced),
                Just(AssignedRole::Frozen("x".to_owned())),
            ],
            any::<bool>(),
        ),
    )
        .prop_map(
            |(
                (store, content, leftover, image_version, process),
                (job, certificate, credentials, parameters_validated, backoff, role, had_data),
            )| ObservedInstance {
                name: "s-1".into(),
                store,
                content,
                has_leftovers: leftover,
                image_version,
                server: process,
                job,
                has_certificate: certificate,
                has_credentials: credentials,
                parameters_validated,
                backoff,
                role,
                had_data,
            },
        )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]
    #[test]
    fn invariants_hold_for_any_observed_state(instance in any_observed_instance()) {
        let step = next_step(&instance);
        let store = instance.store.as_ref();
        let identifier = store.and_then(|x| x.system_identifier.as_deref());
        let foreign = matches!((&instance.content, identifier),
            (VolumeContent::Cluster(c), Some(k)) if c.system_identifier != k);
        let running = instance.server != ServerState::Stopped;
        let primary = store.and_then(|x| x.primary.as_deref()) == Some("s-1");

        if instance.job.is_some() {
            prop_assert!(is_wait(&step), "two jobs at once");
        }
        if matches!(instance.role, AssignedRole::Frozen(_)) {
            prop_assert!(is_wait(&step), "a frozen instance must only wait");
        }
        match step {
            NextStep::InitDb => {
                prop_assert!(store.is_some_and(|x| !x.any_identifier && x.freshness == Freshness::Live));
                prop_assert!(identifier.is_none() && primary && !running);
                prop_assert_eq!(instance.content, VolumeContent::Empty);
            }
            NextStep::Clone { replace } => {
                prop_assert!(!running && !foreign && identifier.is_some());
                prop_assert_eq!(instance.role, AssignedRole::Rebuild { source_ready: true });
                prop_assert_eq!(replace, instance.content != VolumeContent::Empty);
                prop_assert!(match instance.content {
                    VolumeContent::Empty | VolumeContent::Cluster(_) => true,
                    VolumeContent::Incomplete(_) => instance.had_data,
                    VolumeContent::Unusable(_) => false,
                }, "data of unknown origin must not be replaced");
                prop_assert!(!instance.has_leftovers);
            }
            NextStep::Start(mode) => {
                prop_assert!(!running && !foreign && !instance.has_leftovers);
                prop_assert!(mode != RunMode::Primary, "a primary is promoted, never started");
                prop_assert!(matches!(&instance.content, VolumeContent::Cluster(c)
                    if ImageVersion::Major(c.major) == instance.image_version));
                if mode == RunMode::Bootstrap {
                    prop_assert!(primary && identifier.is_none());
                    prop_assert!(instance.role == AssignedRole::Unknown && store.is_some_and(|x| !x.has_configuration));
                }
            }
            NextStep::BecomeFirstVoter => {
                prop_assert!(primary && identifier.is_some() && !foreign);
                prop_assert!(instance.role == AssignedRole::Unknown && store.is_some_and(|x| !x.has_configuration));
            }
            NextStep::Upgrade | NextStep::Relink => {
                prop_assert!(!running && !foreign && !instance.has_leftovers);
                prop_assert_eq!(step == NextStep::Upgrade, instance.role == AssignedRole::UpgradingPrimary);
                prop_assert_eq!(step == NextStep::Relink, instance.role == AssignedRole::Relink);
            }
            NextStep::Serve(mode) => prop_assert_eq!(instance.server, ServerState::Running(mode)),
            NextStep::Stop(_) => prop_assert!(running),
            NextStep::RemoveLeftovers => prop_assert!(instance.has_leftovers && !running),
            NextStep::Wait(_) | NextStep::Fail(_) => {}
        }
    }
}
