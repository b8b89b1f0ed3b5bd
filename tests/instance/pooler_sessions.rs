//! Tests session state, prepared statements, cancel requests and startup parameters through real
//! poolers in front of one instance.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use axum::extract::Query;
use axum::routing::get;
use axum::{Json, Router};
use domicile::api::pooling::{PRIMARY, PrimaryStatus};
use futures::future::join_all;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::fixture::pooler::Pooler;
use crate::fixture::writer::tls_connector;
use crate::fixture::*;
use crate::with_timeout;

/// The distribution's PgBouncer: 1.18, the oldest supported version, on Debian 12.
const SYSTEM_PGBOUNCER: &str = "/usr/sbin/pgbouncer";
/// A PgBouncer with peering and prepared statements.
const RECENT_PGBOUNCER: &str = "/usr/local/lib/domicile-pgbouncer/pgbouncer";
/// The port of [`SwitchoverControl`].
const STATUS_PORT: u16 = 18108;

/// One instance and its poolers.
struct PoolerFixture {
    store: Fixture,
    node: Node,
    ca: Vec<u8>,
    poolers: Vec<Pooler>,
}

impl PoolerFixture {
    async fn start() -> Self {
        Self::start_in(Fixture::new(1, "Preferred")).await
    }

    /// Starts only the first instance of `store`.
    async fn start_in(store: Fixture) -> Self {
        let node = store.start(1);
        store.wait_for_ready(1).await;
        let ca = std::fs::read(store.path(1, "tls/ca.crt")).unwrap();
        Self {
            store,
            node,
            ca,
            poolers: Vec::new(),
        }
    }

    /// Starts a pooler whose pools have one connection. Returns its address.
    fn add_pooler(&mut self, host: u8, binary: &str, options: &[(&str, &str)]) -> IpAddr {
        assert!(
            Path::new(binary).exists(),
            "{binary} is missing: run scripts/setup"
        );
        let options = [&[("--pgbouncer", binary)], options].concat();
        self.poolers
            .push(Pooler::start_with(&self.store, 1, host, &options));
        self.store.address(host)
    }

    /// Connects without a timeout: on a loaded machine the first login to PostgreSQL can take many seconds.
    async fn connect(&self, pooler: IpAddr) -> Client {
        let mut config = tokio_postgres::Config::new();
        config.host("s-pooler").hostaddr(pooler).port(PORT);
        config.user("app").dbname("app").password(PASSWORD);
        let mut connected = None;
        wait_until("the pooler accepts a client", async || {
            connected = config.connect(tls_connector(&self.ca)).await.ok();
            connected.is_some()
        })
        .await;
        let (client, connection) = connected.unwrap();
        tokio::spawn(connection);
        client
    }

    async fn wait_for_backends(&self, filter: &str, count: u32) {
        let sql =
            format!("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app' AND {filter}");
        wait_until(&format!("{count} backends match {filter}"), async || {
            self.node.sql(&sql).await == Ok(count.to_string())
        })
        .await;
    }

    /// Runs a long statement, awaits `before`, sends the cancel request to `pooler`, and asserts that the statement is canceled.
    async fn assert_cancels(
        &self,
        client: &Client,
        pooler: IpAddr,
        before: impl Future<Output = ()>,
    ) {
        let cancel = async {
            self.wait_for_backends("wait_event = 'PgSleep'", 1).await;
            before.await;
            send_cancel_request(client, pooler).await;
        };
        let (result, ()) = tokio::join!(client.simple_query("SELECT pg_sleep(120)"), cancel);
        let error = result.expect_err("the cancel request was lost");
        assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED), "{error:?}");
    }

    async fn stop(self) {
        join_all(self.poolers.into_iter().map(Pooler::shut_down)).await;
        self.node.stop().await;
    }
}

/// Like libpq, waits for the pooler to close the connection. tokio-postgres closes it at once, which
/// can crash PgBouncer 1.18.
async fn send_cancel_request(client: &Client, pooler: IpAddr) {
    let (sink, mut captured) = tokio::io::duplex(64);
    let token = client.cancel_token();
    token.cancel_query_raw(sink, NoTls).await.unwrap();
    let mut request = [0; 16];
    captured.read_exact(&mut request).await.unwrap();
    let mut stream = TcpStream::connect((pooler, PORT)).await.unwrap();
    stream.write_all(&request).await.unwrap();
    let _ = stream.read_u8().await;
}

/// Returns the first value of the first row.
async fn select(client: &Client, sql: &str) -> String {
    let messages = client.simple_query(sql).await.unwrap();
    let value = messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    value.unwrap().to_owned()
}

