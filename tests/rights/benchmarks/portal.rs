//! The cases `portal/…` of `make bench-desk`.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use domicile::api::names::rights::database;
use domicile::requests::export_format::{CHUNK_BYTES, FrameTag};
use domicile_test_support::bench_results::{BenchResult, percentile};
use futures::{StreamExt as _, stream};
use rand::RngCore as _;
use serde_json::json;
use tokio::time::{Instant, interval};

use super::env_or;
use crate::gateway::fixture::{GatewayFixture, WORKFLOW};
use crate::ledger::failover_pair::FailoverPair;
use crate::portal::fixture::{PortalClient, PortalFixture, reference, workflow};
use crate::postgres_server::connect;
use crate::servers::wait_until;

const DEFAULT_CODES_PER_HOUR: u32 = 1_000;
const MAX_CODES_PER_HOUR: u32 = 100_000;
const CONCURRENT_VISITORS: usize = 64;
const WINDOW: Duration = Duration::from_secs(5);

async fn quiet_ledger() -> GatewayFixture {
    let ledger = GatewayFixture::new().await;
    let superuser = ledger.superuser().await;
    for sql in [
        "ALTER SYSTEM SET log_min_duration_statement = -1",
        "SELECT pg_reload_conf()",
    ] {
        superuser.batch_execute(sql).await.unwrap();
    }
    ledger
}

fn row(name: &str, unit: &str, samples: &[f64]) -> BenchResult {
    BenchResult::new(&format!("portal/{name}"), unit, samples).unwrap()
}

/// Submits a form again for as long as the page says that this is safe.
async fn insist(
    visitor: &mut PortalClient,
    path: &str,
    fields: &[(&str, &str)],
    expected: u16,
) -> String {
    loop {
        let (status, page) = visitor.post(path, fields).await;
        if status != 503 {
            assert_eq!(status, expected, "{page}");
            return page;
        }
    }
}

/// Returns the number of confirmed requests that the ledger lacks, plus those that it has beyond them.
pub async fn count_lost(flows: u32, failovers: u32) -> usize {
    let ledger = quiet_ledger().await;
    let mut pair = FailoverPair::start_synchronous(&ledger.postgres, &ledger.ca).await;
    let mut workflow = workflow(&ledger);
    workflow.ledger.hosts = pair.hosts();
    let portal = PortalFixture::start(&ledger, workflow, MAX_CODES_PER_HOUR).await;
    let finished = Cell::new(0);
    let flow = async |n: u32| {
        let (mut visitor, email) = (portal.visitor(), format!("{n}@mail.test"));
        insist(&mut visitor, "/", &[("email", &email)], 303).await;
        insist(
            &mut visitor,
            "/code",
            &[("code", &portal.inbox.code(&email).await)],
            303,
        )
        .await;
        let form = [("regime", "eu-gdpr"), ("kind", "deletion")];
        let id = reference(&insist(&mut visitor, "/request", &form, 200).await);
        // Every tenth visitor reloads the confirmation.
        if n.is_multiple_of(10) {
            assert_eq!(
                reference(&insist(&mut visitor, "/request", &form, 200).await),
                id
            );
        }
        finished.set(finished.get() + 1);
        id
    };
    let confirm = stream::iter(0..flows)
        .map(flow)
        .buffer_unordered(CONCURRENT_VISITORS)
        .collect::<BTreeSet<_>>();
    let fail_over = async {
        for n in 1..=failovers {
            while finished.get() < flows * n / (failovers + 1) {
                let before = finished.get();
                wait_until("another flow has finished", async || {
                    finished.get() > before
                })
                .await;
            }
            pair.fail_over().await;
        }
    };
    let (confirmed, ()) = tokio::join!(confirm, fail_over);
    assert_eq!(confirmed.len(), flows as usize);
    let primary = connect(&pair.primary().superuser_config(&database(WORKFLOW)))
        .await
        .unwrap();
    let stored = primary
        .query("SELECT id::text FROM ledger.request", &[])
        .await
        .unwrap();
    BTreeSet::from_iter(stored.iter().map(|row| row.get(0)))
        .symmetric_difference(&confirmed)
        .count()
}

pub async fn lost() -> BenchResult {
    let lost = count_lost(env_or("FLOWS", 10_000), env_or("KILLS", 10)).await;
    row("lost", "requests", &[lost as f64])
}

/// Measures the time from a visitor's form until the sink has the code, while the worker sends a backlog of letters.
pub async fn code() -> BenchResult {
    const LETTERS: u32 = 100_000;
    let ledger = quiet_ledger().await;
    let portal = PortalFixture::start(&ledger, workflow(&ledger), DEFAULT_CODES_PER_HOUR).await;
    let superuser = ledger.superuser().await;
    // The worker sends nothing until the backlog is complete.
    portal.sql("CREATE FUNCTION public.postpone() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.due_at := ''infinity''; RETURN NEW; END'; \
                CREATE TRIGGER postpone BEFORE INSERT ON ledger.notice FOR EACH ROW EXECUTE FUNCTION public.postpone()").await;
    // More than will be sent during the measurement.
    for batch in 0..LETTERS / 1_000 + 20 {
        let items = (0..1_000).map(|n| json!({"request": {"kind": "deletion", "identifiers": {"email": format!("{batch}.{n}@bulk.test")}}}));
        let body = json!({"requests": Vec::from_iter(items)});
        wait_until("the batch is accepted", async || {
            portal.staff().post("/v1/requests/bulk", &body).await.status == 200
        })
        .await;
    }
    portal.sql("UPDATE ledger.notice SET due_at = now()").await;
    let (mut schedule, portal) = (interval(Duration::from_millis(40)), &portal);
    let arrivals = stream::poll_fn(|cx| schedule.poll_tick(cx).map(Some))
        .take(500)
        .enumerate();
    let seconds = arrivals.map(async |(n, due_at): (usize, Instant)| {
        let email = format!("{n}@mail.test");
        assert_eq!(
            portal.visitor().post("/", &[("email", &email)]).await.0,
            303
        );
        portal.inbox.code(&email).await;
        due_at.elapsed().as_secs_f64()
    });
    let seconds: Vec<f64> = seconds.buffer_unordered(500).collect().await;
    let counts = "SELECT count(*) FILTER (WHERE state = 'queued'), count(*) FILTER (WHERE state = 'accepted') FROM ledger.notice";
    let counts = superuser.query_one(counts, &[]).await.unwrap();
    let (queued, sent): (i64, i64) = (counts.get(0), counts.get(1));
    assert!(
        queued >= LETTERS.into() && sent > 0,
        "{queued} queued, {sent} sent"
    );
    row("code", "s", &[percentile(&seconds, 99).unwrap()])
}

