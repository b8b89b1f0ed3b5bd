//! Prepares a failover drill (a chaos test of one PostgreSQL cluster) for `kubectl domicile drill`:
//! describes its impact, asks the user for confirmation, and builds the `FailoverDrill` resource
//! from the flags.

use anyhow::Context as _;
use kube::ResourceExt as _;
use serde_json::json;

use super::DrillArgs;
use domicile_api::failover_drill::FaultKind;
use domicile_api::{FailoverDrill, PrivacyDataStore};
use domicile_operator::store::primary;
use domicile_rules::drill::{FaultLocationError, forecast};

/// Rejects a drill that could never start.
pub(super) fn check_fault(store: &PrivacyDataStore, args: &DrillArgs) -> anyhow::Result<()> {
    if args.fault().kind == FaultKind::ClusterLost {
        anyhow::ensure!(
            store.spec.is_multi_cluster(),
            FaultLocationError::SingleCluster
        );
        anyhow::ensure!(
            args.name.is_some(),
            "the fault cluster-lost requires --name: run the same command in the primary's cluster and in another cluster"
        );
    }
    Ok(())
}

/// Describes the fault, its impact on clients and the expected result.
pub(super) fn describe_impact(store: &PrivacyDataStore, args: &DrillArgs) -> String {
    let name = format!(
        "{}/{}",
        store.namespace().unwrap_or_default(),
        store.name_any()
    );
    let primary = primary::current(store).map_or_else(String::new, |l| format!(" {}", l.name));
    let fault = args.fault();
    let duration_secs = fault.duration().unwrap_or_default().as_secs();
    let fault_description = match fault.kind {
        FaultKind::PodKilled => format!("the pod of the primary{primary} is killed"),
        FaultKind::HandOver => format!("a switchover from the primary{primary} is requested"),
        FaultKind::Frozen => {
            format!("the primary{primary} is frozen for {duration_secs} s, and its sessions hang")
        }
        FaultKind::ZoneLost => {
            format!(
                "all instances in the zone of the primary{primary} are frozen for {duration_secs} s"
            )
        }
        FaultKind::ClusterLost => {
            format!(
                "all instances in the Kubernetes cluster of the primary{primary} are frozen for {duration_secs} s"
            )
        }
        FaultKind::RegionLost => {
            format!(
                "all instances in the region of the primary{primary} are frozen for {duration_secs} s"
            )
        }
    };
    let expected = match forecast(&store.with_remote_instances(), &fault) {
        Ok(expected) => format!("Expected result: {expected}."),
        Err(reason) => {
            format!(
                "In the store's current state, the drill would fail without injecting the fault: {reason}."
            )
        }
    };
    let requests_note = args.workflow.as_ref().map_or_else(String::new, |workflow| {
        format!(
            "The drill also submits {} erasure requests for synthetic data subjects to a shadow copy of RightsWorkflow {workflow}.\n",
            args.requests
        )
    });
    format!(
        "This drill injects a fault into store {name}: {fault_description}.\n\
         During the drill, {} rows per second are committed to a temporary database.\n\
         The impact is that of a real failover: client sessions are disconnected, and writes stop for up to a few seconds.\n\
         The drill does not read or write your data.\n\
         {requests_note}\
         {expected}\n\n",
        args.commits_per_second
    )
}

/// Prompts on the terminal and returns whether the user confirmed.
pub(super) fn confirm() -> anyhow::Result<bool> {
    eprint!("Start the drill? [y/N] ");
    let mut input = String::new();
    let result = std::io::stdin().read_line(&mut input);
    result.context("failed to read the confirmation from standard input")?;
    Ok(is_yes(&input))
}

fn is_yes(input: &str) -> bool {
    ["y", "yes"].contains(&input.trim().to_lowercase().as_str())
}

