//! Describes the impact of a drill, asks the user for confirmation, and builds the `FailoverDrill`
//! from the flags.

use anyhow::Context as _;
use kube::ResourceExt as _;
use serde_json::json;

use super::DrillArgs;
use domicile_api::failover_drill::FaultKind;
use domicile_api::{FailoverDrill, PrivacyDataStore};
use domicile_operator::store::primary;
use domicile_rules::drill::forecast;

/// Describes the fault, its impact on clients and the expected result.
pub(super) fn costs(store: &PrivacyDataStore, args: &DrillArgs) -> String {
    let name = format!(
        "{}/{}",
        store.namespace().unwrap_or_default(),
        store.name_any()
    );
    let primary = primary::current(store).map_or_else(String::new, |l| format!(" {}", l.name));
    let fault = args.fault();
    let lasts = fault.duration().unwrap_or_default().as_secs();
    let done = match fault.kind {
        FaultKind::PodKilled => format!("the pod of the primary{primary} is killed"),
        FaultKind::HandOver => format!("a switchover from the primary{primary} is requested"),
        FaultKind::Frozen => {
            format!("the primary{primary} is frozen for {lasts} s, and its sessions hang")
        }
        FaultKind::ZoneLost => {
            format!("all instances in the zone of the primary{primary} are frozen for {lasts} s")
        }
        FaultKind::RegionLost => {
            format!("all instances in the region of the primary{primary} are frozen for {lasts} s")
        }
    };
    let expected = match forecast(store, &fault) {
        Ok(expected) => format!("Expected result: {expected}."),
        Err(why) => {
            format!(
                "In the store's current state, the drill would fail without injecting the fault: {why}."
            )
        }
    };
    let asked = args.workflow.as_ref().map_or_else(String::new, |workflow| {
        format!(
            "The drill also submits {} erasure requests for synthetic data subjects to a shadow copy of RightsWorkflow {workflow}.\n",
            args.requests
        )
    });
    format!(
        "This drill injects a fault into store {name}: {done}.\n\
         During the drill, {} rows per second are committed to a temporary database.\n\
         The impact is that of a real failover: client sessions are disconnected, and writes stop for up to a few seconds.\n\
         The drill does not read or write your data.\n\
         {asked}\
         {expected}\n\n",
        args.commits_per_second
    )
}

/// Prompts on the terminal and returns whether the user confirmed.
pub(super) fn agreed() -> anyhow::Result<bool> {
    eprint!("Start the drill? [y/N] ");
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    read.context("failed to read the confirmation from standard input")?;
    Ok(is_yes(&answer))
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

/// Builds the `FailoverDrill` that the flags describe.
pub(super) fn drill(store: &str, args: &DrillArgs) -> anyhow::Result<FailoverDrill> {
    // Deserialize from JSON, so that all other fields get their defaults.
    let mut spec = json!({
        "storeRef": { "name": store },
        "purpose": args.purpose,
        "fault": args.fault(),
        "load": { "commitsPerSecond": args.commits_per_second },
        "expect": { "writesAgainSeconds": args.writes_again_seconds },
    });
    if let Some(workflow) = &args.workflow {
        spec["workflowRef"] = json!({ "name": workflow });
        let within = (args.requests / 100).clamp(60, 900);
        spec["spike"] = json!({ "requests": args.requests, "withinSeconds": within });
    }
    let mut drill = FailoverDrill::new("", serde_json::from_value(spec)?);
    drill.metadata.name.clone_from(&args.name);
    if args.name.is_none() {
        drill.metadata.generate_name = Some(format!("{store}-"));
    }
    Ok(drill)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::drill::FaultName;

    pub(super) fn args(fault: FaultName) -> DrillArgs {
        DrillArgs {
            fault,
            seconds: None,
            commits_per_second: 200,
            writes_again_seconds: 5,
            workflow: None,
            requests: 1000,
            name: None,
            purpose: Some("Plan 4.2".into()),
            yes: false,
            output: crate::cli::output::OutputFormat::Text,
        }
    }

    fn store() -> PrivacyDataStore {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": { "name": "consumers", "namespace": "records" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "placement": [] },
            "status": { "primary": "consumers-1", "term": 1 },
        }))
        .unwrap()
    }

    #[test]
    fn one_is_told_what_it_costs() {
        let said = costs(&store(), &args(FaultName::PodKilled));
        let lines: Vec<&str> = said.lines().collect();
        assert_eq!(
            lines[..4],
            [
                "This drill injects a fault into store records/consumers: the pod of the primary consumers-1 is killed.",
                "During the drill, 200 rows per second are committed to a temporary database.",
                "The impact is that of a real failover: client sessions are disconnected, and writes stop for up to a few seconds.",
                "The drill does not read or write your data.",
            ]
        );
        // The store has no quorum configuration, so no standby could be promoted.
        assert!(
            lines[4].starts_with(
                "In the store's current state, the drill would fail without injecting the fault: "
            ),
            "{said}"
        );
        let said = costs(&store(), &args(FaultName::HandOver));
        assert!(
            said.contains("a switchover from the primary consumers-1 is requested."),
            "{said}"
        );
        let frozen = DrillArgs {
            seconds: Some(20),
            ..args(FaultName::Frozen)
        };
        let said = costs(&store(), &frozen);
        assert!(
            said.contains("consumers-1 is frozen for 20 s, and its sessions hang."),
            "{said}"
        );
    }

    #[test]
    fn only_yes_is_a_yes() {
        for (answer, yes) in [
            ("y\n", true),
            ("Yes\n", true),
            ("\n", false),
            ("", false),
            ("yesterday\n", false),
        ] {
            assert_eq!(is_yes(answer), yes, "{answer:?}");
        }
    }

    #[test]
    fn the_drill_is_as_it_was_asked_for() {
        let asked = drill("consumers", &args(FaultName::HandOver)).unwrap();
        assert_eq!(asked.metadata.generate_name.as_deref(), Some("consumers-"));
        assert_eq!(asked.metadata.name, None);
        let spec = &asked.spec;
        assert_eq!(spec.store_ref.name, "consumers");
        assert_eq!(spec.purpose.as_deref(), Some("Plan 4.2"));
        assert_eq!(spec.fault.kind, FaultKind::HandOver);
        assert_eq!(spec.load.commits_per_second, 200);
        assert_eq!(spec.expect.writes_again_seconds, 5);
        assert_eq!(spec.schedule, None);
        let named = DrillArgs {
            name: Some("first".into()),
            ..args(FaultName::PodKilled)
        };
        let asked = drill("consumers", &named).unwrap().metadata;
        assert_eq!(
            (asked.name.as_deref(), asked.generate_name),
            (Some("first"), None)
        );
    }

    #[test]
    fn invented_people_ask_a_twin() {
        let mut args = args(FaultName::PodKilled);
        args.workflow = Some("consumers".into());
        args.requests = 20_000;
        let made = drill("consumers", &args).unwrap().spec;
        assert_eq!(made.workflow_ref.unwrap().name, "consumers");
        let spike = made.spike.unwrap();
        assert_eq!((spike.requests, spike.within_seconds), (20_000, 200));
        let said = costs(&store(), &args);
        let asked = "20000 erasure requests for synthetic data subjects to a shadow copy of RightsWorkflow consumers.\n";
        assert!(said.contains(asked), "{said}");
    }
}
