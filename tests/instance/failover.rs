//! Tests failover among three instances, which elect a primary without the operator or the API
//! server. Also provides helpers for other failover tests.

mod liveness;
mod relay;

use std::time::{Duration, Instant};

use domicile::api::privacy_data_store::{InstanceRole, failover_reasons};
use domicile::instance::postgres::process_tree::ProcessTree;
use domicile::instance::postgres::procfs::ProcessId;
use domicile::instance::postgres::wal;
use domicile::instance::replication::wal_receiver;
use nix::sys::signal::Signal;

use crate::fixture::writer::{Writer, connect, wait_for_session};
use crate::fixture::*;
use crate::with_timeout;

/// Starts a store of three instances and waits until all of them stream and vote.
pub async fn start_three_instances() -> (Fixture, Vec<Option<Node>>) {
    start_instances(Fixture::new(3, "Required")).await
}

/// Returns a store of three instances for tests in which an instance stops responding, so that the
/// others have to wait for the detection time.
fn fast_detection_fixture() -> Fixture {
    Fixture::new(3, "Required").with_detection_seconds(DEFAULT_DETECTION_SECONDS)
}

/// Like [`start_three_instances`], but with the given fixture.
pub async fn start_instances(fixture: Fixture) -> (Fixture, Vec<Option<Node>>) {
    let nodes: Vec<Option<Node>> = (1..=3).map(|n| Some(fixture.start(n))).collect();
    for n in 1..=3 {
        fixture.wait_for_ready(n).await;
    }
    wait_for_primary(&nodes, 2).await;
    (fixture, nodes)
}

/// Waits until exactly one instance is a ready primary, with at least `members` synchronous
/// standbys applied. Returns its index.
pub async fn wait_for_primary(nodes: &[Option<Node>], members: usize) -> usize {
    let mut primaries = Vec::new();
    let converged = poll_until(async || {
        primaries.clear();
        for (i, node) in nodes.iter().enumerate() {
            let Some(node) = node else { continue };
            if let Some(status) = node.status().await
                && status.role == InstanceRole::Primary
                && status.ready
            {
                let quorum = status.synchronous.clone().unwrap_or_default();
                primaries.push((i, quorum.members.len(), quorum.in_force));
            }
        }
        matches!(primaries[..], [(_, count, true)] if count >= members)
    })
    .await;
    assert!(
        converged,
        "expected one primary with {members} synchronous standbys, got (index, standbys, applied): {primaries:?}"
    );
    primaries[0].0
}

fn instance_number(index: usize) -> u32 {
    u32::try_from(index).unwrap() + 1
}

fn node_at(nodes: &[Option<Node>], index: usize) -> &Node {
    nodes[index].as_ref().unwrap()
}

/// Waits until the instance is ready again and the primary has two synchronous standbys. Returns
/// the primary's index.
///
/// The instance usually rejoins as a standby, but it may be elected if the others were slow to
/// agree.
pub async fn wait_for_rejoin(fixture: &Fixture, nodes: &[Option<Node>], index: usize) -> usize {
    // Query the instance itself first, because its status entry may date from before the outage.
    wait_until("the instance is ready again", async || {
        let status = node_at(nodes, index).status().await;
        status.is_some_and(|s| s.ready)
    })
    .await;
    fixture.wait_for_ready(instance_number(index)).await;
    wait_for_primary(nodes, 2).await
}

/// Stops the writer and asserts that the primary has every acknowledged row. Returns the longest
/// write outage.
pub async fn verify_writes(
    label: &str,
    nodes: &[Option<Node>],
    primary: usize,
    writer: Writer,
) -> Duration {
    writer.finish(label, node_at(nodes, primary)).await
}

pub async fn reset_table(nodes: &[Option<Node>], primary: usize) {
    let sql = "DROP TABLE IF EXISTS t; CREATE TABLE t (v bigint)";
    node_at(nodes, primary).app_sql(sql).await.unwrap();
}

/// Waits until the table `t` has at least `count` rows.
pub async fn wait_for_rows(nodes: &[Option<Node>], primary: usize, count: usize) {
    wait_until("rows are written", async || {
        let sql = format!("SELECT count(*) >= {count} FROM t");
        node_at(nodes, primary).sql_in("app", &sql).await == Ok("t".into())
    })
    .await;
}

