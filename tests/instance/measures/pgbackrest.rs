//! Baseline for the archiving benchmark: a separate PostgreSQL with pgBackRest set up as its manual
//! describes (asynchronous, compressed, encrypted), using the same bucket.

use std::path::{Path, PathBuf};
use std::time::Instant;

use tempfile::TempDir;
use tokio::process::Command;

use super::{FILL, rate};
use crate::bed::{bin, psql, until};
use crate::minio::{BUCKET, KEY, Minio, PORT, SECRET};
use crate::servers::folder;

const SERVER_PORT: u16 = 15450;

/// A running PostgreSQL and its pgBackRest configuration.
pub struct PgBackRest {
    dir: TempDir,
}

impl Drop for PgBackRest {
    fn drop(&mut self) {
        let _ = std::process::Command::new(bin().join("pg_ctl"))
            .args(["stop", "-m", "immediate", "-D"])
            .arg(self.data())
            .output();
    }
}

async fn done(command: &mut Command) {
    let output = command.output().await.unwrap();
    let said = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&said)
    );
}

impl PgBackRest {
    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn config(&self) -> PathBuf {
        self.dir.path().join("pgbackrest.conf")
    }

    pub async fn start(minio: &Minio) -> Self {
        let this = Self { dir: folder() };
        let dir = this.dir.path().display();
        // TLS verification is off because pgBackRest cannot verify a certificate for an IP address.
        let config = format!(
            "[global]\nrepo1-type=s3\nrepo1-path=/pgbackrest\nrepo1-s3-bucket={BUCKET}\nrepo1-s3-endpoint={}\n\
             repo1-s3-region=us-west-2\nrepo1-s3-key={KEY}\nrepo1-s3-key-secret={SECRET}\nrepo1-s3-uri-style=path\n\
             repo1-storage-port={PORT}\nrepo1-storage-verify-tls=n\nrepo1-cipher-type=aes-256-cbc\nrepo1-cipher-pass=of-the-bench\n\
             compress-type=zst\ncompress-level=1\narchive-async=y\nprocess-max=4\nspool-path={dir}/spool\nlog-path={dir}/log\n\
             lock-path={dir}/lock\nlog-level-file=off\n[bench]\npg1-path={dir}/data\npg1-port={SERVER_PORT}\npg1-socket-path={dir}\n\
             pg1-user=postgres\n",
            minio.host
        );
        std::fs::write(this.config(), config).unwrap();
        for part in ["spool", "log", "lock"] {
            std::fs::create_dir(this.dir.path().join(part)).unwrap();
        }
        let mut initdb = Command::new(bin().join("initdb"));
        done(
            initdb
                .args(["-U", "postgres", "-A", "trust", "-D"])
                .arg(this.data()),
        )
        .await;
        let settings = format!(
            "listen_addresses = ''\nunix_socket_directories = '{dir}'\nport = {SERVER_PORT}\narchive_mode = on\n\
             max_wal_size = '4GB'\nfsync = on\n"
        );
        std::fs::write(this.data().join("postgresql.auto.conf"), settings).unwrap();
        let log = this.dir.path().join("postgres.log");
        let mut start = Command::new(bin().join("pg_ctl"));
        done(
            start
                .args(["start", "-w", "-D"])
                .arg(this.data())
                .arg("-l")
                .arg(log),
        )
        .await;
        let mut stanza = Command::new("pgbackrest");
        done(stanza.args(this.arguments()).arg("stanza-create")).await;
        this
    }

    fn arguments(&self) -> [String; 2] {
        [
            format!("--config={}", self.config().display()),
            "--stanza=bench".to_owned(),
        ]
    }

    async fn sql(&self, sql: &str) -> String {
        let at = |dir: &Path| format!("host={} port={SERVER_PORT} user=postgres", dir.display());
        psql(&at(self.dir.path()), sql).await.unwrap()
    }

    /// Builds up a WAL backlog, archives it, and returns the throughput in MB/s.
    pub async fn archive(&self) -> f64 {
        // WAL accumulates while `archive_command` is empty.
        self.sql("ALTER SYSTEM SET archive_command = ''").await;
        self.sql("SELECT pg_reload_conf()").await;
        let position = "SELECT pg_current_wal_lsn() - '0/0'";
        let begin: u64 = self.sql(position).await.parse().unwrap();
        self.sql(&format!("DROP TABLE IF EXISTS big; {FILL}")).await;
        let last = self.sql("SELECT pg_walfile_name(pg_switch_wal())").await;
        let end: u64 = self.sql(position).await.parse().unwrap();
        let push = format!("pgbackrest {} archive-push %p", self.arguments().join(" "));
        let begun = Instant::now();
        self.sql(&format!("ALTER SYSTEM SET archive_command = '{push}'"))
            .await;
        self.sql("SELECT pg_reload_conf()").await;
        until("pgBackRest has archived the WAL", async || {
            let sql = "SELECT coalesce(max(last_archived_wal), '') FROM pg_stat_archiver";
            self.sql(sql).await >= last
        })
        .await;
        rate(end - begin, begun.elapsed())
    }
}
