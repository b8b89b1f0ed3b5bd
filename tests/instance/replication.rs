//! Tests streaming replication: synchronous standbys, detaching a standby from its upstream, and
//! unauthorized replication clients.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use domicile::instance::postgres::conninfo::Upstream;
use domicile::instance::postgres::{data_directory, procfs};
use domicile::instance::replication::wal_receiver;
use domicile::shared::tls;

use crate::fixture::*;
use crate::with_timeout;

/// Monitoring must not see the primary as down because a standby joins.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: polls every 5 ms while two standbys are cloned"]
async fn primary_stays_ready_while_sync_standbys_change() {
    with_timeout(async {
        let fixture = Fixture::new(3, "Required").with_fixed_primary();
        let primary = fixture.start(1);
        fixture.wait_for_ready(1).await;
        let add_standbys = async {
            let (second, third) = (fixture.start(2), fixture.start(3));
            fixture.wait_for_sync_standbys(&primary, &[2, 3]).await;
            [third, second]
        };
        let watch_readiness = async {
            loop {
                let status = primary.status().await.expect("the primary responds");
                assert!(status.ready, "{status:?}");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let standbys = tokio::select! {
            standbys = add_standbys => standbys,
            () = watch_readiness => unreachable!("the readiness loop never returns"),
        };
        kill_all(standbys.into_iter().chain([primary])).await;
    })
    .await;
}

/// Starts a primary and one synchronous standby.
async fn start_pair() -> (Fixture, Node, Node) {
    let fixture = Fixture::new(2, "Required").with_fixed_primary();
    let primary = fixture.start(1);
    let standby = fixture.start(2);
    fixture.wait_for_ready(1).await;
    fixture.wait_for_ready(2).await;
    fixture.wait_for_sync_standbys(&primary, &[2]).await;
    (fixture, primary, standby)
}

/// Stops only the standby's WAL streaming. The standby keeps voting and does not reconnect on its
/// own.
async fn detach(standby: &Node) -> Duration {
    detach_within(standby, WAIT_TIMEOUT).await.unwrap()
}

async fn detach_within(standby: &Node, timeout: Duration) -> anyhow::Result<Duration> {
    let pid = u32::try_from(standby.postmaster_pid().unwrap()).unwrap();
    let postmaster = procfs::ProcessId::from_pid(pid).unwrap();
    wal_receiver::detach(&standby.config.run_dir, postmaster, timeout).await
}

async fn wait_for_active_slots(primary: &Node, names: &str) {
    let sql = "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots WHERE active";
    wait_until(&format!("the active slots are {names}"), async || {
        primary.sql(sql).await.as_deref() == Ok(names)
    })
    .await;
}

/// Reverts [`detach`].
fn reattach(fixture: &Fixture, standby: &Node, instance: u32) {
    let certificate = tls::Certificate::read(&standby.config.tls)
        .unwrap()
        .unwrap();
    let upstream = Upstream {
        name: "s-1".into(),
        address: fixture.address(1),
        port: PORT,
    };
    let (voter, name) = (fixture.voter_id(instance), format!("s-{instance}"));
    let run_dir = &standby.config.run_dir;
    let major = data_directory::major_version(&standby.config.volume.join("data"));
    wal_receiver::set_upstream(run_dir, &certificate, &upstream, &voter, &name, 6, major).unwrap();
    let pid = nix::unistd::Pid::from_raw(standby.postmaster_pid().unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGHUP).unwrap();
}

/// A client with a stolen instance key can authenticate to PostgreSQL, but the instance manager
/// then terminates it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn terminates_and_reports_replication_client_with_stolen_key() {
    with_timeout(async {
        let (fixture, primary, standby) = start_pair().await;
        let wal_dir = fixture.path(2, "stolen");
        std::fs::create_dir(&wal_dir).unwrap();
        let tls = |file: &str| standby.config.tls.join(file).display().to_string();
        // libpq rejects a key file that other users can read.
        let key = fixture.path(2, "stolen.key");
        std::fs::copy(tls("tls.key"), &key).unwrap();
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        std::fs::set_permissions(&key, private).unwrap();
        // The client either streams WAL or opens a SQL session, through which `pg_rewind` reads
        // files.
        let cases = [
            (&primary, 1, "pg_receivewal", 1),
            (&primary, 1, "psql", 2),
            (&standby, 2, "pg_receivewal", 1),
        ];
        for (server, host, binary, count) in cases {
            // The client always presents the certificate of s-2, whichever instance it connects to.
            let (stolen, name) = (tls("tls.crt"), format!("s-{host}"));
            let conninfo = format!(
                "host={name} hostaddr={} port={PORT} user=domicile_replication dbname=postgres sslmode=verify-full sslrootcert={} sslcert={stolen} sslkey={}",
                fixture.address(host),
                tls("ca.crt"),
                key.display(),
            );
            let started = std::time::Instant::now();
            let mut client = tokio::process::Command::new(postgres_bin_dir().join(binary));
            client.args(["--dbname", &conninfo]);
            match binary {
                "psql" => client.args(["--command", "SELECT pg_sleep(60)"]),
                _ => client.args(["--no-loop", "--directory"]).arg(&wal_dir),
            };
            let client = client.output().await.unwrap();
            let stderr = String::from_utf8_lossy(&client.stderr).into_owned();
            assert!(
                stderr.contains("terminating connection due to administrator command"),
                "{stderr}"
            );
            println!("{name} terminated the client after {:.1} s", started.elapsed().as_secs_f64());
            let reported = |instance| fixture.instance_status(instance).strangers;
            let expected = format!("with the certificate of s-2 and application_name \"{binary}\"");
            wait_until("the client is reported", async || {
                reported(u32::from(host)).iter().any(|reported| reported.contains(&expected))
            })
            .await;
            let expected_metric = format!("domicile_instance_strangers_cut_total {count}");
            wait_until(&format!("the metrics have {expected_metric}"), async || {
                let (_, metrics) = server.http_get("/metrics").await.unwrap();
                metrics.contains(&expected_metric)
            })
            .await;
        }
        // The store's own replication is unaffected.
        primary.app_sql("CREATE TABLE t (v int)").await.unwrap();
        kill_all([standby, primary]).await;
    })
    .await;
}

/// A driver that tries every host in the application's URI would mistake such a standby for the
/// primary, and its WAL would have an era without an election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manually_promoted_standby_is_stopped_and_rewound() {
    with_timeout(async {
        let (fixture, primary, standby) = start_pair().await;
        let (before, pgdata) = (standby.postmaster_pid(), fixture.pgdata_identity(2));
        let _ = standby.sql("SELECT pg_promote(wait => false)").await;
        wait_until("the standby is stopped", async || {
            standby.postmaster_pid() != before
        })
        .await;
        assert_eq!(
            primary.app_sql("SELECT pg_is_in_recovery()").await,
            Ok("f".into())
        );
        wait_until("the standby is restarted", async || {
            standby.postmaster_pid().is_some_and(|p| Some(p) != before)
        })
        .await;
        fixture.wait_for_ready(2).await;
        assert_eq!(
            fixture.pgdata_identity(2),
            pgdata,
            "the standby was not re-cloned"
        );
        // This commit needs an acknowledgment from the rewound standby.
        primary.app_sql("CREATE TABLE t (v int)").await.unwrap();
        wait_until("the standby has the table", async || {
            standby.app_sql("SELECT count(*) FROM t").await == Ok("0".into())
        })
        .await;
        kill_all([standby, primary]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_waits_for_synchronous_standby() {
    with_timeout(async {
        let fixture = Fixture::new(3, "Required").with_fixed_primary();
        let primary = fixture.start(1);
        fixture.wait_for_ready(1).await;
        // Commits wait from the very start, before any standby exists.
        assert_eq!(
            primary.app_sql("SHOW synchronous_standby_names").await,
            Ok("ANY 1 (\"-\")".into())
        );
        let first = spawn_app_sql(&primary, "CREATE TABLE t (v int)");
        wait_for_blocked_commit(&primary).await;
        let durability = || (fixture.instance_status(1).durable, fixture.instance_status(1).commits_wait);
        wait_until("the primary reports waiting commits", async || durability() == (Some(false), Some(true))).await;
        assert!(!first.is_finished());

        // Simulate the leftovers of an interrupted clone.
        std::fs::create_dir_all(fixture.path(2, "volume/data.new/pg_wal")).unwrap();
        let standby = fixture.start(2);
        fixture.wait_for_ready(2).await;
        first.await.unwrap().unwrap();
        fixture.wait_for_sync_standbys(&primary, &[2]).await;
        wait_until("the commit is durable", async || durability() == (Some(true), None)).await;
        assert!(!fixture.path(2, "volume/data.new").exists());
        assert_eq!(fixture.instance_status(2).system_identifier, fixture.instance_status(1).system_identifier);
        assert_ne!(fixture.instance_status(2).id, fixture.instance_status(1).id);
        wait_for_active_slots(&primary, "s_2").await;
        let reserving = "SELECT count(*) || ' ' || count(restart_lsn) FROM pg_replication_slots";
        assert_eq!(primary.sql(reserving).await, Ok("2 2".into()), "the slot of s-3, which has never run, retains WAL too");
        // The application name includes the volume's ID, so an acknowledgment from another volume
        // does not count as this standby's.
        assert_eq!(
            primary.sql("SELECT application_name || ' ' || state || ' ' || sync_state FROM pg_stat_replication").await,
            Ok(format!("{} streaming quorum", fixture.voter_id(2)))
        );
        assert_eq!(
            primary.app_sql("SHOW synchronous_standby_names").await,
            Ok(format!("ANY 1 (\"{}\")", fixture.voter_id(2)))
        );
        assert_eq!(standby.app_sql("SELECT pg_is_in_recovery()").await, Ok("t".into()));
        wait_until("both instances report the replication", async || {
            let (status, standby_status) = (primary.status().await.unwrap(), standby.status().await.unwrap());
            status.durable
                && status.ready
                && status.replication.first().is_some_and(|r| r.name == "s-2")
                && standby_status.receiver.is_some_and(|r| r.upstream == "s-1")
        })
        .await;
        wait_until("the standby is an endpoint for reads", async || {
            let patch = primary.status_patch.borrow().clone().unwrap();
            patch.read_only.unwrap().addresses.contains(&fixture.address(2))
                && patch.read_write.unwrap().addresses.contains(&fixture.address(1))
        })
        .await;

        // Add a third instance that votes but does not stream, so that the primary keeps its
        // majority without the standby.
        let third = fixture.start(3);
        fixture.wait_for_sync_standbys(&primary, &[2, 3]).await;
        detach(&third).await;
        // While the standby is down, commits wait and the primary reports it.
        standby.stop().await;
        let second = spawn_app_sql(&primary, "INSERT INTO t VALUES (1)");
        wait_for_blocked_commit(&primary).await;
        wait_until("the primary reports waiting commits", async || durability() == (Some(false), Some(true))).await;
        assert!(!second.is_finished());
        let standby = fixture.start(2);
        second.await.unwrap().unwrap();
        fixture.wait_for_ready(2).await;
        // The commit waited for the standby to flush the WAL, not to replay it.
        wait_until("the standby has replayed the row", async || {
            standby.app_sql("SELECT v FROM t").await == Ok("1".into())
        })
        .await;

        // Kill the standby and restart it without the API server.
        standby.kill().await;
        let last = spawn_app_sql(&primary, "INSERT INTO t VALUES (2)");
        wait_for_blocked_commit(&primary).await;
        let restarted = fixture.start_without_api(2);
        restarted.wait_for_http_status("/readyz", 200).await;
        last.await.unwrap().unwrap();
        kill_all([third, restarted, primary]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: fails over in two stores of three instances"]
async fn standby_that_catches_up_during_election_uses_its_slot() {
    with_timeout(async {
        let new_fixture = || Fixture::new(3, "Required");
        for fixture in [new_fixture(), new_fixture().multi_region()] {
            fixture.update_store(|store| {
                store.status.as_mut().unwrap().instances[2].may_be_primary = Some(false);
            });
            let [primary, successor, behind] = [1, 2, 3].map(|n| fixture.start(n));
            fixture.wait_for_sync_standbys(&primary, &[2, 3]).await;
            wait_for_active_slots(&primary, "s_2 s_3").await;
            detach(&behind).await;
            primary.app_sql("CREATE TABLE t (v int)").await.unwrap();
            primary.kill().await;
            wait_for_active_slots(&successor, "s_3").await;
            wait_until("the new primary commits", async || {
                successor.app_sql("INSERT INTO t VALUES (1)").await.is_ok()
            })
            .await;
            kill_all([behind, successor]).await;
        }
    })
    .await;
}

/// Holds the checkpointer at the start of its initialization while the file `hold` exists next to
/// the data directory.
const HOLD_CHECKPOINTER_SOURCE: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <signal.h>
#include <string.h>
#include <unistd.h>

int sigaction(int signal, const struct sigaction *action, struct sigaction *previous) {
    while (strstr(program_invocation_name, "checkpointer") && access("../hold", F_OK) == 0)
        usleep(1000);
    return ((__typeof__(&sigaction)) dlsym(RTLD_NEXT, "sigaction"))(signal, action, previous);
}
"#;

/// Until its checkpointer has started, a release older than May 2025 acknowledges commits without
/// a standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits until a promotion times out"]
async fn promotion_waits_until_synchronous_replication_is_initialized() {
    with_timeout(async {
        let fixture = Fixture::new(3, "Required").with_fixed_primary();
        let fixture = fixture.with_preloaded_library(HOLD_CHECKPOINTER_SOURCE);
        let primary = fixture.start(1);
        fixture.wait_for_ready(1).await;
        primary.stop().await;
        let hold = fixture.path(1, "volume/hold");
        std::fs::write(&hold, "").unwrap();
        let primary = fixture.start(1);
        wait_until("the promotion times out", async || {
            let in_recovery = primary.sql("SELECT pg_is_in_recovery()").await;
            assert_ne!(in_recovery, Ok("f".into()), "the instance was promoted");
            captured_logs().contains("waiting for PostgreSQL's checkpointer to start")
        })
        .await;
        std::fs::remove_file(&hold).unwrap();
        fixture.wait_for_ready(1).await;
        let commit = spawn_app_sql(&primary, "CREATE TABLE t (v int)");
        wait_for_blocked_commit(&primary).await;
        primary.kill().await;
        assert!(commit.await.unwrap().is_err());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn detached_standby_acknowledges_nothing() {
    with_timeout(async {
        let (fixture, primary, standby) = start_pair().await;
        primary.app_sql("CREATE TABLE t (v int)").await.unwrap();
        let run_dir = standby.config.run_dir.clone();
        let postmaster = u32::try_from(standby.postmaster_pid().unwrap()).unwrap();
        let mut longest = Duration::ZERO;
        for round in 0..12u32 {
            wait_until("a WAL receiver is running", async || {
                wal_receiver::find_pid(postmaster).is_some()
            })
            .await;
            // Detach the receiver in different states: just forked, connecting, and streaming.
            if round % 3 != 0 {
                wait_until("the standby streams", async || {
                    primary
                        .sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")
                        .await
                        == Ok("1".into())
                })
                .await;
            }
            let receiver_pid = wal_receiver::find_pid(postmaster);
            longest = longest.max(detach(&standby).await);
            if let Some(receiver_pid) = receiver_pid {
                let title =
                    std::fs::read(format!("/proc/{receiver_pid}/cmdline")).unwrap_or_default();
                assert!(!String::from_utf8_lossy(&title).contains("walreceiver"));
            }
            assert!(!run_dir.join("upstream/tls.key").exists());
            // No standby acknowledges the commit, so it keeps waiting.
            let write = spawn_app_sql(&primary, &format!("INSERT INTO t VALUES ({round})"));
            wait_for_blocked_commit(&primary).await;
            assert_eq!(
                wal_receiver::find_pid(postmaster),
                None,
                "no new WAL receiver was started"
            );
            assert!(!write.is_finished());

            reattach(&fixture, &standby, 2);
            write.await.unwrap().unwrap();
        }
        println!("the slowest detach took {} ms", longest.as_millis());
        kill_all([standby, primary]).await;
    })
    .await;
}

/// A detach must not wait for backends that are still authenticating. At a round-trip time of 80 ms
/// they would add 0.2 s to every failover, and a client that never sends a startup packet would get
/// PostgreSQL stopped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: clones a standby for one rare case"]
async fn unauthenticated_connections_do_not_delay_detach() {
    with_timeout(async {
        // Half of PostgreSQL's `authentication_timeout`, for which a wrong detach would wait.
        const DETACH_TIMEOUT: Duration = Duration::from_secs(30);
        let (fixture, primary, standby) = start_pair().await;
        let postmaster = standby.postmaster_pid().unwrap();
        let mut silent = Vec::new();
        for _ in 0..3 {
            let connection = tokio::net::TcpStream::connect((fixture.address(2), PORT)).await;
            silent.push(connection.unwrap());
        }
        wait_until("each connection has a backend", async || {
            untitled_children(postmaster).len() >= silent.len()
        })
        .await;
        let pid = u32::try_from(postmaster).unwrap();
        assert!(wal_receiver::find_pid(pid).is_some());
        detach_within(&standby, DETACH_TIMEOUT).await.unwrap();
        assert_eq!(wal_receiver::find_pid(pid), None);
        drop(silent);
        wait_until("the backends exit", async || {
            untitled_children(postmaster).is_empty()
        })
        .await;

        // Repeat this over the Unix socket, which the instance manager uses.
        let socket = standby.config.run_dir.join(format!(".s.PGSQL.{PORT}"));
        let silent = tokio::net::UnixStream::connect(socket).await.unwrap();
        // The manager's own backends are briefly untitled too, so wait for one that is untitled in
        // two polls in a row.
        let mut before = untitled_children(postmaster);
        wait_until("the connection has a backend", async || {
            let current = untitled_children(postmaster);
            !std::mem::replace(&mut before, current.clone()).is_disjoint(&current)
        })
        .await;
        detach_within(&standby, DETACH_TIMEOUT).await.unwrap();
        drop(silent);
        kill_all([standby, primary]).await;
    })
    .await;
}

/// Returns the postmaster's children that still have its process title.
fn untitled_children(postmaster: i32) -> BTreeSet<i32> {
    let postmaster_title = procfs::title(postmaster).unwrap();
    let processes = procfs::list_processes().unwrap().into_iter();
    processes
        .filter(|(_, stat)| stat.parent == postmaster)
        .map(|(process, _)| process.pid)
        .filter(|pid| procfs::title(*pid).is_some_and(|title| title == postmaster_title))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: clones a standby for one rare case"]
async fn detach_fails_while_wal_receiver_is_frozen() {
    with_timeout(async {
        let (_fixture, primary, standby) = start_pair().await;
        let postmaster = u32::try_from(standby.postmaster_pid().unwrap()).unwrap();
        let receiver = nix::unistd::Pid::from_raw(wal_receiver::find_pid(postmaster).unwrap());
        nix::sys::signal::kill(receiver, nix::sys::signal::Signal::SIGSTOP).unwrap();
        wait_until("the WAL receiver is stopped", async || {
            let process = procfs::ProcessId::from_pid(receiver.as_raw().cast_unsigned());
            process
                .unwrap()
                .stat()
                .is_some_and(|stat| stat.state == 'T')
        })
        .await;
        let result = detach_within(&standby, Duration::from_millis(300)).await;
        assert!(
            result.is_err(),
            "a live WAL receiver could still send an acknowledgment"
        );
        nix::sys::signal::kill(receiver, nix::sys::signal::Signal::SIGCONT).unwrap();
        detach(&standby).await;
        kill_all([standby, primary]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_follows_moved_primary_and_reclones_if_wal_is_gone() {
    with_timeout(async {
        let fixture = Fixture::new(3, "Required").with_fixed_primary();
        let primary = fixture.start(1);
        let standby = fixture.start(2);
        fixture.wait_for_sync_standbys(&primary, &[2]).await;
        primary.app_sql("CREATE TABLE t (v int)").await.unwrap();
        let before = standby.postmaster_pid();
        primary.stop().await;
        let primary = fixture.start_at(1, 101);
        wait_until("the standby streams from the new address", async || {
            // The standby may already stream while the restarted primary is still waiting to be
            // re-elected.
            let sql = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND NOT pg_is_in_recovery()";
            primary.sql(sql).await == Ok("1".into())
        })
        .await;
        primary.app_sql("INSERT INTO t VALUES (1)").await.unwrap();
        assert_eq!(
            standby.postmaster_pid(),
            before,
            "the standby was reloaded, not restarted"
        );
        fixture.wait_for_ready(2).await;

        // Remove the WAL that the standby needs while it is down. A third instance keeps the
        // majority.
        let third = fixture.start(3);
        fixture.wait_for_sync_standbys(&primary, &[2, 3]).await;
        standby.stop().await;
        wait_until("the WAL sender has released the slot", async || {
            let active = "SELECT active FROM pg_replication_slots WHERE slot_name = 's_2'";
            primary.sql(active).await.as_deref() == Ok("f")
        })
        .await;
        primary
            .sql("SELECT pg_drop_replication_slot('s_2')")
            .await
            .unwrap();
        primary.app_sql("INSERT INTO t VALUES (2)").await.unwrap();
        let mut current_segment = String::new();
        for _ in 0..3 {
            primary.sql("SELECT pg_switch_wal()").await.unwrap();
            primary.sql("CHECKPOINT").await.unwrap();
            current_segment = primary
                .sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
                .await
                .unwrap();
        }
        let wal_dir = primary.config.volume.join("data/pg_wal");
        remove_segments_before(&wal_dir, &current_segment);
        let identity = fixture.instance_status(2).id;
        let standby = fixture.start(2);
        wait_until("the standby is re-cloned", async || {
            let text = standby.http_get("/metrics").await.map(|(_, text)| text);
            text.is_some_and(|t| t.contains("work_duration_seconds{work=\"clone\"}"))
        })
        .await;
        fixture.wait_for_ready(2).await;
        assert_eq!(fixture.instance_status(2).id, identity, "the same volume");
        assert!(!fixture.path(2, "volume/data.new").exists());
        wait_until("the standby has all rows", async || {
            standby.app_sql("SELECT count(*) FROM t").await == Ok("2".into())
        })
        .await;
        kill_all([third, standby, primary]).await;
    })
    .await;
}

/// Removes the WAL segments that precede `segment`.
pub fn remove_segments_before(wal_dir: &Path, segment: &str) {
    for entry in std::fs::read_dir(wal_dir).unwrap().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.len() == 24 && name.as_str() < segment {
            std::fs::remove_file(entry.path()).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preferred_durability_falls_back_to_async_and_recovers() {
    with_timeout(async {
        let fixture = Fixture::new(2, "Preferred").with_fixed_primary();
        let primary = fixture.start(1);
        fixture.wait_for_ready(1).await;
        primary.app_sql("CREATE TABLE t (v int)").await.unwrap();
        let standby = fixture.start(2);
        let standby_names_sql = "SHOW synchronous_standby_names";
        fixture.wait_for_sync_standbys(&primary, &[2]).await;
        let with_standby = Ok(format!("ANY 1 (\"{}\")", fixture.voter_id(2)));
        assert_eq!(primary.app_sql(standby_names_sql).await, with_standby);
        wait_until("the primary reports durable commits", async || {
            fixture.instance_status(1).durable == Some(true)
        })
        .await;
        // The standby keeps voting but no longer streams.
        detach(&standby).await;
        primary.app_sql("INSERT INTO t VALUES (1)").await.unwrap();
        wait_until("the primary reports non-durable commits", async || {
            fixture.instance_status(1).durable == Some(false)
        })
        .await;
        assert_eq!(primary.app_sql(standby_names_sql).await, Ok(String::new()));
        wait_until("no commit waits", async || {
            fixture.instance_status(1).commits_wait.is_none()
        })
        .await;
        reattach(&fixture, &standby, 2);
        wait_until("the standby is synchronous again", async || {
            primary.app_sql(standby_names_sql).await == with_standby
        })
        .await;
        kill_all([standby, primary]).await;
    })
    .await;
}
