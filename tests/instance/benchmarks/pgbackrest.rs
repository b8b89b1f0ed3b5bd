//! Baseline for the backup benchmarks: a separate PostgreSQL with pgBackRest set up as its manual
//! describes (asynchronous, compressed, encrypted), using the same bucket.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::process::Command;

use super::{BULK_LOAD_SQL, megabytes_per_second};
use crate::fixture::{Node, postgres_bin_dir, psql, wait_until};
use crate::minio::{ACCESS_KEY_ID, BUCKET, Minio, PORT, SECRET_ACCESS_KEY};
use crate::servers::temp_dir;

const SERVER_PORT: u16 = 15450;

/// A running PostgreSQL and its pgBackRest configuration.
pub struct PgBackRest {
    dir: TempDir,
}

impl Drop for PgBackRest {
    fn drop(&mut self) {
        let _ = std::process::Command::new(postgres_bin_dir().join("pg_ctl"))
            .args(["stop", "-m", "immediate", "-D"])
            .arg(self.data_dir())
            .output();
    }
}

pub async fn run_checked(command: &mut Command) {
    let output = command.output().await.unwrap();
    let combined = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&combined)
    );
}

impl PgBackRest {
    fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn config_file(&self) -> PathBuf {
        self.dir.path().join("pgbackrest.conf")
    }

    fn configure(minio: &Minio) -> Self {
        let this = Self { dir: temp_dir() };
        let dir = this.dir.path().display();
        // TLS verification is off because pgBackRest cannot verify a certificate for an IP address.
        let config = format!(
            "[global]\nrepo1-type=s3\nrepo1-path=/pgbackrest\nrepo1-s3-bucket={BUCKET}\nrepo1-s3-endpoint={}\n\
             repo1-s3-region=us-west-2\nrepo1-s3-key={ACCESS_KEY_ID}\nrepo1-s3-key-secret={SECRET_ACCESS_KEY}\nrepo1-s3-uri-style=path\n\
             repo1-storage-port={PORT}\nrepo1-storage-verify-tls=n\nrepo1-cipher-type=aes-256-cbc\nrepo1-cipher-pass=of-the-bench\n\
             compress-type=zst\ncompress-level=1\narchive-async=y\nprocess-max=4\nspool-path={dir}/spool\nlog-path={dir}/log\n\
             lock-path={dir}/lock\nlog-level-file=off\n[bench]\npg1-path={dir}/data\npg1-port={SERVER_PORT}\npg1-socket-path={dir}\n\
             pg1-user=postgres\n",
            minio.host
        );
        std::fs::write(this.config_file(), config).unwrap();
        for part in ["spool", "log", "lock"] {
            std::fs::create_dir(this.dir.path().join(part)).unwrap();
        }
        this
    }

    /// Backs up a store's data directory with two processes, and restores its files. No WAL is archived or replayed.
    pub async fn time_backup_and_restore(minio: &Minio, node: &Node) -> [Duration; 2] {
        let this = Self::configure(minio);
        let store = [
            format!("--pg1-path={}/data", node.config.volume.display()),
            format!("--pg1-socket-path={}", node.config.run_dir.display()),
            format!("--pg1-port={}", node.config.port),
        ];
        let run = async |command: &str, server: &[String]| {
            nix::unistd::sync();
            let started_at = Instant::now();
            run_checked(
                Command::new("pgbackrest")
                    .args(this.arguments())
                    .args(server)
                    .args(command.split(' ')),
            )
            .await;
            started_at.elapsed()
        };
        run("stanza-create", &store).await;
        [
            run(
                "backup --type=full --process-max=2 --start-fast --no-archive-check --repo1-bundle",
                &store,
            )
            .await,
            run("restore --process-max=2", &[]).await,
        ]
    }

    pub async fn start(minio: &Minio) -> Self {
        let this = Self::configure(minio);
        let dir = this.dir.path().display();
        let mut initdb = Command::new(postgres_bin_dir().join("initdb"));
        run_checked(
            initdb
                .args(["-U", "postgres", "-A", "trust", "-D"])
                .arg(this.data_dir()),
        )
        .await;
        let settings = format!(
            "listen_addresses = ''\nunix_socket_directories = '{dir}'\nport = {SERVER_PORT}\narchive_mode = on\n\
             max_wal_size = '4GB'\nfsync = on\n"
        );
        std::fs::write(this.data_dir().join("postgresql.auto.conf"), settings).unwrap();
        let log = this.dir.path().join("postgres.log");
        let mut start = Command::new(postgres_bin_dir().join("pg_ctl"));
        run_checked(
            start
                .args(["start", "-w", "-D"])
                .arg(this.data_dir())
                .arg("-l")
                .arg(log),
        )
        .await;
        let mut stanza = Command::new("pgbackrest");
        run_checked(stanza.args(this.arguments()).arg("stanza-create")).await;
        this
    }

    fn arguments(&self) -> [String; 2] {
        [
            format!("--config={}", self.config_file().display()),
            "--stanza=bench".to_owned(),
        ]
    }

    async fn sql(&self, sql: &str) -> String {
        let conninfo =
            |dir: &Path| format!("host={} port={SERVER_PORT} user=postgres", dir.display());
        psql(&conninfo(self.dir.path()), sql).await.unwrap()
    }

    /// Builds up a WAL backlog, archives it, and returns the throughput in MB/s.
    pub async fn measure_archiving(&self) -> f64 {
        // WAL accumulates while `archive_command` is empty.
        self.sql("ALTER SYSTEM SET archive_command = ''").await;
        self.sql("SELECT pg_reload_conf()").await;
        let position = "SELECT pg_current_wal_lsn() - '0/0'";
        let start_lsn: u64 = self.sql(position).await.parse().unwrap();
        self.sql(&format!("DROP TABLE IF EXISTS big; {BULK_LOAD_SQL}"))
            .await;
        let last_segment = self.sql("SELECT pg_walfile_name(pg_switch_wal())").await;
        let end_lsn: u64 = self.sql(position).await.parse().unwrap();
        let push = format!("pgbackrest {} archive-push %p", self.arguments().join(" "));
        let started = Instant::now();
        self.sql(&format!("ALTER SYSTEM SET archive_command = '{push}'"))
            .await;
        self.sql("SELECT pg_reload_conf()").await;
        wait_until("pgBackRest has archived the WAL", async || {
            let sql = "SELECT coalesce(max(last_archived_wal), '') FROM pg_stat_archiver";
            self.sql(sql).await >= last_segment
        })
        .await;
        megabytes_per_second(end_lsn - start_lsn, started.elapsed())
    }
}
