//! Tests the exchange of attestations between three operators through a real coordination database,
//! and the kubectl plugin's export of the result.

use base64::Engine as _;
use domicile::cli::attest::{self as plugin, AttestArgs, VerifyArgs};
use domicile::operator::common::context::Context;
use domicile::operator::coordination::local_cluster::select_local_cluster;
use domicile::operator::coordination::poll::declare_store;
use domicile::operator::coordination::{CoordinationError, view};
use domicile::operator::store::attest::{Attestor, attest, is_current};
use domicile::operator::store::observed_state::ObservedState;
use domicile::rules::residency::attestation::signing::{Envelope, SigningKey};
use domicile_coordination::schema::{DATABASE, DROP_DATABASE_SQL};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::backup_controllers::fixture::FakeApiServer;
use crate::coordination::join_cluster;
use crate::fixture::*;
use crate::multi_cluster::start_store;
use crate::with_timeout;

const CHAIN_PATH: &str = "/api/v1/namespaces/n/configmaps/s-attestations";
const KEY_PATH: &str = "/api/v1/namespaces/system/secrets/domicile-attestation-key";

struct Operator {
    server: FakeApiServer,
    ctx: Context,
    attestor: Attestor,
    observed: ObservedState,
    key_id: String,
}

impl Operator {
    fn new((cluster, fixture): (usize, &Fixture)) -> Self {
        let server = FakeApiServer::default();
        let mut ctx = server.operator_context();
        join_cluster(&mut ctx, &server, fixture, cluster);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519)
            .unwrap()
            .serialize_pem();
        let encoded = base64::engine::general_purpose::STANDARD.encode(&key);
        server.update(KEY_PATH, |secret| {
            *secret = json!({ "metadata": {}, "data": { "1.pem": encoded } });
        });
        let mut store = fixture.store();
        select_local_cluster(&mut store.spec, &ctx.settings.cluster).unwrap();
        Self {
            server,
            ctx,
            attestor: Attestor::default(),
            observed: ObservedState::new(store),
            key_id: SigningKey::from_pem(&key).unwrap().public_key().id(),
        }
    }

    async fn poll(&mut self) {
        wait_until("the operator polls the database", async || {
            declare_store(&self.ctx, &self.observed.store).await.is_ok()
        })
        .await;
        self.observed.clusters = view(&self.ctx, &self.observed.store);
    }

    /// Returns whether the reconciliation found work.
    async fn reconcile(&self, now: Timestamp) -> bool {
        if is_current(&self.ctx, &self.attestor, &self.observed, now).await {
            return false;
        }
        let attested = attest(&self.ctx, &self.attestor, &self.observed, now)
            .await
            .unwrap();
        assert_eq!(attested.status, Some(true), "{}", attested.message);
        true
    }

    async fn run_plugin(&self, output: &std::path::Path) -> String {
        let args = AttestArgs {
            all: false,
            output: Some(output.into()),
        };
        plugin::attest(self.ctx.client.clone(), "n", "s", args)
            .await
            .unwrap()
    }

    /// Returns the number of each cluster's latest entry, as the plugin shows it in this cluster.
    async fn entries(&self) -> Value {
        let shown: Value = serde_json::from_str(&self.run_plugin("json".as_ref()).await).unwrap();
        let clusters = shown["clusters"].as_array().into_iter().flatten();
        clusters.map(|cluster| cluster["entry"].clone()).collect()
    }
}

/// Lets every operator sign, publish and receive. The rounds are a minute apart, so the minimum
/// interval between entries cannot hide a feedback loop.
async fn exchange(operators: &mut [Operator], now: &mut Timestamp) -> bool {
    let mut found_work = false;
    for _ in 0..3 {
        *now += SignedDuration::from_mins(1);
        for operator in &mut *operators {
            operator.poll().await;
            found_work |= operator.reconcile(*now).await;
        }
    }
    found_work
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_from_any_cluster_covers_all_and_an_idle_store_writes_nothing() {
    with_timeout(Box::pin(async {
        let (fixtures, nodes, primary) = start_store().await;
        let primary = nodes[primary as usize].as_ref().unwrap();
        let mut operators: Vec<_> = fixtures.iter().enumerate().map(Operator::new).collect();
        let mut now = Timestamp::now();
        exchange(&mut operators[..2], &mut now).await;
        assert_eq!(operators[0].entries().await, json!([1, 1, null]));
        exchange(&mut operators, &mut now).await;

        let revision = async || primary.sql_in(DATABASE, "SELECT revision FROM state").await;
        let settled = revision().await.unwrap();
        assert!(!exchange(&mut operators, &mut now).await);
        assert_eq!(revision().await, Ok(settled));

        now += SignedDuration::from_hours(1);
        exchange(&mut operators, &mut now).await;
        primary.sql(DROP_DATABASE_SQL).await.unwrap();
        exchange(&mut operators, &mut now).await;
        let args = VerifyArgs {
            file: fixtures[0].path(1, "export.json"),
            keys: operators.iter().map(|o| o.key_id.clone()).collect(),
            ..VerifyArgs::default()
        };
        for operator in &operators {
            assert_eq!(operator.entries().await, json!([2, 2, 2]));
            operator.run_plugin(&args.file).await;
            let text = plugin::verify(&args).unwrap();
            assert!(args.keys.iter().all(|key| text.contains(key)), "{text}");
        }
        let operator = &mut operators[0];
        let hourly = &operator.server.get(CHAIN_PATH)["data"]["000000000002.json"];
        let hourly: Envelope = serde_json::from_str(hourly.as_str().unwrap()).unwrap();
        assert!(
            hourly
                .read_unverified()
                .unwrap()
                .received
                .keys()
                .eq(["c1", "c2"])
        );

        // An operator that restarts without a primary keeps attesting, and keeps what it received.
        operator.attestor = Attestor::default();
        operator.observed.clusters = Err(CoordinationError::NotRead);
        operator
            .reconcile(now + SignedDuration::from_hours(1))
            .await;
        assert_eq!(operator.entries().await, json!([3, 2, 2]));

        let mut single = (*operator.observed.store).clone();
        single.spec.clusters.truncate(1);
        operator.observed = ObservedState::new(single);
        operator
            .reconcile(now + SignedDuration::from_mins(61))
            .await;
        assert_eq!(
            operator.server.get(CHAIN_PATH)["data"].get("clusters"),
            None
        );
        kill_all(nodes.into_iter().flatten()).await;
    }))
    .await;
}
