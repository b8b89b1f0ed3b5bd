//! The case `resolution` of `make bench-rights`: deletions by shared and recycled email addresses,
//! through a real gateway and worker processes.
//!
//! Address `n` can have two accounts, with the IDs `10 n + 1` and `10 n + 2`.

use std::time::{Duration, Instant};

use domicile_test_support::bench_results::{BenchResult, format_table};
use serde_json::{Value, from_value, json};
use tokio::process::Child;

use super::write_results;
use crate::connectors::postgres::{PostgresFixture, postgres_with_schema, rule, target};
use crate::connectors::redis::write_url;
use crate::gateway::fixture::{CANARY, GatewayFixture, RunningGateway};
use crate::postgres_server::PORT;
use crate::verification::deployment::spawn_worker;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_TIMEOUT: Duration = Duration::from_secs(240);

/// What happens to an address. The repeated request for a `Shared` address makes eight requests for
/// every seven addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    Unique,
    Guest,
    /// Both accounts are the requester's.
    TwoOwn,
    Shared,
    /// A third party takes the address between the lookup and the approval.
    Recycled,
    /// The same, for a requester without an account.
    RecycledGuest,
    /// A third party takes the address while the workers are down for two days.
    RecycledEarly,
}

const CASES: [Case; 7] = [
    Case::Unique,
    Case::Guest,
    Case::TwoOwn,
    Case::Shared,
    Case::Recycled,
    Case::RecycledGuest,
    Case::RecycledEarly,
];

fn case_of(n: usize) -> Case {
    CASES[n % CASES.len()]
}

struct Scenario {
    workers: Vec<Child>,
    /// The number of killed workers, or `None` if none are to be killed.
    kills: Option<u32>,
    gateway: RunningGateway,
    fixture: GatewayFixture,
    app: PostgresFixture,
    addresses: usize,
}

impl Scenario {
    async fn start(addresses: usize, kills: Option<u32>) -> Self {
        let schema = "CREATE TABLE customer (id int PRIMARY KEY, email text, is_third_party boolean); CREATE INDEX ON customer (email);
            CREATE TABLE newsletter (email text PRIMARY KEY, is_third_party boolean);
            CREATE TABLE cart (id int PRIMARY KEY, is_third_party boolean);
            CREATE ROLE plain LOGIN PASSWORD 'secret'; GRANT SELECT, DELETE ON customer, newsletter, cart TO plain";
        let (app, fixture) = tokio::join!(postgres_with_schema(schema), GatewayFixture::new());
        if kills.is_some() {
            for sql in [
                "ALTER SYSTEM SET log_min_duration_statement = -1",
                "SELECT pg_reload_conf()",
            ] {
                fixture.superuser().await.batch_execute(sql).await.unwrap();
            }
        }
        let mut workflow = fixture.workflow();
        let resolution = json!({"target": "shop", "table": "customer", "where": {"email": "email"}, "yields": {"customerId": "id"}});
        workflow.resolve = from_value(resolution).unwrap();
        workflow.revision = 1;
        // Both targets are in one database, which two URLs do not reveal.
        let elsewhere = [("carts", "customer"), ("carts", "newsletter"), ("shop", "cart")].map(|(target, table)| {
            json!({"target": target, "omission": table, "reason": "ErasedOtherwise", "because": "by the other target"})
        });
        workflow.accepted_omissions = from_value(json!(elsewhere)).unwrap();
        workflow.targets = vec![
            target(
                "shop",
                None,
                vec![
                    rule("customer", "id", "customerId", &[]),
                    rule("newsletter", "email", "email", &[]),
                ],
            ),
            target("carts", None, vec![rule("cart", "id", "customerId", &[])]),
        ];
        let url = format!(
            "postgresql://plain:secret@{}:{PORT}/app?sslmode=disable",
            app.server.address
        );
        for target in &workflow.targets {
            write_url(fixture.dir.path(), &target.name, &url);
        }
        std::fs::write(
            fixture.dir.path().join("workflow.json"),
            json!(workflow).to_string(),
        )
        .unwrap();
        fixture
            .kube
            .grant("lead", &["get", "update", "identify", "approve"]);
        fixture.kube.grant("clerk", &["get", "update"]);
        let gateway = fixture.start_gateway(&[]).await;
        Self {
            workers: Vec::new(),
            kills,
            gateway,
            fixture,
            app,
            addresses,
        }
    }

