//! Tests the coordination database of a multi-cluster store with real instances, and with one
//! operator context for each cluster.

use std::collections::BTreeSet;

use base64::Engine as _;
use domicile::api::PrivacyDataStore;
use domicile::api::names::rights::{Role, role};
use domicile::operator::common::context::Context;
use domicile::operator::coordination::poll::declare_store;
use domicile::operator::coordination::{CoordinationError, Coordinators, transact, view};
use domicile::operator::workflow::key_pins::update_key_pins;
use domicile::shared::postgres::{PgConnector, StoreDatabase};
use domicile_coordination::schema::{DATABASE, DATABASE_EXISTS_SQL, DROP_DATABASE_SQL};
use futures::future::join_all;
use serde_json::json;

use crate::backup_controllers::fixture::{FakeApiServer, SECRETS_PATH};
use crate::fixture::*;
use crate::multi_cluster::{start_store, wait_for_primary};
use crate::with_timeout;

/// Makes `ctx` the operator of `cluster`, and gives it the store's CA and the instances' addresses.
pub fn join_cluster(ctx: &mut Context, server: &FakeApiServer, fixture: &Fixture, cluster: usize) {
    let encode = |pem: &str| base64::engine::general_purpose::STANDARD.encode(pem);
    let ca = &fixture.ca;
    server.update(&format!("{SECRETS_PATH}/s-ca"), |secret| {
        *secret = json!({ "metadata": { "name": "s-ca" }, "data": { "ca.crt": encode(&ca.pem), "ca.key": encode(&ca.key_pem()) } });
    });
    ctx.settings.cluster = format!("c{cluster}");
    let hosts = [1, 101, 201].map(|host| fixture.address(host).to_string());
    Coordinators::of(ctx).override_address(hosts.into(), PORT);
}

struct Operator<'a> {
    ctx: Context,
    fixture: &'a Fixture,
}

