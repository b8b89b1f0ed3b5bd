//! The webhook fixture for the conformance suite. It runs the manual's example service,
//! `docs/webhook/service.py`.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Mutex;

use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{Service, System, Target};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::signals::send_signal;
use super::suite::{CANARY, InjectedFault, TEST_LIMITS, TargetFixture, identifiers, with_withhold};
use crate::servers::{TestCa, temp_dir, wait_until};
use crate::subnet::Subnet;
use crate::volume::TmpfsVolume;

/// Debian's Python. Another installation may be in a directory that the test user cannot read.
const PYTHON: &str = "/usr/bin/python3";
const SERVICE_SCRIPT: &str = include_str!("../../../docs/webhook/service.py");
const PORT: u16 = 8443;
/// Relative to the service's directory.
const DATABASE_PATH: &str = "data/people.db";
pub const SIGNING_KEY: &str = "whsec_dGhpcnR5LXR3byBieXRlcywgbm90IHJhbmRvbSBvbmVz";
/// Reads one JSON-encoded SQL statement per line, runs it directly on the service's database, and
/// prints the rows.
const SQL_SHELL_SCRIPT: &str = r"
import json, sqlite3, sys
db = sqlite3.connect('data/people.db', isolation_level=None, timeout=60)
for line in sys.stdin:
    print(json.dumps(db.execute(*json.loads(line)).fetchall()), flush=True)
";

/// Writes the target's signing key to the worker's credentials directory.
pub fn write_signing_key(dir: &Path, key: &str) {
    std::fs::create_dir_all(dir.join("letters")).unwrap();
    std::fs::write(dir.join("letters/signing-key"), format!("{key}\n")).unwrap();
}

/// Returns a webhook target whose endpoints are under `url`.
pub fn target(url: &str) -> Target {
    Target {
        name: "letters".into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::Webhook(Service {
            erase_url: format!("{url}/erase"),
            probe_url: format!("{url}/probe"),
            export_url: None,
            resolve_url: None,
            opt_out_url: None,
            correct_url: None,
            identifiers: vec!["email".into()],
            timeout_seconds: TEST_LIMITS.response.as_secs().try_into().unwrap(),
        }),
    }
}

pub fn webhook_connector(
    target: &Target,
    credentials: &Path,
    limits: ConnectorLimits,
) -> Box<dyn Connector> {
    let missing_dir = Path::new("/nonexistent");
    build_connector(target, missing_dir, credentials, "x", limits).unwrap()
}

/// The example service, with its database and certificate.
pub struct WebhookFixture {
    pub address: String,
    /// The volume that holds the database, or `None` if the test process may not mount one.
    /// Declared before `dir`, which contains it, so that it is dropped first.
    volume: TmpfsVolume,
    dir: TempDir,
    process: Mutex<Child>,
    sql_shell: Mutex<(Child, ChildStdin, BufReader<ChildStdout>)>,
    pub credentials: TempDir,
}

