//! Tests a ledger that two Kubernetes clusters share. The test acts as their operators, and one
//! worker process takes the configuration of either cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use domicile::api::PrivacyDataStore;
use domicile::api::names::rights::{Role, role};
use domicile::operator::workflow::clusters::publish;
use domicile::requests::model::RequestState;
use domicile_coordination::workflow::{
    self as records, DeclaredTarget, MergedWorkflow, RevisionBounds, WorkflowDeclaration,
};
use domicile_coordination::{ClusterView, Document, schema};
use serde_json::{Value, json};

use crate::checker::count_subject_data;
use crate::fixture::{WORKFLOW, WorkerFixture, cache_target, shop_target, workflow_config};
use crate::servers::wait_until;
use crate::subjects::{generate_subjects, parse_targets, seed_data, submit_to_ledger};
use crate::{first_request_id, wait_for_requests_to_end};

/// Declares `targets` for the first of `clusters`.
fn declare(document: &mut Arc<Document>, clusters: [&str; 2], targets: &Value) -> MergedWorkflow {
    let clusters = clusters.map(|name| json!({ "name": name, "placement": [] }));
    let spec = json!({ "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "clusters": clusters });
    let store = PrivacyDataStore::new("s", serde_json::from_value(spec).unwrap());
    let mut declaration = WorkflowDeclaration::default();
    for target in parse_targets(targets) {
        let declared = DeclaredTarget {
            rules_digest: Some(target.rules_digest()),
            regions: BTreeSet::from_iter(target.regions),
            ..DeclaredTarget::default()
        };
        declaration.targets.insert(target.name, declared);
    }
    let mut view = ClusterView::new(&store, document.clone(), BTreeSet::new());
    let (now, published) = (jiff::Timestamp::now(), None);
    records::declare(
        &mut view,
        WORKFLOW,
        Some(&declaration),
        RevisionBounds { now, published },
    )
    .unwrap();
    *document = view.document().clone();
    MergedWorkflow::read(&view, WORKFLOW).unwrap().unwrap()
}

fn restart_worker(
    fixture: &WorkerFixture,
    targets: &Value,
    cluster: Option<&str>,
    remote: &[&str],
) {
    fixture.workers[0].process.kill();
    let mut config = workflow_config(fixture.ledger_relay.port, targets);
    (config["cluster"], config["remoteTargets"]) = (json!(cluster), json!(remote));
    std::fs::write(&fixture.config_path, config.to_string()).unwrap();
    fixture.start_workers();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_waits_for_the_target_of_an_unreachable_cluster() {
    let (stale, all) = (
        json!([shop_target()]),
        json!([shop_target(), cache_target(0)]),
    );
    let fixture = WorkerFixture::new(1, &stale).await;
    let (admin, operator) = (fixture.ledger_admin().await, fixture.ledger_admin().await);
    admin
        .batch_execute(schema::CREATE_DATABASE_SQL)
        .await
        .unwrap();
    let set_role = format!(
        "SET SESSION AUTHORIZATION \"{}\"",
        role(WORKFLOW, Role::Observer)
    );
    operator.batch_execute(&set_role).await.unwrap();
    let required = async || -> Vec<String> {
        operator
            .query_one("SELECT observer.targets()", &[])
            .await
            .unwrap()
            .get(0)
    };

    // The east adds a target and is lost. An earlier publication from the west arrives late.
    let mut document = Arc::default();
    declare(&mut document, ["east", "west"], &stale);
    let delayed = declare(&mut document, ["west", "east"], &stale);
    declare(&mut document, ["east", "west"], &all);
    let current = declare(&mut document, ["west", "east"], &stale);
    let after_reset = declare(&mut Arc::default(), ["west", "east"], &stale);
    for (merged, stored) in [
        (&current, &current),
        (&delayed, &current),
        (&after_reset, &after_reset),
    ] {
        assert_eq!(publish(&operator, merged).await.unwrap(), stored.revision);
        assert_eq!(required().await, ["cache", "shop"]);
        let age = "UPDATE ledger.revision SET reported_at = now() - interval '6 minutes'";
        admin.batch_execute(age).await.unwrap();
    }

    // The west's pods still have the configuration from before the store grew, and then the merged
    // one. Both clusters are in the same region.
    let (subjects, _) = generate_subjects("clusters", 2);
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&shop, &mut redis, &subjects[..2]).await;
    let mut open = Vec::new();
    for (subject, (targets, cluster)) in subjects
        .chunks(1)
        .zip([(&stale, None), (&all, Some("west"))])
    {
        restart_worker(&fixture, targets, cluster, &["cache"]);
        let requests = submit_to_ledger(&fixture, &parse_targets(targets), subject).await;
        let id = first_request_id(&requests);
        wait_until("only the east's step is left", async || {
            let view = fixture
                .ledger_client
                .get_request(id)
                .await
                .unwrap()
                .unwrap();
            assert_eq!(view.state, RequestState::Open);
            let pending = view.steps.iter().filter(|step| step.outcome.is_none());
            pending
                .map(|step| (&*step.target, step.attempts))
                .eq([("cache", 0)])
        })
        .await;
        open.push(requests);
    }

    restart_worker(&fixture, &all, Some("east"), &[]);
    for (requests, subject) in open.iter().zip(&subjects) {
        wait_for_requests_to_end(&fixture, requests).await;
        assert_eq!(count_subject_data(&shop, &mut redis, subject).await, (0, 0));
    }

    // The store shrinks to the west.
    admin
        .batch_execute(schema::DROP_DATABASE_SQL)
        .await
        .unwrap();
    restart_worker(&fixture, &stale, None, &[]);
    wait_until("the worker publishes its targets", async || {
        required().await == ["shop"]
    })
    .await;
}
