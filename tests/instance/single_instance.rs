//! Tests a single instance: bootstrap, authentication, parameter changes, and recovery from crashes
//! and unusable volumes.

use domicile::api::privacy_data_store::InstanceRole;
use domicile::instance::postgres::data_directory;

use crate::fixture::*;
use crate::with_timeout;

async fn wait_for_no_message(fixture: &Fixture) {
    let cleared = poll_until(async || fixture.instance_status(1).message.is_none()).await;
    assert!(cleared, "{:?}", fixture.instance_status(1).message);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_store_accepts_clients_only_after_status_is_recorded() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        // Simulate the leftovers of an interrupted initdb.
        let leftover = fixture.path(1, "volume/data.new/base");
        std::fs::create_dir_all(&leftover).unwrap();
        fixture.block_api_writes(true);
        let node = fixture.start(1);
        wait_until("the instance has its identifiers", async || {
            let patch = node.status_patch.borrow().clone();
            patch.is_some_and(|w| w.entry.system_identifier.is_some() && w.entry.id.is_some())
        })
        .await;
        wait_until("PostgreSQL accepts socket connections", async || {
            node.sql("SELECT 1").await.is_ok()
        })
        .await;
        wait_until("the database and roles are created", async || {
            let sql = "SELECT count(*) FROM pg_database d JOIN pg_roles r ON r.oid = d.datdba \
                       WHERE datname = 'app' AND rolname = 'app' AND rolcanlogin AND NOT rolsuper";
            node.sql(sql).await == Ok("1".into())
        })
        .await;
        let error = node.app_sql("SELECT 1").await.unwrap_err();
        assert!(error.contains("Connection refused"), "{error}");
        assert_eq!(node.http_get("/readyz").await.unwrap().0, 503);
        assert_eq!(node.http_get("/livez").await.unwrap().0, 200);
        assert_eq!(node.http_get("/startupz").await.unwrap().0, 200);

        fixture.block_api_writes(false);
        fixture.wait_for_ready(1).await;
        node.wait_for_http_status("/readyz", 200).await;
        wait_for_no_message(&fixture).await;
        let entry = fixture.instance_status(1);
        assert_eq!(entry.role, Some(InstanceRole::Primary));
        let identifier = node
            .sql("SELECT system_identifier FROM pg_control_system()")
            .await
            .unwrap();
        assert_eq!(entry.system_identifier, Some(identifier));
        for (setting, value) in [
            ("data_checksums", "on"),
            ("server_encoding", "UTF8"),
            ("fsync", "on"),
            ("cluster_name", "s-1"),
            ("log_min_error_statement", "panic"),
            ("shared_buffers", "16MB"),
            ("synchronous_standby_names", ""),
            ("password_encryption", "scram-sha-256"),
        ] {
            let actual = node
                .sql(&format!("SELECT current_setting('{setting}')"))
                .await;
            assert_eq!(actual, Ok(value.to_owned()), "{setting}");
        }

        // Check client authentication.
        assert_eq!(node.app_sql("SELECT current_user").await, Ok("app".into()));
        node.app_sql("CREATE TABLE t (v int)").await.unwrap();
        let password_error = psql_with(&node.app_conninfo(""), "SELECT 1", "wrong")
            .await
            .unwrap_err();
        assert!(
            password_error.contains("password authentication failed"),
            "{password_error}"
        );
        let without_tls = node
            .app_conninfo("")
            .replace("sslmode=verify-full", "sslmode=disable");
        let without_tls = psql(&without_tls, "SELECT 1").await.unwrap_err();
        assert!(without_tls.contains("pg_hba.conf rejects"), "{without_tls}");
        for user in ["postgres", "domicile_replication"] {
            let other = node
                .app_conninfo("")
                .replace("user=app", &format!("user={user}"));
            let error = psql(&other, "SELECT 1").await.unwrap_err();
            assert!(error.contains("pg_hba.conf rejects"), "{error}");
        }
        let verifier = node
            .sql("SELECT rolpassword FROM pg_authid WHERE rolname = 'app'")
            .await;
        assert!(verifier.unwrap().starts_with("SCRAM-SHA-256$4096:"));

        // Replication requires the certificate of one of this store's instances.
        let replicate = |dir: std::path::PathBuf| {
            let conninfo = node
                .app_conninfo("")
                .replace("user=app dbname=app", "user=domicile_replication");
            let conninfo = format!(
                "{conninfo} replication=true sslcert={0}/tls.crt sslkey={0}/tls.key",
                dir.display()
            );
            async move { psql(&conninfo, "IDENTIFY_SYSTEM").await }
        };
        let dir = |name: &str| fixture.dir.path().join(name);
        fixture.ca.write_tls_secret(&dir("right"), "s-7");
        assert!(replicate(dir("right")).await.is_ok());
        for (name, cn) in [("other", "x-1"), ("longer", "s-1-x"), ("client", "app")] {
            fixture.ca.write_tls_secret(&dir(name), cn);
            let error = replicate(dir(name)).await.unwrap_err();
            assert!(
                error.contains("certificate authentication failed"),
                "{error}"
            );
        }
        TestCa::new().write_tls_secret(&dir("foreign"), "s-1");
        assert!(replicate(dir("foreign")).await.is_err());
        let missing_cert_error = replicate(dir("none")).await.unwrap_err();
        assert!(!missing_cert_error.is_empty());

        // Rotate the password in the Secret.
        std::fs::write(node.config.app.join("password"), "another").unwrap();
        wait_until("the new password works", async || {
            psql_with(&node.app_conninfo(""), "SELECT 1", "another")
                .await
                .is_ok()
        })
        .await;
        assert!(node.app_sql("SELECT 1").await.is_err());

        // Rotate the CA and the certificate.
        let new_ca = TestCa::new();
        new_ca.write_tls_secret(&node.config.tls, "s-1");
        wait_until("the new certificate is served", async || {
            psql_with(&node.app_conninfo(""), "SELECT 1", "another")
                .await
                .is_ok()
        })
        .await;

        let text = node.http_get("/metrics").await.unwrap().1;
        assert!(
            text.contains("domicile_instance_role{role=\"Primary\"} 1"),
            "{text}"
        );
        node.stop().await;
        let data = fixture.path(1, "volume/data");
        let control = std::process::Command::new(postgres_bin_dir().join("pg_controldata"))
            .arg(data)
            .output()
            .unwrap();
        let control = String::from_utf8_lossy(&control.stdout).into_owned();
        assert!(
            control.contains("cluster state:               shut down\n"),
            "{control}"
        );
        let log = captured_logs();
        assert!(!log.contains(PASSWORD) && !log.contains("another\""));
        assert!(
            !log.contains("SCRAM-SHA-256$"),
            "the SCRAM verifier must not be logged either"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn does_not_log_values_of_failed_statements() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        node.app_sql("CREATE TABLE t (mail text PRIMARY KEY, n int)").await.unwrap();
        for sql in [
            "INSERT INTO t VALUES ('jane.roe@example.com', 'jane.roe@example.com')",
            "INSERT INTO t VALUES ('jane.roe@example.com'), ('jane.roe@example.com')",
            "SELECT 'jane.roe@example.com'::date",
            "DO $$ BEGIN RAISE LOG 'jane.roe@example.com'; RAISE WARNING 'jane.roe@example.com'; END $$",
            "DO $$ BEGIN RAISE EXCEPTION E'x\\njane.roe@example.com'; END $$",
        ] {
            let _ = node.app_sql(sql).await;
        }
        wait_until("the errors are counted", async || {
            let text = node.http_get("/metrics").await.unwrap().1;
            text.lines()
                .find_map(|l| l.strip_prefix("domicile_instance_client_errors_total "))
                .is_some_and(|n| n.parse::<u64>().unwrap() >= 5)
        })
        .await;
        wait_until("the SQLSTATE is logged", async || captured_logs().contains("22007")).await;
        assert!(!captured_logs().contains("jane.roe"), "the value must not be logged");
        node.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarts_after_crash_and_starts_without_api_server() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        node.app_sql("CREATE TABLE t AS SELECT 1 AS v")
            .await
            .unwrap();
        let kill = |pid: i32| {
            nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(pid),
                nix::sys::signal::Signal::SIGKILL,
            )
            .unwrap();
        };
        // Kill the postmaster, then one of its children. There is no other instance to fail over
        // to.
        let in_recovery_sql = "SELECT pg_is_in_recovery()";
        let first = node.postmaster_pid().unwrap();
        kill(first);
        wait_until("a second postmaster accepts writes", async || {
            node.postmaster_pid().is_some_and(|p| p != first)
                && node.app_sql(in_recovery_sql).await == Ok("f".into())
        })
        .await;
        assert_eq!(node.app_sql("SELECT v FROM t").await, Ok("1".into()));
        let second = node.postmaster_pid().unwrap();
        let walwriter =
            node.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'");
        kill(walwriter.await.unwrap().parse().unwrap());
        wait_until("a third postmaster accepts writes", async || {
            node.postmaster_pid().is_some_and(|p| p != second)
                && node.app_sql(in_recovery_sql).await == Ok("f".into())
        })
        .await;
        let text = node.http_get("/metrics").await.unwrap().1;
        assert!(
            text.contains("domicile_instance_postgres_crashes_total 2"),
            "{text}"
        );
        node.kill().await;

        let restarted = fixture.start_without_api(1);
        restarted.wait_for_http_status("/readyz", 200).await;
        assert_eq!(restarted.app_sql("SELECT v FROM t").await, Ok("1".into()));
        restarted.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_parameter_does_not_affect_the_others() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        let postmaster = node.postmaster_pid();
        fixture.set_parameters(&[
            ("shared_buffers", "nonsense"),
            ("no_such_parameter", "1"),
            ("work_mem", "8MB"),
            ("fsync", "off"),
        ]);
        let message = fixture
            .wait_for_message(1, "rejected these parameters")
            .await;
        assert!(
            message.contains("no_such_parameter, shared_buffers"),
            "{message}"
        );
        assert!(
            message.contains("managed by Domicile and are ignored: fsync"),
            "{message}"
        );
        wait_until("the valid parameter is applied", async || {
            node.app_sql("SHOW work_mem").await == Ok("8MB".into())
        })
        .await;
        assert_eq!(node.app_sql("SHOW fsync").await, Ok("on".into()));
        let problem = fixture.instance_status(1).parameters_trouble.unwrap();
        assert!(problem.contains("no_such_parameter"), "{problem}");

        // A change that is reverted before a restart is no longer pending, although `pg_settings`
        // still flags it.
        let buffers = ("shared_buffers", "16MB");
        fixture.set_parameters(&[buffers, ("max_files_per_process", "900")]);
        fixture
            .wait_for_message(1, "pending restart: max_files_per_process")
            .await;
        fixture.set_parameters(&[buffers, ("work_mem", "8MB")]);
        wait_until("no restart is pending", async || {
            let entry = fixture.instance_status(1);
            (entry.message, entry.pending_restart) == (None, None)
        })
        .await;
        let pending =
            "SELECT pending_restart FROM pg_settings WHERE name = 'max_files_per_process'";
        assert_eq!(node.sql(pending).await, Ok("t".into()));

        // The new fingerprint and the pending restart appear in the same status update.
        let requested = fixture.set_parameters(&[("shared_buffers", "24MB"), ("huge_pages", "on")]);
        wait_until("the parameters are loaded", async || {
            fixture.instance_status(1).parameters.as_ref() == Some(&requested)
        })
        .await;
        let entry = fixture.instance_status(1);
        assert_eq!(
            (entry.pending_restart, entry.ready),
            (Some(true), Some(true))
        );
        assert_eq!(entry.parameters_trouble, None);
        let message = entry.message.unwrap();
        assert!(
            message.contains("pending restart: huge_pages, shared_buffers"),
            "{message}"
        );
        assert_eq!(node.postmaster_pid(), postmaster, "nothing was restarted");

        // `huge_pages = on` is valid, but PostgreSQL cannot start with it if the kernel has no huge
        // pages reserved.
        node.stop().await;
        let node = fixture.start(1);
        fixture
            .wait_for_message(1, "is using the last working ones")
            .await;
        fixture.wait_for_ready(1).await;
        assert_eq!(node.app_sql("SHOW shared_buffers").await, Ok("16MB".into()));
        let entry = fixture.instance_status(1);
        assert_eq!(
            (entry.parameters.as_deref(), entry.pending_restart),
            (Some(""), None)
        );
        assert!(
            entry
                .parameters_trouble
                .unwrap()
                .contains("Cannot allocate memory")
        );
        fixture.set_parameters(&[("shared_buffers", "24MB")]);
        wait_until("the fallback message is cleared", async || {
            fixture
                .instance_status(1)
                .message
                .is_none_or(|m| !m.contains("last working ones"))
        })
        .await;
        node.stop().await;
        let node = fixture.start(1);
        wait_until("the restart has applied shared_buffers", async || {
            node.app_sql("SHOW shared_buffers").await == Ok("24MB".into())
        })
        .await;
        node.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_pid_file_and_parameters_do_not_delay_startup() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        node.kill().await;
        // Another process has reused the old postmaster's PID, and the spec has different
        // parameters.
        let mut other = std::process::Command::new("sleep")
            .arg("300")
            .spawn()
            .unwrap();
        let pid_file = fixture.path(1, "volume/data/postmaster.pid");
        let stale = std::fs::read_to_string(&pid_file).unwrap();
        let (_, rest) = stale.split_once('\n').unwrap();
        std::fs::write(&pid_file, format!("{}\n{rest}", other.id())).unwrap();
        let fingerprint = fixture.set_parameters(&[("shared_buffers", "24MB")]);
        let node = fixture.start(1);
        wait_until(
            "the instance is ready with the new parameters",
            async || {
                let entry = fixture.instance_status(1);
                entry.ready == Some(true) && entry.parameters.as_ref() == Some(&fingerprint)
            },
        )
        .await;
        assert_eq!(fixture.instance_status(1).pending_restart, None);
        wait_for_no_message(&fixture).await;
        assert_eq!(node.app_sql("SHOW shared_buffers").await, Ok("24MB".into()));
        let text = node.http_get("/metrics").await.unwrap().1;
        assert!(
            text.contains("domicile_instance_postgres_crashes_total 0"),
            "{text}"
        );
        other.kill().unwrap();
        other.wait().unwrap();
        node.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reverts_manual_changes_to_managed_roles() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        for sql in [
            "ALTER ROLE app PASSWORD 'known-to-me'",
            "ALTER ROLE app PASSWORD NULL",
            "ALTER ROLE app VALID UNTIL '2020-01-01'",
            "ALTER ROLE app NOLOGIN",
        ] {
            node.sql(sql).await.unwrap();
            wait_until(&format!("the application can log in after {sql}"), async || {
                node.app_sql("SELECT 1").await == Ok("1".into())
            })
            .await;
        }
        let can_replicate_sql = "SELECT rolcanlogin AND rolreplication FROM pg_roles WHERE rolname = 'domicile_replication'";
        node.sql("ALTER ROLE domicile_replication NOLOGIN NOREPLICATION")
            .await
            .unwrap();
        wait_until("the replication role is repaired", async || {
            node.sql(can_replicate_sql).await == Ok("t".into())
        })
        .await;
        // An unchanged password must not be rewritten: each new verifier would force clients to
        // derive their SCRAM keys again.
        let role_version_sql = "SELECT xmin::text || rolpassword FROM pg_authid WHERE rolname = 'app'";
        let before = node.sql(role_version_sql).await;
        // The second repair shows that the reconcile that made the first one has finished.
        for _ in 0..2 {
            node.sql("ALTER ROLE domicile_replication NOLOGIN").await.unwrap();
            wait_until("the replication role is repaired again", async || {
                node.sql(can_replicate_sql).await == Ok("t".into())
            })
            .await;
        }
        assert_eq!(node.sql(role_version_sql).await, before);
        assert!(!captured_logs().contains("known-to-me"));
        node.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaves_mismatched_volume_untouched() {
    with_timeout(async {
        let fixture = Fixture::new(1, "Preferred");
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        node.stop().await;
        let data = fixture.path(1, "volume/data");
        let control = || std::fs::read(data.join("global/pg_control")).unwrap();
        let before = control();
        let identifier = fixture.instance_status(1).system_identifier;

        // The volume is from another major version.
        let version = std::fs::read(data.join("PG_VERSION")).unwrap();
        std::fs::write(data.join("PG_VERSION"), "14\n").unwrap();
        let node = fixture.start(1);
        fixture
            .wait_for_message(1, "initialized by PostgreSQL 14")
            .await;
        assert_eq!(fixture.instance_status(1).role, Some(InstanceRole::Failed));
        node.stop().await;
        std::fs::write(data.join("PG_VERSION"), version).unwrap();

        // The volume is from another database cluster.
        fixture.update_store(|o| o.status.as_mut().unwrap().system_identifier = Some("1".into()));
        let node = fixture.start(1);
        fixture
            .wait_for_message(1, "the system identifier on this volume")
            .await;
        assert_eq!(fixture.instance_status(1).role, Some(InstanceRole::Failed));
        assert_eq!(node.http_get("/readyz").await.unwrap().0, 503);
        node.stop().await;
        assert_eq!(control(), before, "nothing was touched");
        fixture.update_store(|o| {
            o.status
                .as_mut()
                .unwrap()
                .system_identifier
                .clone_from(&identifier);
        });

        // The volume has lost its data.
        let moved_data = fixture.path(1, "volume/moved");
        std::fs::rename(&data, &moved_data).unwrap();
        let node = fixture.start(1);
        fixture
            .wait_for_message(1, "volume has lost its data")
            .await;
        assert_eq!(
            fixture.instance_status(1).role,
            Some(InstanceRole::Starting)
        );
        assert!(!data.exists());
        // The data returns while the instance is running.
        std::fs::rename(&moved_data, &data).unwrap();
        fixture.wait_for_ready(1).await;
        node.stop().await;
        assert!(matches!(
            data_directory::inspect(&data),
            data_directory::VolumeContent::Cluster(_)
        ));
    })
    .await;
}

/// OpenShift runs pods with an arbitrary UID that is not in the image's `/etc/passwd`, and with GID
/// 0.
#[test]
fn initdb_runs_under_arbitrary_uid() {
    let dir = crate::servers::temp_dir();
    let binary = std::fs::File::open(domicile_binary()).unwrap();
    crate::servers::write_program(&dir.path().join("domicile"), binary);
    // Mount the files that the init container writes, as the pod does.
    let script = "set -e; ./domicile install bin; \
        mount --bind bin/passwd /etc/passwd; mount --bind bin/group /etc/group; \
        id; \"$0\" --pgdata=data --no-sync; stat --format='data is of %u' data";
    let output = std::process::Command::new("unshare")
        .args(["--user", "--mount", "--keep-caps"])
        .args(["--map-user=1000660000", "--map-group=0"])
        .args(["sh", "-c", script])
        .arg(postgres_bin_dir().join("initdb"))
        .current_dir(dir.path())
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}{stderr}");
    assert!(
        stdout.contains("uid=1000660000(postgres) gid=0(root)"),
        "{stdout}"
    );
    assert!(stdout.contains("data is of 1000660000"), "{stdout}");
}