impl Drop for WebhookFixture {
    fn drop(&mut self) {
        for child in [
            &mut *self.process.lock().unwrap(),
            &mut self.sql_shell.lock().unwrap().0,
        ] {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Returns a Python command with the service's working directory and environment.
fn python_command(dir: &Path, key: &str) -> Command {
    let mut command = Command::new(PYTHON);
    command
        .current_dir(dir)
        .env("SIGNING_KEY", key)
        .env("DATABASE", DATABASE_PATH);
    command
}

fn spawn_service(dir: &Path, address: &str, key: &str) -> Child {
    python_command(dir, key)
        .arg("service.py")
        .env("HOST", address)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("python3: install the package python3")
}

impl WebhookFixture {
    /// Runs a statement directly on the service's database and returns the rows.
    pub fn sql(&self, statement: &str, values: &[&str]) -> Vec<Value> {
        let mut sql_shell = self.sql_shell.lock().unwrap();
        writeln!(sql_shell.1, "{}", json!([statement, values])).unwrap();
        let mut output = String::new();
        sql_shell.2.read_line(&mut output).unwrap();
        serde_json::from_str(&output).unwrap()
    }

    /// Returns a Python command with the service's working directory and environment.
    pub fn python(&self) -> Command {
        python_command(self.dir.path(), SIGNING_KEY)
    }

    /// Starts a new service process with the given signing key.
    async fn start_with_key(&self, key: &str) {
        *self.process.lock().unwrap() = spawn_service(self.dir.path(), &self.address, key);
        self.wait_for_listener().await;
    }

    fn set_mode(&self, mode: u32) {
        let mode = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(self.dir.path().join(DATABASE_PATH), mode).unwrap();
    }

    async fn wait_for_listener(&self) {
        wait_until("the service listens", async || {
            TcpStream::connect((self.address.as_str(), PORT))
                .await
                .is_ok()
        })
        .await;
    }

    fn signal(&self, signal: Signal) {
        send_signal(&self.process.lock().unwrap(), signal);
    }

    pub fn url(&self) -> String {
        format!("https://{}:{PORT}", self.address)
    }
}

impl TargetFixture for WebhookFixture {
    // The connector only ever reaches the service itself.
    const HAS_REPLICAS: bool = false;

    async fn new() -> Self {
        let (address, dir, credentials) =
            (Subnet::new().address(1).to_string(), temp_dir(), temp_dir());
        std::fs::write(dir.path().join("service.py"), SERVICE_SCRIPT).unwrap();
        let volume = TmpfsVolume::mount(&dir.path().join("data"), 4);
        let ca = TestCa::new();
        let (certificate, key) = ca.issue_pem(&[&address]);
        std::fs::write(dir.path().join("tls.crt"), certificate).unwrap();
        std::fs::write(dir.path().join("tls.key"), key).unwrap();
        write_signing_key(credentials.path(), SIGNING_KEY);
        std::fs::write(credentials.path().join("letters/ca.crt"), &ca.pem).unwrap();
        let mut sql_shell = Command::new(PYTHON)
            .args(["-c", SQL_SHELL_SCRIPT])
            .current_dir(dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (stdin, stdout) = (
            sql_shell.stdin.take().unwrap(),
            sql_shell.stdout.take().unwrap(),
        );
        let fixture = Self {
            process: Mutex::new(spawn_service(dir.path(), &address, SIGNING_KEY)),
            volume,
            sql_shell: Mutex::new((sql_shell, stdin, BufReader::new(stdout))),
            address,
            dir,
            credentials,
        };
        // Test data does not need to be flushed to disk.
        fixture.sql("PRAGMA synchronous = OFF", &[]);
        fixture.sql("CREATE TABLE subscriber (email TEXT PRIMARY KEY)", &[]);
        fixture.wait_for_listener().await;
        fixture
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let mut target = with_withhold(target(&self.url()), entries);
        // A webhook's response timeout comes from the target, not from the limits.
        if let System::Webhook(service) = &mut target.system {
            service.timeout_seconds = limits.response.as_secs().try_into().unwrap();
        }
        webhook_connector(&target, self.credentials.path(), limits)
    }

    async fn seed(&self, subject: &Identifiers) {
        let email = &subject.values("email")[0];
        self.sql("INSERT OR REPLACE INTO subscriber VALUES (?)", &[email]);
    }

    async fn count_remaining(&self, subject: &Identifiers) -> usize {
        let email = &subject.values("email")[0];
        let rows = self.sql("SELECT 1 FROM subscriber WHERE email = ?", &[email]);
        rows.len()
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        let rows = self.sql("SELECT email FROM subscriber", &[]);
        rows.iter().map(Value::to_string).collect()
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        u64::from(evidence.found().unwrap())
    }

    fn hostile_subjects() -> Vec<Identifiers> {
        [
            "%",
            "_",
            "*",
            "\"",
            "\\",
            "\r\n\r\n",
            "\0",
            "a\0b",
            "é😀",
            "'; DROP TABLE subscriber; --",
            "{\"id\": 1}",
        ]
        .iter()
        .map(|text| identifiers(&[("email", &format!("{CANARY}{text}"))]))
        .collect()
    }

    fn freeze(&self) {
        self.signal(Signal::SIGSTOP);
    }

    fn thaw(&self) {
        self.signal(Signal::SIGCONT);
    }

    async fn stop_server(&mut self) {
        let mut process = self.process.lock().unwrap();
        process.kill().unwrap();
        process.wait().unwrap();
    }

    async fn start_server(&mut self) {
        self.start_with_key(SIGNING_KEY).await;
    }

    fn break_credentials(&self) {
        let wrong_key = SIGNING_KEY.replace("dGhpcnR5", "Zm9ydHkg");
        write_signing_key(self.credentials.path(), &wrong_key);
    }

    fn restore_credentials(&self) {
        write_signing_key(self.credentials.path(), SIGNING_KEY);
    }

    async fn block_erasure(&self, subject: &Identifiers) {
        let email = &subject.values("email")[0];
        let condition =
            format!("WHEN old.email = '{email}' BEGIN SELECT RAISE(ABORT, 'kept'); END");
        let trigger = format!("CREATE TRIGGER keeps BEFORE DELETE ON subscriber {condition}");
        self.sql(&trigger, &[]);
    }

    async fn unblock_erasure(&self, _: &Identifiers) {
        self.sql("DROP TRIGGER keeps", &[]);
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        // The workflow does not refer to any of the service's internal storage.
        None
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        unreachable!("the target has no replicas")
    }

    async fn new_durable() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.signal(Signal::SIGKILL);
        self.process.lock().unwrap().wait().unwrap();
    }

    async fn restart_after_kill(&self) {
        self.start_with_key(SIGNING_KEY).await;
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        match fault {
            InjectedFault::ReadOnly => self.set_mode(0o444),
            InjectedFault::DiskFull => self.volume.fill(),
            _ => return false,
        }
        true
    }

    async fn clear_fault(&self, fault: InjectedFault) {
        match fault {
            InjectedFault::ReadOnly => self.set_mode(0o644),
            InjectedFault::DiskFull => self.volume.free_space(),
            _ => {}
        }
    }

    async fn rotate_credentials(&self) -> bool {
        let new_key = SIGNING_KEY.replace("dGhpcnR5", "c2l4dHkg");
        self.kill();
        self.start_with_key(&new_key).await;
        write_signing_key(self.credentials.path(), &new_key);
        true
    }
}