/// Returns the SCRAM verifier of the application's password.
async fn scram_verifier(node: &Node) -> String {
    node.sql("SELECT rolpassword FROM pg_authid WHERE rolname = 'app'")
        .await
        .unwrap()
}

pub fn postgres_processes(node: &Node) -> std::collections::BTreeSet<ProcessId> {
    let pid = u32::try_from(node.postmaster_pid().unwrap()).unwrap();
    let processes = ProcessTree::new(ProcessId::from_pid(pid).unwrap())
        .live_processes()
        .unwrap();
    assert!(processes.len() > 4);
    processes
}

/// Keeps opening connections that never send a startup packet. PostgreSQL forks a backend for each,
/// allows it a minute to authenticate, and waits for the most recent ones during shutdown.
async fn open_silent_connections(address: std::net::IpAddr) {
    let mut held = std::collections::VecDeque::new();
    loop {
        if let Ok(connection) = tokio::net::TcpStream::connect((address, PORT)).await {
            held.push_back(connection);
        }
        if held.len() > 64 {
            held.pop_front();
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Fills every connection slot with a session that is idle in a transaction.
async fn exhaust_connections(node: &Node) -> Vec<tokio_postgres::Client> {
    let ca = std::fs::read(node.config.tls.join("ca.crt")).unwrap();
    let mut clients = Vec::new();
    wait_until("all connection slots are in use", async || {
        if let Some(client) = connect(&node.config.instance, node.config.address, &ca).await {
            let transaction = client.batch_execute("BEGIN; INSERT INTO t VALUES (0)");
            transaction.await.unwrap();
            clients.push(client);
            return false;
        }
        let result = node.app_sql("SELECT 1").await;
        result.is_err_and(|e| e.contains("remaining connection slots are reserved"))
    })
    .await;
    clients
}

async fn wal_receiver_process(standby: &Node) -> ProcessId {
    let pid = standby.sql("SELECT pid FROM pg_stat_wal_receiver").await;
    ProcessId::from_pid(pid.unwrap().parse().unwrap()).unwrap()
}

/// Stops only the standby's WAL streaming. The standby keeps voting and does not reconnect on its
/// own.
async fn detach_standby(node: &Node) {
    let pid = u32::try_from(node.postmaster_pid().unwrap()).unwrap();
    let postmaster = ProcessId::from_pid(pid).unwrap();
    wal_receiver::detach(&node.config.run_dir, postmaster, WAIT_TIMEOUT)
        .await
        .unwrap();
}

/// Returns `t` if `node` has a replication slot that retains WAL for the instance at `index`.
async fn slot_retains_wal(node: &Node, index: usize) -> Result<String, String> {
    let filter = format!("WHERE slot_name = 's_{}'", instance_number(index));
    node.sql(&format!(
        "SELECT restart_lsn IS NOT NULL FROM pg_replication_slots {filter}"
    ))
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_primary_is_replaced_and_rejoins_as_standby() {
    with_timeout(async {
        let (fixture, mut nodes) = start_three_instances().await;
        let primary = wait_for_primary(&nodes, 2).await;
        reset_table(&nodes, primary).await;
        for standby in (0..3).filter(|i| *i != primary) {
            wait_until("the standby retains WAL for the primary", async || {
                slot_retains_wal(node_at(&nodes, standby), primary).await == Ok("t".into())
            })
            .await;
        }
        let writer = Writer::start(&fixture, 3);
        wait_for_rows(&nodes, primary, 50).await;
        let started = Instant::now();
        nodes[primary].take().unwrap().kill().await;
        let next = wait_for_primary(&nodes, 1).await;
        println!("new primary after {:?}", started.elapsed());
        assert_ne!(next, primary);
        assert_eq!(
            slot_retains_wal(node_at(&nodes, next), primary).await,
            Ok("t".into())
        );
        nodes[primary] = Some(fixture.start(instance_number(primary)));
        let final_primary = wait_for_rejoin(&fixture, &nodes, primary).await;
        verify_writes("primary killed", &nodes, final_primary, writer).await;

        // Kill all instances at once, and restart them without the API server.
        reset_table(&nodes, final_primary).await;
        let writer = Writer::start(&fixture, 3);
        wait_for_rows(&nodes, final_primary, 50).await;
        let mut taken = nodes.drain(..).map(|n| n.unwrap());
        let (a, b, c) = (taken.next(), taken.next(), taken.next());
        drop(taken);
        tokio::join!(a.unwrap().kill(), b.unwrap().kill(), c.unwrap().kill());
        let started = Instant::now();
        nodes = (1..=3)
            .map(|n| Some(fixture.start_without_api(n)))
            .collect();
        let primary = wait_for_primary(&nodes, 2).await;
        println!("all killed: recovered after {:?}", started.elapsed());
        verify_writes("all killed", &nodes, primary, writer).await;
        // All instances can also be stopped gracefully at once.
        futures::future::join_all(nodes.into_iter().flatten().map(Node::stop)).await;
    })
    .await;
}

/// Something that could delay a graceful stop.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Obstacle {
    /// Connections that never send a startup packet keep arriving.
    SilentClients,
    /// A standby that is not the switchover target is frozen.
    FrozenStandby,
}

/// Stops the primary gracefully under writes, asserts that this is a switchover, and restarts it.
/// Returns the new primary's index.
async fn assert_graceful_stop_switches_over(
    fixture: &Fixture,
    nodes: &mut [Option<Node>],
    primary: usize,
    obstacle: Option<Obstacle>,
) -> usize {
    reset_table(nodes, primary).await;
    let writer = Writer::start(fixture, 3);
    wait_for_rows(nodes, primary, 50).await;
    let started = Instant::now();
    let address = node_at(nodes, primary).config.address;
    let connector = (obstacle == Some(Obstacle::SilentClients))
        .then(|| tokio::spawn(open_silent_connections(address)));
    let last = (0..3).rfind(|i| *i != primary).unwrap();
    let frozen = if obstacle == Some(Obstacle::FrozenStandby) {
        Some(wal_receiver_process(node_at(nodes, last)).await)
    } else {
        None
    };
    if let Some(frozen) = frozen {
        frozen.signal(Signal::SIGSTOP).unwrap();
    }
    nodes[primary].take().unwrap().stop().await;
    let data = fixture.path(instance_number(primary), "volume/data");
    assert!(wal::is_shut_down_cleanly(&data), "the shutdown was clean");
    if let Some(frozen) = frozen {
        frozen.signal(Signal::SIGCONT).unwrap();
    }
    println!("the stop took {:?}", started.elapsed());
    if let Some(connector) = connector {
        connector.abort();
    }
    let next = wait_for_primary(nodes, 1).await;
    nodes[primary] = Some(fixture.start(instance_number(primary)));
    let primary_after_rejoin = wait_for_rejoin(fixture, nodes, primary).await;
    assert_eq!(
        next, primary_after_rejoin,
        "a rejoining instance causes no election"
    );
    // The reason must be a switchover. If the shutdown had stalled, PostgreSQL would have
    // been killed and an election would have followed.
    let last_failover = node_at(nodes, next)
        .status_patch
        .borrow()
        .clone()
        .and_then(|w| w.failover);
    assert_eq!(last_failover.unwrap().reason, failover_reasons::HAND_OVER);
    let gap = verify_writes("graceful stop", nodes, next, writer).await;
    println!("{obstacle:?}: nothing was acknowledged for {gap:?}");
    next
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaces_primary_after_crash_or_graceful_stop() {
    with_timeout(async {
        let (fixture, mut nodes) = start_three_instances().await;
        let mut primary = wait_for_primary(&nodes, 2).await;
        reset_table(&nodes, primary).await;
        let original_verifier = scram_verifier(node_at(&nodes, primary)).await;

        // The postmaster is killed. The instance manager survives and notifies its peers.
        let writer = Writer::start(&fixture, 3);
        wait_for_rows(&nodes, primary, 50).await;
        let processes = postgres_processes(node_at(&nodes, primary));
        let postmaster = node_at(&nodes, primary).postmaster_pid();
        let started = Instant::now();
        nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(postmaster.unwrap()),
            Signal::SIGKILL,
        )
        .unwrap();
        let old = primary;
        wait_until("another instance is primary", async || {
            let mut others = nodes.iter().enumerate().filter(|(i, _)| *i != old);
            let (a, b) = (others.next().unwrap(), others.next().unwrap());
            for (_, node) in [a, b] {
                let status = node.as_ref().unwrap().status().await;
                if status.is_some_and(|s| s.role == InstanceRole::Primary) {
                    return true;
                }
            }
            false
        })
        .await;
        println!(
            "postmaster killed: new primary after {:?}",
            started.elapsed()
        );
        assert!(
            processes.iter().all(|p| !p.is_alive()),
            "a process of the old primary survived"
        );
        primary = wait_for_rejoin(&fixture, &nodes, old).await;
        verify_writes("postmaster killed", &nodes, primary, writer).await;

        primary = assert_graceful_stop_switches_over(&fixture, &mut nodes, primary, None).await;
        assert_eq!(
            scram_verifier(node_at(&nodes, primary)).await,
            original_verifier,
            "a failover must not invalidate the clients' cached SCRAM keys"
        );
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for a frozen standby to time out"]
async fn graceful_stop_switches_over_despite_silent_clients_or_frozen_standby() {
    with_timeout(async {
        let (fixture, mut nodes) = start_instances(fast_detection_fixture()).await;
        let mut primary = wait_for_primary(&nodes, 2).await;
        for obstacle in [Obstacle::SilentClients, Obstacle::FrozenStandby] {
            primary =
                assert_graceful_stop_switches_over(&fixture, &mut nodes, primary, Some(obstacle))
                    .await;
        }
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits until PostgreSQL is detected as hung"]
async fn replaces_hung_primary() {
    with_timeout(async {
        let (fixture, nodes) = start_instances(fast_detection_fixture()).await;
        let mut primary = wait_for_primary(&nodes, 2).await;
        let original_verifier = scram_verifier(node_at(&nodes, primary)).await;

        // PostgreSQL is frozen with a commit in flight, while its instance manager keeps running.
        reset_table(&nodes, primary).await;
        let ca = std::fs::read(fixture.path(1, "tls/ca.crt")).unwrap();
        let client = wait_for_session(
            &format!("s-{}", instance_number(primary)),
            node_at(&nodes, primary).config.address,
            &ca,
        )
        .await;
        let writer = Writer::start(&fixture, 3);
        wait_for_rows(&nodes, primary, 50).await;
        let processes = postgres_processes(node_at(&nodes, primary));
        let started = Instant::now();
        for process in &processes {
            process.signal(Signal::SIGSTOP).unwrap();
        }
        let pending = tokio::spawn(async move {
            let parameters: [&(dyn tokio_postgres::types::ToSql + Sync); 1] = [&-1_i64];
            client
                .execute("INSERT INTO t VALUES ($1)", &parameters)
                .await
        });
        wait_until("the frozen PostgreSQL is killed", async || {
            processes.iter().all(|p| !p.is_alive())
        })
        .await;
        println!("frozen: killed after {:?}", started.elapsed());
        for process in &processes {
            let _ = process.signal(Signal::SIGCONT);
        }
        let old = primary;
        primary = wait_for_rejoin(&fixture, &nodes, old).await;
        println!("frozen: recovered after {:?}", started.elapsed());
        assert!(
            pending.await.unwrap().is_err(),
            "the old primary must not acknowledge the commit"
        );
        verify_writes("frozen", &nodes, primary, writer).await;
        assert_eq!(
            scram_verifier(node_at(&nodes, primary)).await,
            original_verifier,
            "a failover must not invalidate the clients' cached SCRAM keys"
        );
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: five elections, a rewind and three clones"]
async fn recovers_stopped_diverged_and_wiped_instances() {
    with_timeout(async {
        let (fixture, mut nodes) = start_instances(fast_detection_fixture()).await;
        let mut primary = wait_for_primary(&nodes, 2).await;
        reset_table(&nodes, primary).await;

        // Kill both standbys. There is no primary until a majority is back.
        let writer = Writer::start(&fixture, 3);
        wait_for_rows(&nodes, primary, 50).await;
        let others: Vec<usize> = (0..3).filter(|i| *i != primary).collect();
        for other in &others {
            nodes[*other].take().unwrap().kill().await;
        }
        wait_until("the primary steps down", async || {
            let status = node_at(&nodes, primary).status().await;
            status.is_some_and(|s| s.role != InstanceRole::Primary)
        })
        .await;
        // Otherwise the restart backoff would grow every time the majority is lost.
        wait_until("PostgreSQL is restarted without counting a crash", async || {
            let metrics = node_at(&nodes, primary).http_get("/metrics").await;
            let no_crashes = "domicile_instance_postgres_crashes_total 0\n";
            let result = node_at(&nodes, primary).sql("SELECT 1").await;
            metrics.is_some_and(|(_, text)| text.contains(no_crashes)) && result == Ok("1".into())
        })
        .await;
        for other in &others {
            nodes[*other] = Some(fixture.start(instance_number(*other)));
        }
        // Any of the three may be elected.
        primary = wait_for_primary(&nodes, 2).await;
        verify_writes("both standbys killed", &nodes, primary, writer).await;

        // The primary has an unreplicated commit whose wait was canceled, and is then down for two
        // failovers.
        reset_table(&nodes, primary).await;
        let first = primary;
        // PostgreSQL 15 cannot be rewound before its first checkpoint after promotion.
        node_at(&nodes, first).sql("CHECKPOINT").await.unwrap();
        for other in (0..3).filter(|i| *i != first) {
            detach_standby(node_at(&nodes, other)).await;
        }
        let waiting = spawn_app_sql(node_at(&nodes, first), "INSERT INTO t VALUES (0)");
        wait_for_blocked_commit(node_at(&nodes, first)).await;
        let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        node_at(&nodes, first).sql(cancel).await.unwrap();
        let commit_result = waiting.await.unwrap();
        let pgdata = fixture.pgdata_identity(instance_number(first));
        nodes[first].take().unwrap().kill().await;
        let second = wait_for_primary(&nodes, 1).await;
        let writer = Writer::start(&fixture, 3);
        wait_for_rows(&nodes, second, 50).await;
        let row_count = node_at(&nodes, second).sql_in("app", "SELECT count(*) FROM t WHERE v = 0").await;
        println!("canceled commit: the client got {commit_result:?}, and the new primary's row count is {row_count:?}");
        nodes[second].take().unwrap().kill().await;
        nodes[second] = Some(fixture.start(instance_number(second)));
        let third = wait_for_primary(&nodes, 1).await;
        // On a loaded machine the primary could lose its lease, and an instance that is rewinding
        // from it would have to be re-cloned.
        fixture.update_store(|o| o.spec.failover.detection_seconds = DETECTION_SECONDS);
        nodes[first] = Some(fixture.start(instance_number(first)));
        primary = wait_for_rejoin(&fixture, &nodes, first).await;
        println!("two failovers: {first}, {second}, {third}, {primary}");
        assert_eq!(fixture.pgdata_identity(instance_number(first)), pgdata, "the diverged instance was rewound, not re-cloned");
        let rewind_marker = fixture.path(instance_number(first), "volume/state/rewind.json");
        // The instance becomes ready shortly before it removes the marker.
        wait_until("the marker is removed after the rewind", async || !rewind_marker.exists()).await;

        // If the marker shows an interrupted rewind, the instance discards its PGDATA.
        nodes[first].take().unwrap().stop().await;
        std::fs::write(&rewind_marker, r#""Begun""#).unwrap();
        nodes[first] = Some(fixture.start(instance_number(first)));
        primary = wait_for_rejoin(&fixture, &nodes, first).await;
        assert_ne!(fixture.pgdata_identity(instance_number(first)), pgdata, "the instance was re-cloned");
        wait_until("the marker is removed after the re-clone", async || !rewind_marker.exists()).await;
        verify_writes("two failovers", &nodes, primary, writer).await;

        // Delete a standby's PGDATA, then the primary's. For the primary, leave a WAL file that
        // PostgreSQL wrote during the deletion.
        reset_table(&nodes, primary).await;
        let writer = Writer::start(&fixture, 3);
        for (victim, leave_wal_file) in [((primary + 1) % 3, false), (primary, true)] {
            wait_for_rows(&nodes, primary, 50).await;
            nodes[victim].take().unwrap().kill().await;
            let data = fixture.path(instance_number(victim), "volume/data");
            std::fs::remove_dir_all(&data).unwrap();
            if leave_wal_file {
                std::fs::create_dir_all(data.join("pg_wal")).unwrap();
                std::fs::write(data.join("pg_wal/000000010000000000000003"), "rest").unwrap();
            }
            nodes[victim] = Some(fixture.start(instance_number(victim)));
            let new_primary = wait_for_rejoin(&fixture, &nodes, victim).await;
            assert!(fixture.path(instance_number(victim), "volume/data/PG_VERSION").exists());
            assert_ne!(new_primary, victim);
            primary = new_primary;
        }
        verify_writes("two data directories lost", &nodes, primary, writer).await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

/// If a standby stops just after it starts following a new primary, PostgreSQL later reads the new
/// timeline's segment, which holds less WAL than it had replayed, and never accepts connections.
/// The window is short, so the test builds this state manually.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: restarts two of three instances"]
async fn standby_stopped_during_timeline_switch_recovers() {
    with_timeout(async {
        let (fixture, mut nodes) = start_instances(fast_detection_fixture()).await;
        let primary = wait_for_primary(&nodes, 2).await;
        reset_table(&nodes, primary).await;
        let standby = (primary + 1) % 3;
        nodes[standby].take().unwrap().stop().await;
        nodes[primary].take().unwrap().stop().await;
        nodes[primary] = Some(fixture.start(instance_number(primary)));
        let next = wait_for_primary(&nodes, 1).await;
        assert_ne!(next, primary);

        let wal_dir = |index| fixture.path(instance_number(index), "volume/data/pg_wal");
        let new_segment = node_at(&nodes, next)
            .sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
            .await
            .unwrap();
        let history = format!("{}.history", &new_segment[..8]);
        std::fs::copy(
            wal_dir(next).join(&history),
            wal_dir(standby).join(&history),
        )
        .unwrap();
        let timeline = u32::from_str_radix(&new_segment[..8], 16).unwrap();
        let old_segment =
            wal_dir(standby).join(format!("{:08X}{}", timeline - 1, &new_segment[8..]));
        assert!(old_segment.exists(), "the timelines fork in {new_segment}");
        // Only the first three pages had been streamed.
        let mut bytes = std::fs::read(wal_dir(next).join(&new_segment)).unwrap();
        bytes[3 * 8192..].fill(0);
        let partial_segment = wal_dir(standby).join(&new_segment);
        std::fs::write(&partial_segment, bytes).unwrap();
        std::fs::set_permissions(
            &partial_segment,
            old_segment.metadata().unwrap().permissions(),
        )
        .unwrap();

        nodes[standby] = Some(fixture.start(instance_number(standby)));
        wait_for_rejoin(&fixture, &nodes, standby).await;
        assert!(captured_logs().contains("removed partially streamed WAL segments"));
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: all connection slots are in use while the primary changes three times"]
async fn exhausted_connection_slots_do_not_block_failover() {
    with_timeout(async {
        let (fixture, mut nodes) = start_three_instances().await;
        let mut primary = wait_for_primary(&nodes, 2).await;
        reset_table(&nodes, primary).await;
        let mut abandoned = exhaust_connections(node_at(&nodes, primary)).await;
        println!("{} abandoned sessions", abandoned.len());

        // Force a change of the synchronous standbys and voters, and a re-clone.
        let standby = (primary + 1) % 3;
        nodes[standby].take().unwrap().kill().await;
        std::fs::remove_dir_all(fixture.path(instance_number(standby), "volume/data")).unwrap();
        nodes[standby] = Some(fixture.start(instance_number(standby)));
        assert_eq!(wait_for_rejoin(&fixture, &nodes, standby).await, primary);

        // After a switchover and after a kill, the old primary rejoins while the new one has no
        // free slots either.
        for graceful in [true, false] {
            let node = nodes[primary].take().unwrap();
            let started = Instant::now();
            if graceful {
                node.stop().await;
            } else {
                node.kill().await;
            }
            let next = wait_for_primary(&nodes, 1).await;
            println!(
                "graceful: {graceful}; new primary after {:?}",
                started.elapsed()
            );
            abandoned = exhaust_connections(node_at(&nodes, next)).await;
            nodes[primary] = Some(fixture.start(instance_number(primary)));
            assert_eq!(wait_for_rejoin(&fixture, &nodes, primary).await, next);
            primary = next;
        }
        drop(abandoned);
        wait_until("new connections are accepted", async || {
            node_at(&nodes, primary).app_sql("SELECT 1").await == Ok("1".into())
        })
        .await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}