/// Returns the body of a successful response from the pooler's HTTP port.
async fn fetch(pooler: IpAddr, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect((pooler, 18008)).await.ok()?;
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
        .await
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    head.contains(" 200 ").then(|| body.to_owned())
}

async fn gauge_equals(pooler: IpAddr, name: &str, value: usize) -> bool {
    let line = format!("domicile_pooler_{name} {value}\n");
    fetch(pooler, "/metrics")
        .await
        .is_some_and(|metrics| metrics.contains(&line))
}

const BACKEND_PID_SQL: &str = "SELECT pg_backend_pid()";
const SESSION_STATE_SQL: &str = "SELECT concat_ws('|', coalesce(current_setting('app.tenant', true), ''), current_setting('search_path'), \
    (SELECT count(*) FROM pg_class WHERE relnamespace = pg_my_temp_schema()), (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'), \
    (SELECT count(*) FROM pg_cursors), (SELECT count(*) FROM pg_prepared_statements), (SELECT count(*) FROM pg_listening_channels()))";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instance_reports_the_oldest_pgbouncer_version() {
    with_timeout(async {
        let mut fixture = PoolerFixture::start().await;
        for (host, binary) in [(21, RECENT_PGBOUNCER), (20, SYSTEM_PGBOUNCER)] {
            fixture.add_pooler(host, binary, &[]);
            let output = tokio::process::Command::new(binary)
                .arg("--version")
                .output();
            let text = String::from_utf8(output.await.unwrap().stdout).unwrap();
            let version = text.split_whitespace().nth(1).unwrap();
            wait_until(&format!("the status names {version}"), async || {
                fixture.store.instance_status(1).pooler_version.as_deref() == Some(version)
            })
            .await;
        }
        fixture.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_state_does_not_leak_even_if_reset_fails() {
    with_timeout(async {
        let mut fixture = PoolerFixture::start().await;
        fixture.node.app_sql("ALTER ROLE app SET search_path = shop").await.unwrap();
        for (host, binary) in [(20, SYSTEM_PGBOUNCER), (21, RECENT_PGBOUNCER)] {
            let pooler = fixture.add_pooler(host, binary, &[]);
            let (first, second) = (fixture.connect(pooler).await, fixture.connect(pooler).await);
            let backend = select(&first, BACKEND_PID_SQL).await;
            let dirty = format!(
                "SET app.tenant = 42; SET search_path = other; CREATE TEMP TABLE scratch (); PREPARE q AS SELECT 1; \
                 DECLARE c CURSOR WITH HOLD FOR SELECT 1; DO $$ BEGIN PERFORM pg_advisory_lock(1); END $$; LISTEN news; {SESSION_STATE_SQL}"
            );
            assert_eq!(select(&first, &dirty).await, "42|other|1|1|1|1|0");
            assert_eq!(select(&second, SESSION_STATE_SQL).await, "|shop|0|0|0|0|0", "{binary}");
            assert_eq!(select(&second, BACKEND_PID_SQL).await, backend, "the connection is reused");

            // Dropping these tables takes longer than the timeout, which aborts the reset.
            let abort_reset = "SET app.tenant = 43; DO $$ BEGIN FOR i IN 1..200 LOOP \
                EXECUTE format('CREATE TEMP TABLE t%s (v text)', i); END LOOP; END $$; SET statement_timeout = 1";
            first.simple_query(abort_reset).await.unwrap();
            assert_ne!(select(&second, BACKEND_PID_SQL).await, backend, "{binary}");
            assert_eq!(select(&second, SESSION_STATE_SQL).await, "|shop|0|0|0|0|0", "{binary}");
        }
        fixture.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_larger_than_socket_buffers_arrive_intact() {
    with_timeout(async {
        let mut fixture = PoolerFixture::start().await;
        let pooler = fixture.add_pooler(20, SYSTEM_PGBOUNCER, &[]);
        let client = fixture.connect(pooler).await;
        let text = "0123456789a".repeat(1 << 20);
        assert!(select(&client, &format!("SELECT '{text}'")).await == text);
        fixture.node.kill().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prepared_statements_work_after_a_migration() {
    with_timeout(async {
        let mut fixture = PoolerFixture::start().await;
        let pooler = fixture.add_pooler(20, RECENT_PGBOUNCER, &[]);
        for (migration, types) in [
            ("CREATE TABLE plan AS SELECT 1 AS id", vec!["int4"]),
            ("ALTER TABLE plan ADD note text", vec!["int4", "text"]),
            (
                "ALTER TABLE plan ALTER id TYPE bigint",
                vec!["int8", "text"],
            ),
        ] {
            fixture.node.app_sql(migration).await.unwrap();
            let client = fixture.connect(pooler).await;
            let statement = client.prepare("SELECT * FROM plan").await.unwrap();
            // Each execution follows a session reset.
            for _ in 0..2 {
                let row = client.query_one(&statement, &[]).await.unwrap();
                let found: Vec<_> = row.columns().iter().map(|c| c.type_().name()).collect();
                assert_eq!(found, types);
            }
        }
        fixture.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canceled_commit_fails_through_pooler_and_is_counted() {
    const CANCEL_SQL: &str =
        "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    with_timeout(async {
        // No standby is started, so every commit waits.
        let store = Fixture::new(3, "Required").with_fixed_primary();
        let mut fixture = PoolerFixture::start_in(store).await;
        let create = "SET synchronous_commit = local; CREATE TABLE t (v int)";
        fixture.node.app_sql(create).await.unwrap();
        let silent_insert = "INSERT INTO t SELECT length(set_config('client_min_messages', 'error', true))";
        for (host, binary) in [(20, SYSTEM_PGBOUNCER), (21, RECENT_PGBOUNCER)] {
            let pooler = fixture.add_pooler(host, binary, &[]);
            for (sql, is_extended, through_pooler) in [
                ("BEGIN; INSERT INTO t VALUES (1); COMMIT", false, false),
                ("INSERT INTO t VALUES (1)", true, false),
                ("INSERT INTO t VALUES (1)", false, true),
                ("BEGIN; SET LOCAL client_min_messages = error; INSERT INTO t VALUES (1); COMMIT", false, true),
                (silent_insert, false, true),
                (silent_insert, true, true),
            ] {
                let client = fixture.connect(pooler).await;
                let commit = async {
                    if is_extended {
                        client.query_typed(sql, &[]).await.map(drop)
                    } else {
                        client.batch_execute(sql).await
                    }
                };
                let cancel = async {
                    wait_for_blocked_commit(&fixture.node).await;
                    if through_pooler {
                        send_cancel_request(&client, pooler).await;
                    } else {
                        fixture.node.sql(CANCEL_SQL).await.unwrap();
                    }
                };
                let (result, ()) = tokio::join!(commit, cancel);
                let code = result.as_ref().err().and_then(tokio_postgres::Error::code);
                assert_eq!(code, Some(&SqlState::TRANSACTION_RESOLUTION_UNKNOWN), "{binary}: {sql}: {result:?}");
            }
            // Canceling any other statement leaves the connection usable.
            let client = fixture.connect(pooler).await;
            fixture.assert_cancels(&client, pooler, async {}).await;
            assert_eq!(select(&client, "SELECT 1").await, "1");
        }
        let direct = spawn_app_sql(&fixture.node, silent_insert);
        wait_for_blocked_commit(&fixture.node).await;
        fixture.node.sql(CANCEL_SQL).await.unwrap();
        direct.await.unwrap().unwrap();
        wait_until("the pooled commits and the direct one are counted", async || {
            let (_, metrics) = fixture.node.http_get("/metrics").await.unwrap();
            metrics.contains("domicile_instance_canceled_commits_total 13\n")
        })
        .await;
        fixture.node.kill().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacknowledged_cancel_request_does_not_affect_later_transactions() {
    with_timeout(async {
        let mut fixture = PoolerFixture::start().await;
        let postmaster = Pid::from_raw(fixture.node.postmaster_pid().unwrap());
        for (host, binary) in [(20, SYSTEM_PGBOUNCER), (21, RECENT_PGBOUNCER)] {
            let pooler = fixture.add_pooler(host, binary, &[]);
            let client = fixture.connect(pooler).await;
            let cancel = async {
                fixture.wait_for_backends("wait_event = 'PgSleep'", 1).await;
                kill(postmaster, Signal::SIGSTOP).unwrap();
                send_cancel_request(&client, pooler).await;
                kill(postmaster, Signal::SIGCONT).unwrap();
                let end_statement = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
                fixture.node.sql(end_statement).await.unwrap();
            };
            let (result, ()) = tokio::join!(client.simple_query("SELECT pg_sleep(120)"), cancel);
            assert_eq!(result.unwrap_err().code(), Some(&SqlState::QUERY_CANCELED));
            assert_eq!(select(&client, "SELECT 1").await, "1", "{binary}");
        }
        fixture.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_request_works_through_any_pooler() {
    with_timeout(async {
        let mut fixture = PoolerFixture::start().await;
        let hosts = [20, 21, 22];
        let peers = hosts.map(|host| fixture.store.address(host).to_string());
        let poolers = hosts.map(|host| {
            fixture.add_pooler(host, RECENT_PGBOUNCER, &[("--peers", &peers.join(","))])
        });
        for pooler in poolers {
            wait_until("the pooler is ready", async || {
                fetch(pooler, "/readyz").await.is_some()
            })
            .await;
        }
        for connected in poolers {
            let client = fixture.connect(connected).await;
            for receiver in poolers {
                fixture.assert_cancels(&client, receiver, async {}).await;
            }
        }
        fixture.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_parameters_are_applied_ignored_or_rejected_as_configured() {
    with_timeout(async {
        let mut fixture = PoolerFixture::start().await;
        let options = [
            ("--ignore-startup-parameters", "statement_timeout"),
            ("--track-extra-parameters", "default_transaction_read_only"),
        ];
        let pooler = fixture.add_pooler(20, RECENT_PGBOUNCER, &options);
        fixture.connect(pooler).await;
        let show = async |name: &str, value: &str| {
            let conninfo = format!("host={pooler} port={PORT} user=app dbname=app sslmode=require options='-c {name}={value}'");
            psql_with(&conninfo, &format!("SHOW {name}"), PASSWORD).await
        };
        assert_eq!(show("statement_timeout", "5000").await, Ok("0".into()));
        assert_eq!(show("default_transaction_read_only", "on").await, Ok("on".into()));
        let other = fixture.connect(pooler).await;
        assert_eq!(select(&other, "SHOW default_transaction_read_only").await, "off");
        let rejected = show("search_path", "shop").await.unwrap_err();
        assert!(rejected.contains("unsupported startup parameter"), "{rejected}");
        fixture.stop().await;
    })
    .await;
}

/// Serves the instance's status to one pooler, so that a test can hold a switchover at each stage. A real one moves on after a second.
struct SwitchoverControl {
    pending: watch::Sender<bool>,
    drained: watch::Receiver<bool>,
}

impl SwitchoverControl {
    async fn serve(address: IpAddr, port: u16) -> Self {
        let ((pending, switchover_pending), (report, drained)) =
            (watch::channel(false), watch::channel(false));
        let status = async move |Query(query): Query<BTreeMap<String, String>>| {
            report.send_replace(query["paused"] == "true");
            let switchover_pending = *switchover_pending.borrow();
            Json(PrimaryStatus {
                serves: true,
                term: 1,
                leaves: switchover_pending,
            })
        };
        let listener = TcpListener::bind((address, port)).await.unwrap();
        tokio::spawn(
            axum::serve(listener, Router::new().route(PRIMARY, get(status))).into_future(),
        );
        Self { pending, drained }
    }

    async fn wait_for_drained(&mut self, expected: bool) {
        self.drained
            .wait_for(|drained| *drained == expected)
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_keeps_pending_logins_and_forwards_cancel_requests() {
    with_timeout(async {
        let mut fixture = PoolerFixture::start().await;
        for (host, binary) in [(20, SYSTEM_PGBOUNCER), (21, RECENT_PGBOUNCER)] {
            let port = STATUS_PORT + u16::from(host);
            let mut switchover = SwitchoverControl::serve(fixture.store.address(1), port).await;
            let pooler =
                fixture.add_pooler(host, binary, &[("--instances-http", &port.to_string())]);
            let limit_connections = async |limit: i32| {
                let sql = format!("ALTER ROLE app CONNECTION LIMIT {limit}");
                fixture.node.sql(&sql).await.unwrap();
            };
            let busy = fixture.connect(pooler).await;
            let (early, late) = (fixture.connect(pooler).await, fixture.connect(pooler).await);

            let announce = async {
                switchover.pending.send_replace(true);
                wait_until("logins are held", async || {
                    gauge_equals(pooler, "primary_reached", 0).await
                })
                .await;
            };
            fixture.assert_cancels(&busy, pooler, announce).await;
            switchover.wait_for_drained(true).await;
            assert!(!gauge_equals(pooler, "connections", 1).await);

            // This client's login stays pending until the limit is lifted, through a whole second switchover.
            limit_connections(0).await;
            let early = tokio::spawn(async move { select(&early, "SELECT 1").await });
            wait_until("a client waits", async || {
                gauge_equals(pooler, "clients_waiting", 1).await
            })
            .await;
            for pending in [false, true, false] {
                switchover.pending.send_replace(pending);
                switchover.wait_for_drained(pending).await;
            }
            let late = tokio::spawn(async move { select(&late, "SELECT 2").await });
            wait_until("both clients wait", async || {
                late.is_finished() || gauge_equals(pooler, "clients_waiting", 2).await
            })
            .await;
            limit_connections(-1).await;
            assert_eq!([early.await.unwrap(), late.await.unwrap()], ["1", "2"]);
            wait_until("connections are reused again", async || {
                select(&busy, BACKEND_PID_SQL).await == select(&busy, BACKEND_PID_SQL).await
            })
            .await;
        }
        fixture.stop().await;
    })
    .await;
}
