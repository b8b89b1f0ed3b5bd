//! The webhook fixture for the conformance suite. It runs the manual's example service,
//! `docs/webhook/service.py`.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Mutex;

use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::ledger::model::{Evidence, Identifiers};
use domicile::ledger::workflow_file::{Service, System, Target};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::suite::{CANARY, Trouble, World, identifiers, with_withhold};
use crate::servers::{Authority, folder, until};
use crate::subnet::Subnet;
use crate::volume::Volume;

/// Debian's Python. Another installation may be in a directory that the test user cannot read.
const PYTHON: &str = "/usr/bin/python3";
const SERVICE: &str = include_str!("../../../docs/webhook/service.py");
const PORT: u16 = 8443;
/// Relative to the service's directory.
const DATABASE: &str = "data/people.db";
pub const KEY: &str = "whsec_dGhpcnR5LXR3byBieXRlcywgbm90IHJhbmRvbSBvbmVz";
/// Reads one JSON-encoded SQL statement per line, runs it directly on the service's database, and
/// prints the rows.
const LOOK: &str = r"
import json, sqlite3, sys
db = sqlite3.connect('data/people.db', isolation_level=None, timeout=60)
for line in sys.stdin:
    print(json.dumps(db.execute(*json.loads(line)).fetchall()), flush=True)
";

/// Writes the target's signing key to the worker's credentials directory.
pub fn write_key(dir: &Path, key: &str) {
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
        system: System::Webhook(Service {
            erase_url: format!("{url}/erase"),
            probe_url: format!("{url}/probe"),
            export_url: None,
            identifiers: vec!["email".into()],
            timeout_seconds: 5,
        }),
    }
}

pub fn connector(target: &Target, credentials: &Path, limits: ConnectorLimits) -> Box<dyn Connector> {
    let none = Path::new("/nonexistent");
    build_connector(target, none, credentials, "x", limits).unwrap()
}

/// The example service, with its database and certificate.
pub struct Example {
    pub address: String,
    /// The volume that holds the database, or `None` if the test process may not mount one.
    /// Declared before `dir`, which contains it, so that it is dropped first.
    volume: Option<Volume>,
    dir: TempDir,
    process: Mutex<Child>,
    look: Mutex<(Child, ChildStdin, BufReader<ChildStdout>)>,
    pub credentials: TempDir,
}