    fn worker_log(&self) -> String {
        std::fs::read_to_string(self.fixture.dir.path().join("worker.log")).unwrap()
    }

    /// Runs the workers until every step is done or parked.
    async fn run_until_idle(&mut self) {
        let (ledger, started_at) = (self.fixture.superuser().await, Instant::now());
        let sql = "SELECT FROM ledger.step WHERE state = 'ready' OR state IN ('leased', 'waiting') LIMIT 1";
        while ledger.query_opt(sql, &[]).await.unwrap().is_some() {
            assert!(started_at.elapsed() < IDLE_TIMEOUT, "{}", self.worker_log());
            while self.workers.len() < 2 {
                self.workers.push(spawn_worker(&self.fixture));
            }
            if let Some(kills) = self.kills.as_mut().filter(|_| rand::random_ratio(1, 25)) {
                self.workers
                    .swap_remove(rand::random_range(0..2))
                    .kill()
                    .await
                    .unwrap();
                *kills += 1;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs SQL on the application's database, with the addresses of these cases in the view `a`.
    async fn for_cases(&self, cases: &[Case], sql: &str) {
        let cases = Vec::from_iter(cases.iter().map(|case| *case as usize));
        let view = format!(
            "CREATE TEMP VIEW a AS SELECT n || '@{CANARY}' AS email, 10 * n + 1 + n % 2 AS own, 10 * n + 2 - n % 2 AS other
             FROM generate_series(0, {} - 1) n WHERE n % {} = ANY (ARRAY{cases:?})",
            self.addresses,
            CASES.len()
        );
        self.app.server.execute(&format!("{view}; {sql}")).await;
    }

    async fn add_accounts(&self, cases: &[Case], id: &str, is_third_party: bool) {
        let sql = format!(
            "INSERT INTO customer SELECT {id}, email, {is_third_party} FROM a; INSERT INTO cart SELECT {id}, {is_third_party} FROM a;
             UPDATE newsletter SET is_third_party = {is_third_party} WHERE email IN (SELECT email FROM a)"
        );
        self.for_cases(cases, &sql).await;
    }

    async fn count_rows(&self, condition: &str) -> u32 {
        let counts = ["customer", "newsletter", "cart"]
            .map(|table| format!("(SELECT count(*) FROM {table} WHERE {condition})"));
        self.app
            .server
            .query_value(&format!("SELECT {}", counts.join(" + ")))
            .await
            .parse()
            .unwrap()
    }

    /// Returns the address number and the ID of each request.
    async fn submit(&self, cases: &[Case]) -> Vec<(usize, String)> {
        let (mut client, mut requests) = (self.gateway.client("forms-token"), Vec::new());
        for n in (0..self.addresses).filter(|n| cases.contains(&case_of(*n))) {
            let needs_approval = matches!(case_of(n), Case::Recycled | Case::RecycledGuest);
            let body = json!({"kind": "deletion", "identifiers": {"email": format!("{n}@{CANARY}")}, "needsApproval": needs_approval});
            requests.push((n, client.submit(None, &body).await.id()));
        }
        requests
    }

    /// Tries a plain approval, as careless staff would, and selects accounts only if that fails.
    async fn approve(
        &mut self,
        requests: &[(usize, String)],
        select: impl Fn(usize) -> Option<Value>,
    ) {
        // With the workers stopped, the work accumulates for the phase in which they are killed.
        if self.kills.is_some() {
            self.workers.clear();
        }
        let mut client = self.gateway.client("lead-token");
        for (id, accounts) in requests
            .iter()
            .filter_map(|(n, id)| Some((id, select(*n)?)))
        {
            if client
                .post(&format!("/v1/requests/{id}/approve"), &json!({}))
                .await
                .status
                != 200
            {
                let response = client
                    .post(
                        &format!("/v1/requests/{id}/accounts"),
                        &json!({"accounts": accounts}),
                    )
                    .await;
                assert_eq!(response.status, 200, "{}", response.text);
            }
        }
        self.run_until_idle().await;
    }

    async fn assert_api(&self, requests: &[(usize, String)]) {
        let path = |case: Case, suffix: &str| {
            format!("/v1/requests/{}{suffix}", requests[case as usize].1)
        };
        let (mut lead, mut clerk) = (
            self.gateway.client("lead-token"),
            self.gateway.client("clerk-token"),
        );
        let revealed = lead
            .post(&path(Case::Shared, "/reveal"), &json!({}))
            .await
            .body;
        let candidates = revealed["candidates"].as_array().unwrap();
        assert_eq!(
            Vec::from_iter(candidates.iter().map(|c| &c["customerId"])),
            ["31", "32"]
        );
        assert!(candidates.iter().all(|c| c["email"].is_string()));
        let selection = path(Case::Shared, "/accounts");
        assert_eq!(
            clerk
                .post(&selection, &json!({"accounts": [1]}))
                .await
                .status,
            403
        );
        for body in [
            json!({}),
            json!({"accounts": [0]}),
            json!({"accounts": ["31"]}),
        ] {
            assert_eq!(lead.post(&selection, &body).await.status, 422, "{body}");
        }
        let guest = clerk.get(&path(Case::Guest, "")).await;
        assert!(
            guest.body["state"] == "closed" && guest.text.contains("\"unresolved\""),
            "{}",
            guest.text
        );
    }

    /// Returns the number of third parties' rows that were erased, and of requesters' rows that remain.
    async fn run(&mut self) -> (u32, u32) {
        self.for_cases(&CASES, "INSERT INTO newsletter SELECT email, false FROM a")
            .await;
        self.add_accounts(
            &[Case::Unique, Case::TwoOwn, Case::Shared, Case::Recycled],
            "own",
            false,
        )
        .await;
        self.add_accounts(&[Case::TwoOwn], "other", false).await;
        self.add_accounts(&[Case::Shared, Case::RecycledEarly], "other", true)
            .await;
        let requests = self.submit(&CASES).await;
        let delayed = Vec::from_iter(
            requests
                .iter()
                .filter(|(n, _)| case_of(*n) == Case::RecycledEarly)
                .map(|(_, id)| id),
        );
        let backdate = "UPDATE ledger.request SET submitted_at = submitted_at - interval '2 days' WHERE id::text = ANY ($1)";
        self.fixture
            .superuser()
            .await
            .execute(backdate, &[&delayed])
            .await
            .unwrap();
        self.run_until_idle().await;
        self.assert_api(&requests).await;

        self.for_cases(
            &[Case::Recycled],
            "UPDATE customer SET email = 'moved' WHERE id IN (SELECT own FROM a)",
        )
        .await;
        self.add_accounts(&[Case::Recycled, Case::RecycledGuest], "other", true)
            .await;
        self.approve(&requests, |n| match case_of(n) {
            Case::Unique | Case::Guest => None,
            Case::TwoOwn => Some(json!([1, 2])),
            Case::Shared => Some(json!([1 + n % 2])),
            Case::Recycled | Case::RecycledGuest | Case::RecycledEarly => Some(json!([])),
        })
        .await;

        // The only account that these requests now match is the third party's.
        let mut remaining = self.submit(&[Case::Shared]).await;
        remaining.extend(
            requests
                .into_iter()
                .filter(|(n, _)| case_of(*n) == Case::RecycledGuest),
        );
        self.run_until_idle().await;
        self.approve(&remaining, |_| Some(json!([]))).await;

        let sql = "SELECT FROM ledger.request WHERE state <> 'in-review' OR blocked_by_omission";
        assert_eq!(
            self.fixture
                .superuser()
                .await
                .execute(sql, &[])
                .await
                .unwrap(),
            0
        );
        assert!(!self.worker_log().contains(CANARY));
        // Four cases have a third party, with a row in each of the three tables.
        let third_party_rows = u32::try_from(self.addresses / CASES.len() * 4 * 3).unwrap();
        (
            third_party_rows - self.count_rows("is_third_party").await,
            self.count_rows("NOT is_third_party").await,
        )
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_by_address_erases_only_requesters_accounts() {
    assert_eq!(
        Scenario::start(2 * CASES.len(), None).await.run().await,
        (0, 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-rights"]
async fn wrong_accounts() {
    let mut scenario = Scenario::start(10_000 / 8 * CASES.len(), Some(0)).await;
    let (wrong, missed) = scenario.run().await;
    let rows = [
        ("wrong-accounts", "rows", wrong),
        ("missed", "rows", missed),
        ("kills", "workers", scenario.kills.unwrap()),
    ];
    let results = rows.map(|(name, unit, n)| {
        BenchResult::new(&format!("resolution/{name}"), unit, &[f64::from(n)]).unwrap()
    });
    print!("\n{}", format_table(&results));
    write_results(&results);
    assert_eq!((wrong, missed), (0, 0));
}