/// Sends 500 forms a second, each from a new address: a third each ask for a code, guess one, and opt out.
async fn flood(template: Vec<PortalClient>) {
    let mut schedule = interval(Duration::from_millis(2));
    let mut posts = tokio::task::JoinSet::new();
    for (n, mut visitor) in template.into_iter().enumerate() {
        schedule.tick().await;
        posts.spawn(async move {
            let email = format!("{}@mail.test", rand::random::<u64>());
            visitor.cookie = format!(
                "__Host-session={}.{}",
                hex::encode(rand::random::<[u8; 32]>()),
                hex::encode(&email)
            );
            let fields = [
                ("email", &*email),
                ("code", "12345678"),
                ("regime", "us-ca-ccpa"),
                ("purpose", "sale"),
            ];
            let (status, page) = visitor
                .post(["/", "/code", "/opt-out"][n % 3], &fields)
                .await;
            assert!([200, 303, 410, 429].contains(&status), "{page}");
        });
    }
    posts.join_all().await;
}

/// Compares the p99 of lookups in alternating windows without and with a flood. The first flood meets unused limits.
pub async fn lookups() -> Vec<BenchResult> {
    let ledger = quiet_ledger().await;
    let portal = PortalFixture::start(&ledger, workflow(&ledger), DEFAULT_CODES_PER_HOUR).await;
    let mut client = portal.gateway.client("website-token");
    let mut window = async |millis: &mut Vec<f64>| {
        let (started_at, mut schedule) = (Instant::now(), interval(Duration::from_millis(5)));
        while started_at.elapsed() < WINDOW {
            schedule.tick().await;
            let (sent_at, body) = (
                Instant::now(),
                json!({"subjects": [{"email": format!("{}@mail.test", millis.len())}]}),
            );
            assert_eq!(client.post("/v1/lookups", &body).await.status, 200);
            millis.push(sent_at.elapsed().as_secs_f64() * 1e3);
        }
    };
    window(&mut Vec::new()).await;
    let (mut without, mut with) = (Vec::new(), Vec::new());
    for _ in 0..12 {
        window(&mut without).await;
        let visitors = Vec::from_iter((0..500 * WINDOW.as_secs()).map(|_| portal.visitor()));
        let posts = tokio::spawn(flood(visitors));
        window(&mut with).await;
        posts.await.unwrap();
    }
    let [without, with] = [without, with].map(|millis| percentile(&millis, 99).unwrap());
    vec![
        row("lookups", "ratio", &[with / without]),
        row("lookups-idle", "ms", &[without]),
        row("lookups-flooded", "ms", &[with]),
    ]
}

/// Measures the portal's peak resident memory. The first download stalls halfway, as behind a proxy whose client is gone.
pub async fn memory() -> BenchResult {
    // With its frame headers, the file fills the 1 GiB of an export.
    const FRAMES: usize = 4_095;
    let ledger = quiet_ledger().await;
    let portal = PortalFixture::start(&ledger, workflow(&ledger), DEFAULT_CODES_PER_HOUR).await;
    let bytes = (0..FRAMES).map(|_| {
        let mut bytes = vec![0; CHUNK_BYTES];
        rand::rng().fill_bytes(&mut bytes);
        (FrameTag::Bytes, bytes)
    });
    let id = portal
        .ready_request(
            "a@mail.test",
            [(FrameTag::File, b"video".to_vec())]
                .into_iter()
                .chain(bytes),
        )
        .await;
    portal.release(&id).await;
    let mut visitor = portal.verified_visitor("a@mail.test", Some(&id)).await;
    let read = async |response: &mut reqwest::Response, limit: usize| {
        let mut received = 0;
        while received < limit
            && let Some(chunk) = response.chunk().await?
        {
            received += chunk.len();
        }
        reqwest::Result::Ok(received)
    };
    let mut stalled = visitor.send("/download", &[]).await;
    assert!(read(&mut stalled, 512 << 20).await.unwrap() >= 512 << 20);
    assert!(
        read(&mut visitor.send("/download", &[]).await, usize::MAX)
            .await
            .unwrap()
            > FRAMES * CHUNK_BYTES
    );
    assert!(
        read(&mut stalled, usize::MAX).await.is_err(),
        "the retry aborts the first download"
    );
    assert_eq!(visitor.post("/received", &[]).await.0, 200);
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", portal.process.id().unwrap())).unwrap();
    let kib: f64 = crate::portal::fixture::between(&status, "VmHWM:", "kB")
        .trim()
        .parse()
        .unwrap();
    row("memory", "MiB", &[kib / 1_024.0])
}