impl<'a> Operator<'a> {
    fn new((cluster, fixture): (usize, &'a Fixture)) -> Self {
        let server = FakeApiServer::default();
        let mut ctx = server.operator_context();
        join_cluster(&mut ctx, &server, fixture, cluster);
        Self { ctx, fixture }
    }

    fn store(&self) -> PrivacyDataStore {
        self.fixture.store()
    }

    async fn declare(&self) {
        let mut result = Ok(());
        poll_until(async || {
            result = declare_store(&self.ctx, &self.store()).await;
            result.is_ok()
        })
        .await;
        result.unwrap();
    }

    async fn increment(&self) -> Result<u32, CoordinationError> {
        transact(&self.ctx, &self.store(), |view| {
            let next = view.shared::<u32>("counter")?.unwrap_or(0) + 1;
            view.set_shared("counter", &next)?;
            Ok(next)
        })
        .await
    }

    async fn request_ledger(&self, workflow: &str) {
        let rights = json!([{ "workflow": workflow, "ledger": true }]);
        self.fixture.update_store(|store| {
            store.status.as_mut().unwrap().rights = serde_json::from_value(rights).unwrap();
        });
        self.declare().await;
    }
}

/// Checks that `stale`, whose cached document names a superseded key, pins the current one.
async fn check_key_pins(stale: &Operator<'_>, other: &Operator<'_>, primary: &Node) {
    for (operator, fingerprint) in [(stale, "01"), (other, "02")] {
        let keys = json!([{ "name": "hash", "fingerprint": fingerprint }]);
        let registry = json!({ "active": keys, "clusters": { "c0": { "mounted": keys } } });
        transact(&operator.ctx, &operator.store(), |view| {
            Ok(view.set_shared("keys/requests/third", &registry)?)
        })
        .await
        .unwrap();
    }
    let (observer, dir) = (role("third", Role::Observer), tempfile::tempdir().unwrap());
    let tls_dir = dir.path().join("tls");
    stale.fixture.ca.write_tls_secret(&tls_dir, &observer);
    let hosts = [1, 101, 201].map(|host| stale.fixture.address(host).to_string());
    let ledger = StoreDatabase {
        hosts: hosts.into(),
        port: PORT,
        name: "rights-third".to_owned(),
        kept_volumes: Vec::new(),
    };
    let connector = PgConnector::for_store(&ledger, &observer, &tls_dir, "test").unwrap();
    let session = connector.connect_primary(WAIT_TIMEOUT).await.unwrap();
    let workflow = serde_json::from_value(json!({
        "metadata": { "name": "third" },
        "spec": { "ledgerRef": { "name": "s" }, "residencyPolicyRef": { "name": "p" }, "regimes": [],
                  "identifiers": [], "targets": [], "workers": { "pools": [] } },
    })).unwrap();
    let update = async || {
        update_key_pins(&stale.ctx, &workflow, &stale.store(), &session)
            .await
            .unwrap();
        let sql = "SELECT encode(fingerprint, 'hex') || ' ' || xmin FROM ledger.key_pin";
        primary.sql_in("rights-third", sql).await.unwrap()
    };
    let pinned = update().await;
    assert!(pinned.starts_with("02 "), "{pinned}");
    assert_eq!(update().await, pinned, "an idle poll wrote");
}

/// Returns the transaction that last changed the workflow's worker role, if the role can log in.
async fn login_version(node: &Node, workflow: &str) -> Option<String> {
    let worker = role(workflow, Role::Worker);
    let sql = format!("SELECT xmin FROM pg_authid WHERE rolname = '{worker}' AND rolcanlogin");
    Some(node.sql(&sql).await.unwrap()).filter(|xmin| !xmin.is_empty())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_and_privileges_survive_the_loss_of_the_cluster_that_declared_them() {
    Box::pin(with_timeout(async {
        let (fixtures, mut nodes, lost) = start_store().await;
        let operators: Vec<_> = fixtures.iter().enumerate().map(Operator::new).collect();
        join_all(operators.iter().map(Operator::declare)).await;
        let increments = operators.iter().cycle().take(12).map(Operator::increment);
        let values: Result<BTreeSet<u32>, _> = join_all(increments).await.into_iter().collect();
        assert_eq!(values.unwrap(), (1..=12).collect());

        operators[lost as usize].request_ledger("lost").await;
        let old_primary = nodes[lost as usize].take().unwrap();
        let mut granted = None;
        for node in nodes.iter().flatten() {
            wait_until("the role is replicated", async || {
                granted = login_version(node, "lost").await;
                granted.is_some()
            })
            .await;
        }
        old_primary.kill().await;
        let next = wait_for_primary(&nodes, 1).await as usize;
        let primary = nodes[next].as_ref().unwrap();

        // The primary migrates a new ledger after it has disabled the unused roles.
        let third = &operators[3 - next - lost as usize];
        third.request_ledger("third").await;
        wait_until("the primary creates another cluster's ledger", async || {
            let sql = "SELECT 'ledger'::regnamespace";
            primary.sql_in("rights-third", sql).await.is_ok()
        })
        .await;
        assert_eq!(login_version(primary, "lost").await, granted);
        assert_eq!(third.increment().await, Ok(13));
        let clusters = view(&third.ctx, &third.store()).unwrap();
        assert!(clusters.is_connected(clusters.local()));
        assert!(!clusters.is_connected(&format!("c{lost}")));

        operators[next].declare().await;
        Box::pin(check_key_pins(third, &operators[next], primary)).await;

        let revision = async || primary.sql_in(DATABASE, "SELECT revision FROM state").await;
        let before_poll = revision().await.unwrap();
        third.declare().await;
        assert_eq!(revision().await, Ok(before_poll), "an idle poll wrote");

        let edit = r#"UPDATE state SET revision = 'x', document = replace(document, '"counter":13', '"counter":0')"#;
        primary.sql_in(DATABASE, edit).await.unwrap();
        assert_eq!(third.increment().await, Err(CoordinationError::NotAuthentic));
        let last_authentic = view(&third.ctx, &third.store()).unwrap();
        assert_eq!(last_authentic.shared("counter"), Ok(Some(13)));

        // The manual's procedure for resetting the database.
        primary.sql(DROP_DATABASE_SQL).await.unwrap();
        third.declare().await;
        assert_eq!(third.increment().await, Ok(1));

        let local = format!("c{next}");
        fixtures[next].update_store(|store| store.spec.clusters.retain(|c| c.name == local));
        let exists = format!("SELECT EXISTS ({DATABASE_EXISTS_SQL})");
        wait_until("a single-cluster store drops the database", async || {
            primary.sql(&exists).await.as_deref() == Ok("f")
        })
        .await;
        kill_all(nodes.into_iter().flatten()).await;
    }))
    .await;
}