impl Drop for Example {
    fn drop(&mut self) {
        for child in [
            &mut *self.process.lock().unwrap(),
            &mut self.look.lock().unwrap().0,
        ] {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Returns a Python command with the service's working directory and environment.
fn python(dir: &Path, key: &str) -> Command {
    let mut python = Command::new(PYTHON);
    python
        .current_dir(dir)
        .env("SIGNING_KEY", key)
        .env("DATABASE", DATABASE);
    python
}

fn run(dir: &Path, address: &str, key: &str) -> Child {
    python(dir, key)
        .arg("service.py")
        .env("HOST", address)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("python3: install the package python3")
}

impl Example {
    /// Runs a statement directly on the service's database and returns the rows.
    pub fn sql(&self, statement: &str, values: &[&str]) -> Vec<Value> {
        let mut look = self.look.lock().unwrap();
        writeln!(look.1, "{}", json!([statement, values])).unwrap();
        let mut answer = String::new();
        look.2.read_line(&mut answer).unwrap();
        serde_json::from_str(&answer).unwrap()
    }

    /// Returns a Python command with the service's working directory and environment.
    pub fn python(&self) -> Command {
        python(self.dir.path(), KEY)
    }

    /// Starts a new service process with the given signing key.
    async fn start_with(&self, key: &str) {
        *self.process.lock().unwrap() = run(self.dir.path(), &self.address, key);
        self.ready().await;
    }

    fn set_mode(&self, mode: u32) {
        let mode = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(self.dir.path().join(DATABASE), mode).unwrap();
    }

    async fn ready(&self) {
        until("the service listens", async || {
            TcpStream::connect((self.address.as_str(), PORT))
                .await
                .is_ok()
        })
        .await;
    }

    fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.process.lock().unwrap().id()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
    }

    pub fn url(&self) -> String {
        format!("https://{}:{PORT}", self.address)
    }
}

impl World for Example {
    // The connector only ever reaches the service itself.
    const HAS_COPIES: bool = false;

    async fn new() -> Self {
        let (address, dir, credentials) = (Subnet::new().at(1).to_string(), folder(), folder());
        std::fs::write(dir.path().join("service.py"), SERVICE).unwrap();
        let volume = Volume::over(&dir.path().join("data"), 4);
        let authority = Authority::new();
        let (certificate, key) = authority.pair(&[&address]);
        std::fs::write(dir.path().join("tls.crt"), certificate).unwrap();
        std::fs::write(dir.path().join("tls.key"), key).unwrap();
        write_key(credentials.path(), KEY);
        std::fs::write(credentials.path().join("letters/ca.crt"), &authority.pem).unwrap();
        let mut look = Command::new(PYTHON)
            .args(["-c", LOOK])
            .current_dir(dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (to, from) = (look.stdin.take().unwrap(), look.stdout.take().unwrap());
        let example = Self {
            process: Mutex::new(run(dir.path(), &address, KEY)),
            volume,
            look: Mutex::new((look, to, BufReader::new(from))),
            address,
            dir,
            credentials,
        };
        // Test data does not need to be flushed to disk.
        example.sql("PRAGMA synchronous = OFF", &[]);
        example.sql("CREATE TABLE subscriber (email TEXT PRIMARY KEY)", &[]);
        example.ready().await;
        example
    }

    fn withholding(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let target = with_withhold(target(&self.url()), entries);
        connector(&target, self.credentials.path(), limits)
    }

    async fn plant(&self, person: &Identifiers) {
        let email = &person.values("email")[0];
        self.sql("INSERT OR REPLACE INTO subscriber VALUES (?)", &[email]);
    }

    async fn left(&self, person: &Identifiers) -> usize {
        let email = &person.values("email")[0];
        let rows = self.sql("SELECT 1 FROM subscriber WHERE email = ?", &[email]);
        rows.len()
    }

    async fn everything(&self) -> BTreeSet<String> {
        let rows = self.sql("SELECT email FROM subscriber", &[]);
        rows.iter().map(Value::to_string).collect()
    }

    fn removed(evidence: &Evidence) -> u64 {
        u64::from(evidence.found().unwrap())
    }

    fn hostile() -> Vec<Identifiers> {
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

    async fn down(&mut self) {
        let mut process = self.process.lock().unwrap();
        process.kill().unwrap();
        process.wait().unwrap();
    }

    async fn up(&mut self) {
        self.start_with(KEY).await;
    }

    fn forge(&self) {
        let other = KEY.replace("dGhpcnR5", "Zm9ydHkg");
        write_key(self.credentials.path(), &other);
    }

    fn mend(&self) {
        write_key(self.credentials.path(), KEY);
    }

    async fn poison(&self, person: &Identifiers) {
        let email = &person.values("email")[0];
        let when = format!("WHEN old.email = '{email}' BEGIN SELECT RAISE(ABORT, 'kept'); END");
        let trigger = format!("CREATE TRIGGER keeps BEFORE DELETE ON subscriber {when}");
        self.sql(&trigger, &[]);
    }

    async fn cure(&self, _: &Identifiers) {
        self.sql("DROP TRIGGER keeps", &[]);
    }

    async fn lose(&self) -> Option<String> {
        // The workflow does not refer to any of the service's internal storage.
        None
    }

    async fn stale(&self) -> Box<dyn Connector> {
        unreachable!("the target has no replicas")
    }

    async fn lasting() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.signal(Signal::SIGKILL);
        self.process.lock().unwrap().wait().unwrap();
    }

    async fn revive(&self) {
        self.start_with(KEY).await;
    }

    async fn trouble(&self, trouble: Trouble) -> bool {
        match (trouble, &self.volume) {
            (Trouble::ReadOnly, _) => self.set_mode(0o444),
            (Trouble::DiskFull, Some(volume)) => volume.fill(),
            _ => return false,
        }
        true
    }

    async fn relieve(&self, trouble: Trouble) {
        match (trouble, &self.volume) {
            (Trouble::ReadOnly, _) => self.set_mode(0o644),
            (Trouble::DiskFull, Some(volume)) => volume.empty(),
            _ => {}
        }
    }

    async fn rotate(&self) -> bool {
        let other = KEY.replace("dGhpcnR5", "c2l4dHkg");
        self.kill();
        self.start_with(&other).await;
        write_key(self.credentials.path(), &other);
        true
    }
}