/// Builds the `FailoverDrill` that the flags describe. In its spec, `writesAgainSeconds` is the
/// recovery time objective (RTO), and `spike` is the burst of synthetic erasure requests.
pub(super) fn build_drill(store: &str, args: &DrillArgs) -> anyhow::Result<FailoverDrill> {
    // Deserialize from JSON, so that all other fields get their defaults.
    let mut spec = json!({
        "storeRef": { "name": store },
        "purpose": args.purpose,
        "fault": args.fault(),
        "load": { "commitsPerSecond": args.commits_per_second },
        "expect": { "writesAgainSeconds": args.rto_seconds },
    });
    if let Some(workflow) = &args.workflow {
        spec["workflowRef"] = json!({ "name": workflow });
        let within_seconds = (args.requests / 100).clamp(60, 900);
        spec["spike"] = json!({ "requests": args.requests, "withinSeconds": within_seconds });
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
    use crate::drill::FaultArg;

    pub(super) fn args(fault: FaultArg) -> DrillArgs {
        DrillArgs {
            fault,
            seconds: None,
            commits_per_second: 200,
            rto_seconds: 5,
            workflow: None,
            requests: 1000,
            name: None,
            purpose: Some("Plan 4.2".into()),
            yes: false,
            output: crate::output::OutputFormat::Text,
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
    fn describes_impact_of_each_fault() {
        let output = describe_impact(&store(), &args(FaultArg::PodKilled));
        let lines: Vec<&str> = output.lines().collect();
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
            "{output}"
        );
        let output = describe_impact(&store(), &args(FaultArg::Switchover));
        assert!(
            output.contains("a switchover from the primary consumers-1 is requested."),
            "{output}"
        );
        let frozen = DrillArgs {
            seconds: Some(20),
            ..args(FaultArg::Frozen)
        };
        let output = describe_impact(&store(), &frozen);
        assert!(
            output.contains("consumers-1 is frozen for 20 s, and its sessions hang."),
            "{output}"
        );
    }

    #[test]
    fn cluster_lost_requires_several_clusters_and_a_name() {
        let (mut store, mut args) = (store(), args(FaultArg::ClusterLost));
        let error = check_fault(&store, &args).unwrap_err().to_string();
        assert!(error.contains("spec.clusters"), "{error}");
        let clusters = ["west", "east"].map(|name| json!({ "name": name, "placement": [] }));
        store.spec.clusters = serde_json::from_value(json!(clusters)).unwrap();
        let error = check_fault(&store, &args).unwrap_err().to_string();
        assert!(error.contains("--name"), "{error}");
        args.name = Some("first".into());
        check_fault(&store, &args).unwrap();
    }

    #[test]
    fn accepts_only_y_or_yes() {
        for (input, expected) in [
            ("y\n", true),
            ("Yes\n", true),
            ("\n", false),
            ("", false),
            ("yesterday\n", false),
        ] {
            assert_eq!(is_yes(input), expected, "{input:?}");
        }
    }

    #[test]
    fn builds_drill_from_flags() {
        let drill = build_drill("consumers", &args(FaultArg::Switchover)).unwrap();
        assert_eq!(drill.metadata.generate_name.as_deref(), Some("consumers-"));
        assert_eq!(drill.metadata.name, None);
        let spec = &drill.spec;
        assert_eq!(spec.store_ref.name, "consumers");
        assert_eq!(spec.purpose.as_deref(), Some("Plan 4.2"));
        assert_eq!(spec.fault.kind, FaultKind::HandOver);
        assert_eq!(spec.load.commits_per_second, 200);
        assert_eq!(spec.expect.writes_again_seconds, 5);
        assert_eq!(spec.schedule, None);
        let named = DrillArgs {
            name: Some("first".into()),
            ..args(FaultArg::PodKilled)
        };
        let drill = build_drill("consumers", &named).unwrap().metadata;
        assert_eq!(
            (drill.name.as_deref(), drill.generate_name),
            (Some("first"), None)
        );
    }

    #[test]
    fn workflow_flag_adds_synthetic_erasure_requests() {
        let mut args = args(FaultArg::PodKilled);
        args.workflow = Some("consumers".into());
        args.requests = 20_000;
        let spec = build_drill("consumers", &args).unwrap().spec;
        assert_eq!(spec.workflow_ref.unwrap().name, "consumers");
        let spike = spec.spike.unwrap();
        assert_eq!((spike.requests, spike.within_seconds), (20_000, 200));
        let output = describe_impact(&store(), &args);
        let expected = "20000 erasure requests for synthetic data subjects to a shadow copy of RightsWorkflow consumers.\n";
        assert!(output.contains(expected), "{output}");
    }
}
