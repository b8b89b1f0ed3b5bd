//! Tests a single instance: bootstrap, authentication, parameter changes, and recovery from crashes
//! and unusable volumes.

use domicile::api::privacy_data_store::InstanceRole;
use domicile::instance::postgres::data_directory;

use crate::bed::*;
use crate::bounded;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_store_opens_to_clients_only_once_it_is_known() {
    bounded(async {
        let bed = Bed::new(1, "Preferred");
        // Simulate the leftovers of an interrupted initdb.
        let half = bed.path(1, "volume/data.new/base");
        std::fs::create_dir_all(&half).unwrap();
        bed.deaf(true);
        let node = bed.start(1);
        until("the instance has its identifiers", async || {
            let wish = node.wish.borrow().clone();
            wish.is_some_and(|w| w.entry.system_identifier.is_some() && w.entry.id.is_some())
        })
        .await;
        until("PostgreSQL accepts socket connections", async || {
            node.sql("SELECT 1").await.is_ok()
        })
        .await;
        until("the database and roles are created", async || {
            let sql = "SELECT count(*) FROM pg_database d JOIN pg_roles r ON r.oid = d.datdba \
                       WHERE datname = 'app' AND rolname = 'app' AND rolcanlogin AND NOT rolsuper";
            node.sql(sql).await == Ok("1".into())
        })
        .await;
        let refused = node.app_sql("SELECT 1").await.unwrap_err();
        assert!(refused.contains("Connection refused"), "{refused}");
        assert_eq!(node.http("/readyz").await.unwrap().0, 503);
        assert_eq!(node.http("/livez").await.unwrap().0, 200);
        assert_eq!(node.http("/startupz").await.unwrap().0, 200);

        bed.deaf(false);
        bed.until_ready(1).await;
        node.until_answers("/readyz", 200).await;
        let entry = bed.entry(1);
        assert_eq!(entry.role, Some(InstanceRole::Primary));
        assert_eq!(entry.message, None);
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
            let got = node
                .sql(&format!("SELECT current_setting('{setting}')"))
                .await;
            assert_eq!(got, Ok(value.to_owned()), "{setting}");
        }

        // Check client authentication.
        assert_eq!(node.app_sql("SELECT current_user").await, Ok("app".into()));
        node.app_sql("CREATE TABLE t (v int)").await.unwrap();
        let wrong = psql_with(&node.app(""), "SELECT 1", "wrong")
            .await
            .unwrap_err();
        assert!(wrong.contains("password authentication failed"), "{wrong}");
        let plain = node
            .app("")
            .replace("sslmode=verify-full", "sslmode=disable");
        let plain = psql(&plain, "SELECT 1").await.unwrap_err();
        assert!(plain.contains("pg_hba.conf rejects"), "{plain}");
        for user in ["postgres", "domicile_replication"] {
            let other = node.app("").replace("user=app", &format!("user={user}"));
            let refused = psql(&other, "SELECT 1").await.unwrap_err();
            assert!(refused.contains("pg_hba.conf rejects"), "{refused}");
        }
        let verifier = node
            .sql("SELECT rolpassword FROM pg_authid WHERE rolname = 'app'")
            .await;
        assert!(verifier.unwrap().starts_with("SCRAM-SHA-256$4096:"));

        // Replication requires the certificate of one of this store's instances.
        let replicate = |dir: std::path::PathBuf| {
            let conninfo = node
                .app("")
                .replace("user=app dbname=app", "user=domicile_replication");
            let conninfo = format!(
                "{conninfo} replication=true sslcert={0}/tls.crt sslkey={0}/tls.key",
                dir.display()
            );
            async move { psql(&conninfo, "IDENTIFY_SYSTEM").await }
        };
        let dir = |name: &str| bed.dir.path().join(name);
        bed.authority.issue(&dir("right"), "s-7");
        assert!(replicate(dir("right")).await.is_ok());
        for (name, cn) in [("other", "x-1"), ("longer", "s-1-x"), ("client", "app")] {
            bed.authority.issue(&dir(name), cn);
            let refused = replicate(dir(name)).await.unwrap_err();
            assert!(
                refused.contains("certificate authentication failed"),
                "{refused}"
            );
        }
        Authority::new().issue(&dir("foreign"), "s-1");
        assert!(replicate(dir("foreign")).await.is_err());
        let none = replicate(dir("none")).await.unwrap_err();
        assert!(!none.is_empty());

        // Rotate the password in the Secret.
        std::fs::write(node.config.app.join("password"), "another").unwrap();
        until("the new password works", async || {
            psql_with(&node.app(""), "SELECT 1", "another")
                .await
                .is_ok()
        })
        .await;
        assert!(node.app_sql("SELECT 1").await.is_err());

        // Rotate the CA and the certificate.
        let renewed = Authority::new();
        renewed.issue(&node.config.tls, "s-1");
        until("the new certificate is served", async || {
            psql_with(&node.app(""), "SELECT 1", "another")
                .await
                .is_ok()
        })
        .await;

        let text = node.http("/metrics").await.unwrap().1;
        assert!(
            text.contains("domicile_instance_role{role=\"Primary\"} 1"),
            "{text}"
        );
        node.stop().await;
        let data = bed.path(1, "volume/data");
        let control = std::process::Command::new(bin().join("pg_controldata"))
            .arg(data)
            .output()
            .unwrap();
        let control = String::from_utf8_lossy(&control.stdout).into_owned();
        assert!(
            control.contains("cluster state:               shut down\n"),
            "{control}"
        );
        let log = logged();
        assert!(!log.contains(PASSWORD) && !log.contains("another\""));
        assert!(
            !log.contains("SCRAM-SHA-256$"),
            "the SCRAM verifier must not be logged either"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_value_of_a_failing_statement_is_logged() {
    bounded(async {
        let bed = Bed::new(1, "Preferred");
        let node = bed.start(1);
        bed.until_ready(1).await;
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
        until("the errors are counted", async || {
            let text = node.http("/metrics").await.unwrap().1;
            text.lines()
                .find_map(|l| l.strip_prefix("domicile_instance_client_errors_total "))
                .is_some_and(|n| n.parse::<u64>().unwrap() >= 5)
        })
        .await;
        let log = logged();
        assert!(log.contains("22007"), "the SQLSTATE is logged");
        assert!(!log.contains("jane.roe"), "the value must not be logged");
        node.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_is_restarted_in_place_and_a_start_needs_no_api_server() {
    bounded(async {
        let bed = Bed::new(1, "Preferred");
        let node = bed.start(1);
        bed.until_ready(1).await;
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
        let serves = "SELECT pg_is_in_recovery()";
        let first = node.postmaster().unwrap();
        kill(first);
        until("a second postmaster accepts writes", async || {
            node.postmaster().is_some_and(|p| p != first)
                && node.app_sql(serves).await == Ok("f".into())
        })
        .await;
        assert_eq!(node.app_sql("SELECT v FROM t").await, Ok("1".into()));
        let second = node.postmaster().unwrap();
        let walwriter =
            node.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'");
        kill(walwriter.await.unwrap().parse().unwrap());
        until("a third postmaster accepts writes", async || {
            node.postmaster().is_some_and(|p| p != second)
                && node.app_sql(serves).await == Ok("f".into())
        })
        .await;
        let text = node.http("/metrics").await.unwrap().1;
        assert!(
            text.contains("domicile_instance_postgres_crashes_total 2"),
            "{text}"
        );
        node.kill().await;

        let alone = bed.start_alone(1);
        alone.until_answers("/readyz", 200).await;
        assert_eq!(alone.app_sql("SELECT v FROM t").await, Ok("1".into()));
        alone.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_parameter_costs_itself_and_nothing_else() {
    bounded(async {
        let bed = Bed::new(1, "Preferred");
        let node = bed.start(1);
        bed.until_ready(1).await;
        let postmaster = node.postmaster();
        bed.parameters(&[
            ("shared_buffers", "nonsense"),
            ("no_such_parameter", "1"),
            ("work_mem", "8MB"),
            ("fsync", "off"),
        ]);
        let message = bed.until_message(1, "rejected these parameters").await;
        assert!(
            message.contains("no_such_parameter, shared_buffers"),
            "{message}"
        );
        assert!(
            message.contains("managed by Domicile and are ignored: fsync"),
            "{message}"
        );
        until("the valid parameter is applied", async || {
            node.app_sql("SHOW work_mem").await == Ok("8MB".into())
        })
        .await;
        assert_eq!(node.app_sql("SHOW fsync").await, Ok("on".into()));
        let trouble = bed.entry(1).parameters_trouble.unwrap();
        assert!(trouble.contains("no_such_parameter"), "{trouble}");

        // A change that is reverted before a restart is no longer pending, although `pg_settings`
        // still flags it.
        let buffers = ("shared_buffers", "16MB");
        bed.parameters(&[buffers, ("huge_pages", "on")]);
        bed.until_message(1, "pending restart: huge_pages").await;
        bed.parameters(&[buffers, ("work_mem", "8MB")]);
        until("no restart is pending", async || {
            let entry = bed.entry(1);
            (entry.message, entry.pending_restart) == (None, None)
        })
        .await;
        let pending = "SELECT pending_restart FROM pg_settings WHERE name = 'huge_pages'";
        assert_eq!(node.sql(pending).await, Ok("t".into()));

        // The new fingerprint and the pending restart appear in the same status update.
        let asked = bed.parameters(&[("shared_buffers", "24MB"), ("huge_pages", "on")]);
        until("the parameters are loaded", async || {
            bed.entry(1).parameters.as_ref() == Some(&asked)
        })
        .await;
        let entry = bed.entry(1);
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
        assert_eq!(node.postmaster(), postmaster, "nothing was restarted");

        // `huge_pages = on` is valid, but PostgreSQL cannot start with it if the kernel has no huge
        // pages reserved.
        node.stop().await;
        let node = bed.start(1);
        bed.until_message(1, "is using the last working ones").await;
        bed.until_ready(1).await;
        assert_eq!(node.app_sql("SHOW shared_buffers").await, Ok("16MB".into()));
        let entry = bed.entry(1);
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
        bed.parameters(&[("shared_buffers", "24MB")]);
        until("the fallback message is cleared", async || {
            bed.entry(1)
                .message
                .is_none_or(|m| !m.contains("last working ones"))
        })
        .await;
        node.stop().await;
        let mut node = bed.start(1);
        until("the restart has applied shared_buffers", async || {
            node.app_sql("SHOW shared_buffers").await == Ok("24MB".into())
        })
        .await;

        // `max_connections` can be raised but not lowered.
        for (asked, message) in [("120", None), ("110", Some("max_connections stays at 120"))] {
            let fingerprint = bed.parameters(&[("max_connections", asked)]);
            until("the value is in postgresql.conf", async || {
                let path = node.config.run_dir.join("conf/postgresql.conf");
                let line = format!("max_connections = '{asked}'\n");
                std::fs::read_to_string(path).is_ok_and(|conf| conf.contains(&line))
            })
            .await;
            until("the value is loaded", async || {
                bed.entry(1).parameters.as_ref() == Some(&fingerprint)
            })
            .await;
            // No restart is requested for a change that a restart would not apply.
            let waits = bed.entry(1).pending_restart;
            assert_eq!(waits, message.is_none().then_some(true), "{asked}");
            node.stop().await;
            node = bed.start(1);
            until("the higher value applies after the restart", async || {
                // The instance records the settings that it runs with only after its promotion.
                let asked =
                    "SELECT current_setting('max_connections') || ' ' || pg_is_in_recovery()";
                node.app_sql(asked).await == Ok("120 false".into())
            })
            .await;
            if let Some(message) = message {
                bed.until_message(1, message).await;
            }
        }
        node.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_last_life_left_on_the_volume_delays_no_start() {
    bounded(async {
        let bed = Bed::new(1, "Preferred");
        let node = bed.start(1);
        bed.until_ready(1).await;
        node.kill().await;
        // Another process has reused the old postmaster's PID, and the spec has different
        // parameters.
        let mut other = std::process::Command::new("sleep")
            .arg("300")
            .spawn()
            .unwrap();
        let pid_file = bed.path(1, "volume/data/postmaster.pid");
        let left = std::fs::read_to_string(&pid_file).unwrap();
        let (_, rest) = left.split_once('\n').unwrap();
        std::fs::write(&pid_file, format!("{}\n{rest}", other.id())).unwrap();
        let asked = bed.parameters(&[("shared_buffers", "24MB")]);
        let node = bed.start(1);
        until("the instance is ready with the new parameters", async || {
            let entry = bed.entry(1);
            entry.ready == Some(true) && entry.parameters.as_ref() == Some(&asked)
        })
        .await;
        let entry = bed.entry(1);
        assert_eq!((entry.pending_restart, entry.message), (None, None));
        assert_eq!(node.app_sql("SHOW shared_buffers").await, Ok("24MB".into()));
        let text = node.http("/metrics").await.unwrap().1;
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
async fn what_somebody_does_to_the_roles_by_sql_is_put_back() {
    bounded(async {
        let bed = Bed::new(1, "Preferred");
        let node = bed.start(1);
        bed.until_ready(1).await;
        for sql in [
            "ALTER ROLE app PASSWORD 'known-to-me'",
            "ALTER ROLE app PASSWORD NULL",
            "ALTER ROLE app VALID UNTIL '2020-01-01'",
            "ALTER ROLE app NOLOGIN",
        ] {
            node.sql(sql).await.unwrap();
            until(&format!("the application can log in after {sql}"), async || {
                node.app_sql("SELECT 1").await == Ok("1".into())
            })
            .await;
        }
        let able = "SELECT rolcanlogin AND rolreplication FROM pg_roles WHERE rolname = 'domicile_replication'";
        node.sql("ALTER ROLE domicile_replication NOLOGIN NOREPLICATION")
            .await
            .unwrap();
        until("the replication role is repaired", async || {
            node.sql(able).await == Ok("t".into())
        })
        .await;
        // An unchanged password must not be rewritten: each new verifier would force clients to
        // derive their SCRAM keys again.
        let kept = "SELECT xmin::text || rolpassword FROM pg_authid WHERE rolname = 'app'";
        let before = node.sql(kept).await;
        tokio::time::sleep(node.config.timing.file_poll_interval * 3).await;
        assert_eq!(node.sql(kept).await, before);
        assert!(!logged().contains("known-to-me"));
        node.stop().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_that_does_not_fit_is_left_alone() {
    bounded(async {
        let bed = Bed::new(1, "Preferred");
        let node = bed.start(1);
        bed.until_ready(1).await;
        node.stop().await;
        let data = bed.path(1, "volume/data");
        let control = || std::fs::read(data.join("global/pg_control")).unwrap();
        let before = control();
        let identifier = bed.entry(1).system_identifier;

        // The volume is from another major version.
        let version = std::fs::read(data.join("PG_VERSION")).unwrap();
        std::fs::write(data.join("PG_VERSION"), "14\n").unwrap();
        let node = bed.start(1);
        bed.until_message(1, "initialized by PostgreSQL 14").await;
        assert_eq!(bed.entry(1).role, Some(InstanceRole::Failed));
        node.stop().await;
        std::fs::write(data.join("PG_VERSION"), version).unwrap();

        // The volume is from another database cluster.
        bed.change(|o| o.status.as_mut().unwrap().system_identifier = Some("1".into()));
        let node = bed.start(1);
        bed.until_message(1, "the system identifier on this volume")
            .await;
        assert_eq!(bed.entry(1).role, Some(InstanceRole::Failed));
        assert_eq!(node.http("/readyz").await.unwrap().0, 503);
        node.stop().await;
        assert_eq!(control(), before, "nothing was touched");
        bed.change(|o| {
            o.status
                .as_mut()
                .unwrap()
                .system_identifier
                .clone_from(&identifier);
        });

        // The volume has lost its data.
        let aside = bed.path(1, "volume/elsewhere");
        std::fs::rename(&data, &aside).unwrap();
        let node = bed.start(1);
        bed.until_message(1, "volume has lost its data").await;
        assert_eq!(bed.entry(1).role, Some(InstanceRole::Starting));
        assert!(!data.exists());
        // The data returns while the instance is running.
        std::fs::rename(&aside, &data).unwrap();
        bed.until_ready(1).await;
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
fn postgresql_begins_as_whatever_user_the_platform_assigns() {
    let folder = crate::servers::folder();
    std::fs::copy(program(), folder.path().join("domicile")).unwrap();
    // Mount the files that the init container writes, as the pod does.
    let script = "set -e; ./domicile install bin; \
        mount --bind bin/passwd /etc/passwd; mount --bind bin/group /etc/group; \
        id; \"$0\" --pgdata=data --no-sync; stat --format='data is of %u' data";
    let output = std::process::Command::new("unshare")
        .args(["--user", "--mount", "--keep-caps"])
        .args(["--map-user=1000660000", "--map-group=0"])
        .args(["sh", "-c", script])
        .arg(bin().join("initdb"))
        .current_dir(folder.path())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}{complaint}");
    assert!(
        said.contains("uid=1000660000(postgres) gid=0(root)"),
        "{said}"
    );
    assert!(said.contains("data is of 1000660000"), "{said}");
}
