//! A PostgreSQL test server. It accepts TLS connections on its own loopback address, and superuser
//! connections on a Unix socket.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio_postgres::{Client, Config, Error, NoTls};

use crate::clusters;
use crate::process::TestProcess;
use crate::servers::{TestCa, postgres_bin_dir, wait_until};
use crate::subnet::Subnet;

pub const PORT: u16 = 15433;

/// A PostgreSQL server process, shut down on drop.
pub struct PostgresServer {
    pub address: String,
    pub dir: TempDir,
    pub bin_dir: PathBuf,
    process: Mutex<Option<Child>>,
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        self.signal(Signal::SIGCONT);
        // Unlike SIGKILL, SIGQUIT makes the postmaster wait for its children, which could otherwise
        // still write to the directory being removed.
        self.terminate(Signal::SIGQUIT);
    }
}

impl PostgresServer {
    /// Allocates an address and issues a certificate for it. Does not create the data directory or
    /// start the process.
    pub fn new(test_process: &TestProcess, ca: &TestCa) -> Self {
        let server = Self {
            address: Subnet::new().address(1).to_string(),
            dir: test_process.temp_dir(),
            bin_dir: postgres_bin_dir(),
            process: Mutex::new(None),
        };
        ca.write_tls_secret(&server.path("tls"), &server.address);
        server
    }

    /// Starts a server on an empty cluster. `settings` becomes `postgresql.auto.conf`, and `hba`
    /// becomes `pg_hba.conf`.
    pub async fn start(test_process: &TestProcess, ca: &TestCa, settings: &str, hba: &str) -> Self {
        let server = Self::new(test_process, ca);
        clusters::copy_template(test_process, &server.data_dir());
        server.configure(settings, hba);
        server.start_process().await;
        server
    }

    pub fn configure(&self, settings: &str, hba: &str) {
        std::fs::write(self.data_dir().join("postgresql.auto.conf"), settings).unwrap();
        std::fs::write(self.data_dir().join("pg_hba.conf"), hba).unwrap();
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn data_dir(&self) -> PathBuf {
        self.path("data")
    }

    fn command(&self) -> Command {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.path("log"))
            .unwrap();
        let tls = self.path("tls");
        let mut command = Command::new(self.bin_dir.join("postgres"));
        command.arg("-D").arg(self.data_dir());
        // These settings are passed as arguments so that a copy of the data directory does not
        // inherit them.
        for setting in [
            format!("listen_addresses={}", self.address),
            format!("port={PORT}"),
            format!("unix_socket_directories={}", self.dir.path().display()),
            "ssl=on".to_owned(),
            format!("ssl_ca_file={}/ca.crt", tls.display()),
            format!("ssl_cert_file={}/tls.crt", tls.display()),
            format!("ssl_key_file={}/tls.key", tls.display()),
        ] {
            command.arg("-c").arg(setting);
        }
        command
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        command
    }

    /// Starts the process and waits until it accepts queries.
    pub async fn start_process(&self) {
        wait_until("PostgreSQL accepts queries", async || {
            {
                let mut process = self.process.lock().unwrap();
                // Right after a kill, the remaining processes of the previous server can make
                // startup fail, so retry.
                if process
                    .as_mut()
                    .is_none_or(|p| p.try_wait().unwrap().is_some())
                {
                    *process = Some(self.command().spawn().unwrap());
                }
            }
            let connected = connect(&self.superuser_config("postgres")).await;
            match connected {
                Ok(client) => client.simple_query("SELECT 1").await.is_ok(),
                Err(_) => false,
            }
        })
        .await;
    }

    /// Sends a signal to the postmaster and all its children.
    pub fn signal(&self, signal: Signal) {
        let process = self.process.lock().unwrap();
        let Some(process) = process.as_ref() else {
            return;
        };
        let pid = i32::try_from(process.id()).unwrap();
        if kill(Pid::from_raw(pid), signal).is_err() {
            return;
        }
        // The postmaster may be about to fork. Wait until it has stopped, so that the list of
        // children is complete.
        while signal == Signal::SIGSTOP
            && !std::fs::read_to_string(format!("/proc/{pid}/status"))
                .unwrap()
                .contains("State:\tT")
        {
            std::thread::yield_now();
        }
        for child in child_pids(pid) {
            let _ = kill(child, signal);
        }
    }

    fn terminate(&self, signal: Signal) {
        if let Some(mut process) = self.process.lock().unwrap().take() {
            let pid = i32::try_from(process.id()).unwrap();
            let children = child_pids(pid);
            let _ = kill(Pid::from_raw(pid), signal);
            process.wait().unwrap();
            if signal == Signal::SIGKILL {
                for child in children {
                    let _ = kill(child, signal);
                }
            }
        }
    }

    /// Performs a fast shutdown.
    pub fn stop(&self) {
        self.terminate(Signal::SIGINT);
    }

    /// Sends SIGKILL to the postmaster and all its children.
    pub fn kill(&self) {
        self.terminate(Signal::SIGKILL);
    }

    /// Returns the server log.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.path("log")).unwrap()).into_owned()
    }

    /// Returns the configuration for connecting as the superuser over the Unix socket.
    pub fn superuser_config(&self, database: &str) -> Config {
        let mut config = Config::new();
        config
            .host_path(self.dir.path())
            .port(PORT)
            .user("postgres")
            .dbname(database);
        config
    }
}

fn child_pids(pid: i32) -> Vec<Pid> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
    let children = children.unwrap_or_default();
    let pids = children.split_whitespace().map(|c| c.parse().unwrap());
    pids.map(Pid::from_raw).collect()
}

/// Connects without TLS, as on the Unix socket, and drives the connection in a background task.
pub async fn connect(config: &Config) -> Result<Client, Error> {
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(async move {
        let _ = connection.await;
    });
    Ok(client)
}
