//! Tests how erasures from PostgreSQL are verified, and which setups are rejected because a probe
//! would prove nothing: hidden rows, standbys, and a different database cluster.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::connectors::{Connector, TargetError, ConnectorLimits, Presence, FailureReason, build_connector};
use domicile::ledger::model::{Evidence, Identifiers};
use nix::sys::signal::Signal;

use super::postgres::{Postgres, Quiet, Server, rule, rules, target};
use super::redis::write_url;
use super::suite::{LIMITS, World, erase, erased, identifiers, person, probe, proven};
use crate::postgres_server::PORT;
use crate::servers::{folder, until};

const WORKER: &str = "\"rights-w-worker\"";

/// Starts a fixture with the given schema, without granting the worker any privileges on it.
async fn world(schema: &str) -> Postgres {
    let world = Postgres::bare().await;
    world.server.sql(schema).await;
    world
}

fn id(value: &str) -> Identifiers {
    identifiers(&[("id", value)])
}

/// Asserts that the erasure and the probe fail with the same error, and returns that error.
async fn refused(c: &dyn Connector, who: &Identifiers) -> TargetError {
    let who = std::slice::from_ref(who);
    let failure = erase(c, who).await.expect_err("erasing is refused");
    let probed = probe(c, who, &[]).await.expect_err("probing is refused");
    assert_eq!(failure, probed);
    failure
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cant_be_seen_whole_is_refused() {
    let w = world(&format!(
        "CREATE TABLE hidden (id bigint); ALTER TABLE hidden ENABLE ROW LEVEL SECURITY; \
         CREATE TABLE blind (id bigint); CREATE TABLE kept (id bigint); \
         CREATE TABLE base (id bigint); CREATE VIEW seen AS SELECT * FROM base; \
         CREATE TABLE photos (id bytea); CREATE TABLE must (id bigint, name text NOT NULL); \
         CREATE SCHEMA closed; CREATE TABLE closed.t (id bigint); \
         GRANT ALL ON hidden, base, seen, photos, must, closed.t TO {WORKER}; \
         GRANT DELETE ON blind TO {WORKER}; GRANT SELECT ON kept TO {WORKER}"
    ))
    .await;
    for (rule, reason, words) in [
        (
            rule("hidden", "id", "id", &[]),
            FailureReason::Refused,
            "BYPASSRLS",
        ),
        (
            rule("blind", "id", "id", &[]),
            FailureReason::Refused,
            "GRANT SELECT",
        ),
        (
            rule("kept", "id", "id", &[]),
            FailureReason::Refused,
            "GRANT DELETE",
        ),
        (
            rule("seen", "id", "id", &[]),
            FailureReason::Refused,
            "seen is a view",
        ),
        (rule("photos", "id", "id", &[]), FailureReason::Refused, "bytea"),
        (
            rule("must", "id", "id", &["name"]),
            FailureReason::Refused,
            "NOT NULL",
        ),
        (
            rule("closed.t", "id", "id", &[]),
            FailureReason::Refused,
            "GRANT USAGE",
        ),
        (
            rule("nothing", "id", "id", &[]),
            FailureReason::Missing,
            "no table nothing in schema public",
        ),
        (
            rule("Base", "id", "id", &[]),
            FailureReason::Missing,
            "no table Base",
        ),
        (
            rule("base", "Id", "id", &[]),
            FailureReason::Missing,
            "no column Id",
        ),
        (
            rule("nowhere.base", "id", "id", &[]),
            FailureReason::Missing,
            "schema nowhere",
        ),
    ] {
        let failure = refused(&*w.by(vec![rule]), &id("7")).await;
        assert_eq!(failure.reason, reason, "{failure}");
        assert!(failure.detail.contains(words), "{failure}");
    }
    w.server
        .sql(&format!(
            "ALTER ROLE {WORKER} BYPASSRLS; INSERT INTO hidden VALUES (7)"
        ))
        .await;
    let evidence = erased(&*w.by(vec![rule("hidden", "id", "id", &[])]), &[id("7")]).await;
    assert_eq!(evidence[0].0["rows"]["hidden"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_column_must_match_and_an_index_is_used() {
    let w = world(&format!(
        "CREATE TABLE t (tenant text, id int, PRIMARY KEY (tenant, id)); \
         INSERT INTO t SELECT x, n FROM generate_series(1, 20000) AS n, unnest('{{a,b}}'::text[]) AS x; ANALYZE t; \
         GRANT SELECT, DELETE ON t TO {WORKER}"
    ))
    .await;
    let mut both = rule("t", "id", "id", &[]);
    both.columns.insert("tenant".into(), "tenant".into());
    let c = w.by(vec![both]);
    let people: Vec<_> = (1..=50)
        .map(|n| identifiers(&[("id", &n.to_string()), ("tenant", "a")]))
        .collect();
    // A backend flushes its statistics at the latest when it exits.
    let alone = async || {
        let others = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'";
        until("no other session is connected", async || {
            w.server.value(others).await == "1"
        })
        .await;
    };
    let scans = async |kind: &str| -> i64 {
        let sql = format!("SELECT {kind} FROM pg_stat_user_tables WHERE relname = 't'");
        w.server.value(&sql).await.parse().unwrap()
    };
    alone().await;
    let before = (scans("seq_scan").await, scans("idx_scan").await);
    let evidence = erased(&*c, &people).await;
    assert!(evidence.iter().all(|e| e.0["rows"]["t"] == 1));
    proven(&*c, &people, &evidence).await;
    drop(c);
    alone().await;
    assert_eq!(
        scans("seq_scan").await,
        before.0,
        "the table was scanned sequentially"
    );
    assert!(scans("idx_scan").await >= before.1 + 2);
    assert_eq!(w.server.value("SELECT count(*) FROM t").await, "39950");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unlisted_table_that_refers_is_named() {
    let w = Postgres::new().await;
    let people = [person(1)];
    w.plant(&people[0]).await;
    w.poison(&people[0]).await;
    let before = w.everything().await;
    let answers = erase(&*w.connector(), &people).await.unwrap();
    let failure = answers[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(
        failure.detail.contains("rows of shop.disputes still refer"),
        "{failure}"
    );
    assert_eq!(w.everything().await, before, "the erasure is atomic");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_turns_a_delete_into_nothing_is_caught() {
    let w = world(&format!(
        "CREATE TABLE t (id int); INSERT INTO t VALUES (1); \
         CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
         CREATE TRIGGER keep BEFORE DELETE ON t FOR EACH ROW EXECUTE FUNCTION keep(); \
         CREATE TABLE r (id int); INSERT INTO r VALUES (1); \
         CREATE RULE keep AS ON DELETE TO r DO INSTEAD NOTHING; \
         GRANT SELECT, DELETE ON t, r TO {WORKER}"
    ))
    .await;
    let c = w.by(vec![rule("t", "id", "id", &[])]);
    let evidence = erased(&*c, &[id("1")]).await;
    assert_eq!(
        probe(&*c, &[id("1")], &evidence).await.unwrap(),
        [Ok(Presence::Present)]
    );
    let c = w.by(vec![rule("r", "id", "id", &[])]);
    assert_eq!(
        erase(&*c, &[id("1")]).await.unwrap_err().reason,
        FailureReason::Refused
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn triggers_find_their_own_search_path() {
    let w = world(&format!(
        "CREATE SCHEMA app; CREATE TABLE app.t (id int); CREATE TABLE app.audit (n int); INSERT INTO app.t VALUES (1); \
         ALTER ROLE {WORKER} SET search_path = app; \
         CREATE FUNCTION app.note() RETURNS trigger LANGUAGE plpgsql AS \
           'BEGIN INSERT INTO audit VALUES (1); RETURN OLD; END'; \
         CREATE TRIGGER note AFTER DELETE ON app.t FOR EACH ROW EXECUTE FUNCTION app.note(); \
         GRANT USAGE ON SCHEMA app TO {WORKER}; GRANT SELECT, DELETE ON app.t TO {WORKER}; \
         GRANT INSERT ON app.audit TO {WORKER}"
    ))
    .await;
    erased(&*w.by(vec![rule("app.t", "id", "id", &[])]), &[id("1")]).await;
    assert_eq!(w.server.value("SELECT count(*) FROM app.audit").await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_row_holds_up_only_its_person() {
    let w = Postgres::new().await;
    let people: Vec<_> = (0..16).map(person).collect();
    for one in &people {
        w.plant(one).await;
    }
    let mut admin = w.server.admin().await;
    let lock = admin.transaction().await.unwrap();
    let sql = "SELECT FROM shop.customers WHERE email = $1 FOR UPDATE";
    lock.query(sql, &[&Quiet(people[5].values("email")[0].clone())])
        .await
        .unwrap();
    // Use long timeouts, so that a loaded machine is not mistaken for a lock.
    let limits = ConnectorLimits {
        response: Duration::from_secs(30),
        bisection: Duration::from_secs(30),
        ..LIMITS
    };
    let database = w.database(&[&w.server.address]);
    let c = w.of(&target("app", Some(database), rules()), limits);
    let begun = Instant::now();
    let answers = erase(&*c, &people).await.unwrap();
    assert!(begun.elapsed() < limits.bisection, "{:?}", begun.elapsed());
    for (n, answer) in answers.iter().enumerate() {
        match answer {
            Ok(_) => assert_ne!(n, 5),
            Err(failure) => assert_eq!((n, failure.reason), (5, FailureReason::Locked)),
        }
    }
    lock.rollback().await.unwrap();
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
    // A table lock fails every subject, but within a bounded time.
    let lock = admin.transaction().await.unwrap();
    lock.batch_execute("LOCK TABLE shop.customers")
        .await
        .unwrap();
    let begun = Instant::now();
    let answers = erase(&*c, &people).await.unwrap();
    assert!(
        answers
            .iter()
            .all(|a| a.as_ref().is_err_and(|f| f.reason == FailureReason::Locked))
    );
    assert!(
        begun.elapsed() < limits.bisection + limits.response,
        "{:?}",
        begun.elapsed()
    );
    assert_eq!(
        probe(&*c, &people, &[]).await.unwrap_err().reason,
        FailureReason::Locked
    );
}

/// Returns the evidence and the residue period, in days, of a probe result that must be `Absent`.
fn gone(seen: &Result<Presence, TargetError>) -> (&Evidence, i64) {
    let Ok(Presence::Absent {
        evidence,
        residue_until: Some(until),
    }) = seen
    else {
        panic!("{seen:?}")
    };
    let read: jiff::Timestamp = serde_json::from_value(evidence.0["readAt"].clone()).unwrap();
    (evidence, until.duration_since(read).as_hours() / 24)
}

/// Enables synchronous replication and waits until the standby is synchronous.
async fn synchronous(w: &Postgres) {
    w.server
        .sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
        .await;
    w.server.sql("SELECT pg_reload_conf()").await;
    until("the standby is synchronous", async || {
        w.server
            .value("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'")
            .await
            == "1"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standbys_that_are_away_are_said() {
    let w = Postgres::new().await;
    let standby = Server::standby(&w.server, &w.authority).await;
    synchronous(&w).await;
    let people = [person(1), person(2), person(3)];
    for one in &people {
        w.plant(one).await;
    }
    // List the standby first, so that the connector must find the primary.
    let database = w.database(&[&standby.address, &w.server.address]);
    let c = w.of(&target("app", Some(database), rules()), LIMITS);
    let one = &people[..1];
    let evidence = erased(&*c, one).await;
    // The commit waited until the standby had applied it.
    let shown = standby.value("SELECT count(*) FROM shop.customers").await;
    assert_eq!(shown, "2");
    let seen = probe(&*c, one, &evidence).await.unwrap();
    let (proof, days) = gone(&seen[0]);
    assert_eq!(days, 1);
    assert_eq!(proof.0["standbys"]["showIt"], 1);
    assert_eq!(proof.0["standbys"]["awayOrBehind"], 0);

    // Switch to asynchronous replication and pause WAL replay on the standby.
    w.server
        .sql("ALTER SYSTEM RESET synchronous_standby_names")
        .await;
    w.server.sql("SELECT pg_reload_conf()").await;
    until("no standby is synchronous", async || {
        w.server
            .value("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'")
            .await
            == "0"
    })
    .await;
    standby.value("SELECT pg_wal_replay_pause()").await;
    let two = &people[1..2];
    let evidence = erased(&*c, two).await;
    let seen = probe(&*c, two, &evidence).await.unwrap();
    let (proof, days) = gone(&seen[0]);
    assert_eq!(days, 30);
    assert_eq!(proof.0["standbys"]["awayOrBehind"], 1);

    // Stop the standby.
    standby.stop();
    until("the standby has disconnected", async || {
        w.server
            .value("SELECT count(*) FROM pg_stat_replication")
            .await
            == "0"
    })
    .await;
    let three = &people[2..];
    let evidence = erased(&*c, three).await;
    let seen = probe(&*c, three, &evidence).await.unwrap();
    assert_eq!(gone(&seen[0]).1, 30);

    // Restart the standby.
    standby.run().await;
    until("the standby has replayed the erasure", async || {
        let seen = probe(&*c, three, &evidence).await.unwrap();
        gone(&seen[0]).1 == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stores_backups_prolong_what_may_be_left() {
    let w = Postgres::new().await;
    let people = [person(1)];
    let database = w.database(&[&w.server.address]);
    let c = w.of(&target("app", Some(database), rules()), LIMITS);
    let evidence = erased(&*c, &people).await;
    for (set, days) in [("", 1), ("16", 16)] {
        // Set the parameter as a store's instance manager does. It applies only to new sessions.
        let set = format!("ALTER DATABASE app SET domicile.backups_gone_after_days = '{set}'");
        w.server.sql(&set).await;
        let c = w.of(
            &target("app", Some(w.database(&[&w.server.address])), rules()),
            LIMITS,
        );
        let seen = probe(&*c, &people, &evidence).await.unwrap();
        let (proof, left) = gone(&seen[0]);
        assert_eq!(left, days);
        let said = proof.0.get("unreadableInBackupsAfterDays");
        assert_eq!(
            said.and_then(serde_json::Value::as_i64),
            (days > 1).then_some(days)
        );
    }

    // Backups are turned off, so the existing ones do not expire.
    let off = "ALTER DATABASE app SET domicile.backups_rest = 'on'";
    w.server.sql(off).await;
    let database = w.database(&[&w.server.address]);
    let c = w.of(&target("app", Some(database), rules()), LIMITS);
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    let (proof, left) = gone(&seen[0]);
    assert_eq!(left, 16);
    assert!(!proof.0.contains_key("unreadableInBackupsAfterDays"));
    assert!(proof.0.contains_key("staysInBackups"), "{proof:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_erased_before_the_quorum_has_it() {
    let w = Postgres::new().await;
    let standby = Server::standby(&w.server, &w.authority).await;
    let people = [person(1)];
    w.plant(&people[0]).await;
    synchronous(&w).await;
    let c = w.connector();
    standby.signal(Signal::SIGSTOP);
    let waiting =
        "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let cancelled = async || w.server.value(waiting).await != "0";
    let failure = erase(&*c, &people).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Timeout);
    assert!(failure.maybe_applied);
    // If the wait for the standby is canceled, PostgreSQL treats the commit as successful. The rows
    // are gone on the primary, but a failover would bring them back. The next erasure must
    // therefore wait for the standby even though it finds no rows.
    until("a commit waits", cancelled).await;
    until("the rows are gone", async || w.left(&people[0]).await == 0).await;
    assert_eq!(
        erase(&*c, &people).await.unwrap_err().reason,
        FailureReason::Timeout
    );
    until("a commit waits", cancelled).await;
    // A cancellation while the connector is still waiting for the commit is not a success either.
    let (answer, _) = tokio::join!(erase(&*c, &people), until("a commit waits", cancelled));
    let failure = answer.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Timeout);
    assert!(failure.detail.contains("was canceled"), "{failure}");
    assert!(failure.maybe_applied);
    standby.signal(Signal::SIGCONT);
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_system_proves_nothing() {
    let (one, same, other) = tokio::join!(Postgres::new(), Postgres::new(), Postgres::alien());
    let people = [person(1)];
    let evidence = erased(&*one.connector(), &people).await;
    // Advance the WAL, so that neither server is behind the erasure's LSN.
    for w in [&same, &other] {
        for _ in 0..3 {
            w.server.value("SELECT pg_switch_wal()").await;
            w.server.sql("CREATE TABLE more (); DROP TABLE more").await;
        }
    }
    proven(&*same.connector(), &people, &evidence).await;
    let seen = probe(&*other.connector(), &people, &evidence)
        .await
        .unwrap();
    let failure = seen[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Protocol);
    assert!(
        failure.detail.contains("system identifier differs"),
        "{failure}"
    );
}

/// The same database cluster at an earlier LSN, for example after a restore from a backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_system_from_before_the_erasure_proves_nothing() {
    let (one, before) = tokio::join!(Postgres::new(), Postgres::new());
    let people = [person(1)];
    for _ in 0..3 {
        one.server.value("SELECT pg_switch_wal()").await;
        one.server
            .sql("CREATE TABLE more (); DROP TABLE more")
            .await;
    }
    let evidence = erased(&*one.connector(), &people).await;
    let seen = probe(&*before.connector(), &people, &evidence)
        .await
        .unwrap();
    let failure = seen[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Protocol);
    assert!(failure.detail.contains("is behind"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_by_url() {
    let w = Postgres::new().await;
    let roles = "CREATE ROLE tls LOGIN PASSWORD 'p@ss'; CREATE ROLE plain LOGIN PASSWORD 'p@ss'";
    w.server.sql(roles).await;
    w.server
        .sql(&SCHEMA_GRANTS.replace("ROLE", "tls, plain"))
        .await;
    let people = [person(1), person(2)];
    for one in &people {
        w.plant(one).await;
    }
    let dir = folder();
    let target = target("shop", None, rules());
    let connector =
        || build_connector(&target, Path::new("/"), dir.path(), "unused", LIMITS).unwrap();
    let at = format!("{}:{PORT}/app", w.server.address);
    let tls = format!("postgresql://tls:p%40ss@{at}");
    write_url(dir.path(), "shop", &format!("{tls}?sslmode=disable"));
    let failure = erase(&*connector(), &people).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
    // The test CA is not among the public roots.
    write_url(dir.path(), "shop", &format!("{tls}?sslmode=require"));
    let failure = erase(&*connector(), &people).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
    std::fs::copy(w.tls.path().join("ca.crt"), dir.path().join("shop/ca.crt")).unwrap();
    for url in [&tls, &format!("{tls}?sslmode=verify-full")] {
        write_url(dir.path(), "shop", url);
        let c = connector();
        let evidence = erased(&*c, &people[..1]).await;
        let seen = probe(&*c, &people[..1], &evidence).await.unwrap();
        // The residue period of an external PostgreSQL is unknown, and the evidence states that.
        let (proof, days) = gone(&seen[0]);
        assert_eq!(days, 30);
        let said = |name: &str| proof.0[name].as_str().unwrap_or_default().to_owned();
        assert!(said("standbys").contains("synchronous_standby_names is empty"));
        assert!(said("residue").contains("assumed"));
    }
    // Use a host name that is not in the server's certificate.
    write_url(
        dir.path(),
        "shop",
        &tls.replace(&w.server.address, "localhost")
            .replace("localhost:", "localhost.localdomain:"),
    );
    let failure = erase(&*connector(), &people).await.unwrap_err();
    assert!(
        matches!(failure.reason, FailureReason::Credentials | FailureReason::Unreachable),
        "{failure}"
    );
    write_url(dir.path(), "shop", &tls.replace("p%40ss", "geheim"));
    let failure = erase(&*connector(), &people).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
    assert!(!failure.detail.contains("geheim"), "{failure}");
    write_url(dir.path(), "shop", &tls.replace("/app", "/nothing"));
    assert_eq!(
        erase(&*connector(), &people).await.unwrap_err().reason,
        FailureReason::Missing
    );
    write_url(
        dir.path(),
        "shop",
        &format!("postgresql://plain:p%40ss@{at}?sslmode=disable"),
    );
    let c = connector();
    let evidence = erased(&*c, &people[1..]).await;
    proven(&*c, &people[1..], &evidence).await;
}

const SCHEMA_GRANTS: &str = "GRANT USAGE ON SCHEMA shop TO ROLE; \
    GRANT SELECT, DELETE ON shop.customers, shop.orders, shop.items, shop.messages, shop.newsletters, \
    public.\"Profiles\" TO ROLE; GRANT SELECT, UPDATE (customer_id, name, address) ON shop.invoices TO ROLE";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_host_doesnt_hold_up_the_primary() {
    let w = Postgres::new().await;
    let standby = Server::standby(&w.server, &w.authority).await;
    standby.signal(Signal::SIGSTOP);
    let people = [person(1)];
    w.plant(&people[0]).await;
    let database = w.database(&[&standby.address, &w.server.address]);
    let c = w.of(&target("app", Some(database), rules()), LIMITS);
    let begun = Instant::now();
    erased(&*c, &people).await;
    assert!(
        begun.elapsed() < Duration::from_secs(3),
        "{:?}",
        begun.elapsed()
    );
}
