//! The Kafka fixture for the conformance suite.
//!
//! `make soak` downloads Kafka and sets `DOMICILE_TEST_KAFKA` to its directory. The broker has four
//! listeners: an unauthenticated one for the tests' own client, one for the controller, and two
//! that require SASL, one of them over TLS.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use bytes::Bytes;
use domicile::api::rights_targets::{SaslMechanism, Topic, TopicErasure, files};
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::ledger::model::{Evidence, Identifiers};
use domicile::ledger::workflow_file::{KafkaCluster, System, Target};
use kafka_protocol::records::Compression;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::kafka_client::{Client, PARTITIONS, record};
use super::suite::{CANARY, Piece, Trouble, World, identifiers, secret_document, with_withhold};
use crate::servers::{Authority, folder, until};
use crate::subnet::Subnet;

const PASSWORD: &str = "worker-pass-word";
/// Topic settings under which compaction is due within a minute and tombstones are not retained.
pub const CLEANED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("max.compaction.lag.ms", "60000"),
    ("delete.retention.ms", "0"),
];

pub fn topic(name: &str, key: Option<&str>) -> Topic {
    Topic {
        name: name.into(),
        erased_by: match key {
            Some(_) => TopicErasure::Tombstone,
            None => TopicErasure::Retention,
        },
        key: key.map(str::to_owned),
    }
}

/// Returns the directory that contains Kafka's JAR files.
fn libraries() -> PathBuf {
    let missing = "DOMICILE_TEST_KAFKA names no folder with Kafka 4: `make soak` fetches one by Maven; or unpack the archive of \
                   kafka.apache.org, and name its folder";
    let dir: PathBuf = std::env::var_os("DOMICILE_TEST_KAFKA")
        .expect(missing)
        .into();
    let libraries = dir.join("libs");
    assert!(libraries.exists(), "{missing}");
    libraries
}

/// A single Kafka process that acts as both broker and controller.
pub struct Server {
    pub address: String,
    pub dir: TempDir,
    process: Mutex<Option<Child>>,
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.process.lock().unwrap().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Server {
    async fn start(authority: &Authority) -> Self {
        let (address, dir) = (Subnet::new().at(1).to_string(), folder());
        let (cert, key) = authority.pair(&[address.as_str()]);
        let line = |pem: &str| pem.trim().replace('\r', "").replace('\n', "\\n");
        let doors = [("PLAIN", 9092), ("NAMED", 9094), ("SECURE", 9095)];
        let doors = doors
            .map(|(name, port)| format!("{name}://{address}:{port}"))
            .join(",");
        let login = "org.apache.kafka.common.security";
        let mut settings = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@{address}:9093\n\
             listeners={doors},CONTROLLER://{address}:9093\nadvertised.listeners={doors}\n\
             listener.security.protocol.map=PLAIN:PLAINTEXT,CONTROLLER:PLAINTEXT,NAMED:SASL_PLAINTEXT,SECURE:SASL_SSL\n\
             inter.broker.listener.name=PLAIN\ncontroller.listener.names=CONTROLLER\n\
             sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
             super.users=User:ANONYMOUS\nallow.everyone.if.no.acl.found=true\n\
             log.dirs={}/data\noffsets.topic.replication.factor=1\nauto.create.topics.enable=true\n\
             log.cleaner.dedupe.buffer.size=4000000\nlog.cleaner.backoff.ms=100\n\
             listener.name.secure.ssl.keystore.type=PEM\n\
             listener.name.secure.ssl.keystore.certificate.chain={}\n\
             listener.name.secure.ssl.keystore.key={}\n",
            dir.path().display(),
            line(&cert),
            line(&key),
        );
        for door in ["named", "secure"] {
            settings += &format!(
                "listener.name.{door}.plain.sasl.jaas.config={login}.plain.PlainLoginModule required user_worker=\"{PASSWORD}\";\n"
            );
            for scram in ["scram-sha-256", "scram-sha-512"] {
                settings += &format!(
                    "listener.name.{door}.{scram}.sasl.jaas.config={login}.scram.ScramLoginModule required;\n"
                );
            }
        }
        std::fs::write(dir.path().join("server.properties"), settings).unwrap();
        let server = Self {
            address,
            dir,
            process: Mutex::new(None),
        };
        let user = |scram: &str| format!("{scram}=[name=worker,password={PASSWORD}]");
        let formatted = server
            .java("kafka.tools.StorageTool")
            .args([
                "format",
                "-t",
                "MkU3OEVBNTcwNTJENDM2Qk",
                "-c",
                "server.properties",
            ])
            .args(["--add-scram", &user("SCRAM-SHA-256")])
            .args(["--add-scram", &user("SCRAM-SHA-512")])
            .output()
            .unwrap();
        assert!(formatted.status.success(), "{formatted:?}");
        server.run().await;
        server
    }

    fn java(&self, class: &str) -> Command {
        let mut java = Command::new("java");
        java.current_dir(self.dir.path())
            .env("CLASSPATH", libraries().join("*"))
            .args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
            .arg(class)
            .stdin(Stdio::null());
        java
    }

    async fn run(&self) {
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let child = self
            .java("kafka.Kafka")
            .arg("server.properties")
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        *self.process.lock().unwrap() = Some(child);
        until("Kafka is ready", async || {
            let ended = self.process.lock().unwrap().as_mut().unwrap().try_wait();
            let log = || std::fs::read_to_string(self.dir.path().join("log"));
            assert!(ended.unwrap().is_none(), "Kafka exited:{}", log().unwrap());
            self.client().create("mails", &CLEANED).await
        })
        .await;
    }

    pub fn client(&self) -> Client {
        Client(format!("{}:9092", self.address))
    }

    fn stop(&self) {
        let mut child = self.process.lock().unwrap().take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    fn signal(&self, signal: Signal) {
        let process = self.process.lock().unwrap();
        let pid = i32::try_from(process.as_ref().unwrap().id()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
    }
}

pub struct Kafka {
    pub server: Server,
    pub credentials: TempDir,
    authority: Authority,
}

impl Kafka {
    pub fn write(&self, target: &str, password: &str) {
        let dir = self.credentials.path().join(target);
        std::fs::create_dir_all(&dir).unwrap();
        for (file, content) in [
            (files::USERNAME, "worker"),
            (files::PASSWORD, password),
            (files::CA, &self.authority.pem),
        ] {
            std::fs::write(dir.join(file), content).unwrap();
        }
    }

    pub fn target(
        &self,
        name: &str,
        mechanism: SaslMechanism,
        tls: bool,
        topics: &[Topic],
    ) -> Target {
        let port = if tls { 9095 } else { 9094 };
        Target {
            name: name.into(),
            regions: vec!["here".into()],
            settle_seconds: 0,
            residue_days: None,
            withhold: Vec::new(),
            system: System::Kafka(KafkaCluster {
                brokers: vec![format!("{}:{port}", self.server.address)],
                tls,
                mechanism: Some(mechanism),
                topics: topics.to_vec(),
            }),
        }
    }

    pub fn connector_to(&self, target: &Target, limits: ConnectorLimits) -> Box<dyn Connector> {
        let (none, folder) = (Path::new("/nonexistent"), self.credentials.path());
        build_connector(target, none, folder, "x", limits).unwrap()
    }

    /// Returns a connector for the given topics instead of the suite's.
    pub fn connector_with(&self, topics: &[Topic], limits: ConnectorLimits) -> Box<dyn Connector> {
        self.write("other", PASSWORD);
        let target = self.target("other", SaslMechanism::ScramSha256, false, topics);
        self.connector_to(&target, limits)
    }
}

/// Returns the subject's record key in each topic.
fn keys(person: &Identifiers) -> [(&'static str, String); 3] {
    let of = |name: &str| person.values(name).first().cloned().unwrap_or_default();
    [
        ("profiles", format!("customer-{}", of("customerId"))),
        ("mails", of("email")),
        ("kept", of("customerId")),
    ]
}

impl World for Kafka {
    /// Consumers always read from the partition leader, so a stale replica never serves them.
    const HAS_COPIES: bool = false;
    const EXPORTS: bool = true;
    const LONG_VALUE: usize = 300_000;

    async fn new() -> Self {
        let authority = Authority::new();
        let server = Server::start(&authority).await;
        for topic in ["profiles", "kept"] {
            assert!(server.client().create(topic, &CLEANED).await);
        }
        let world = Self {
            server,
            credentials: folder(),
            authority,
        };
        world.mend();
        world
    }

    fn withholding(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let topics = [
            topic("profiles", Some("customer-{customerId}")),
            topic("mails", Some("{email}")),
            topic("kept", Some("{customerId}")),
        ];
        let target = self.target("events", SaslMechanism::Plain, true, &topics);
        self.connector_to(&with_withhold(target, entries), limits)
    }

    async fn plant_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let [_, (mails, key), _] = keys(subject);
        let records = [record(&key, Some(secret_document(repeats).as_bytes()))];
        self.server
            .client()
            .put(mails, 0, &records, Compression::None)
            .await;
        &["mails.json.pin"]
    }

    async fn plant(&self, person: &Identifiers) {
        let client = self.server.client();
        let [(profiles, profile), (mails, mail), _] = keys(person);
        let partition = i32::try_from(profile.len()).unwrap() % PARTITIONS;
        let twice = [
            record(&profile, Some(b"old")),
            record(&profile, Some(b"new")),
        ];
        client
            .put(profiles, partition, &twice, Compression::None)
            .await;
        // Simulate a second producer that uses a different partitioner.
        let elsewhere = (partition + 1) % PARTITIONS;
        client
            .put(profiles, elsewhere, &twice[..1], Compression::None)
            .await;
        client
            .put(
                mails,
                0,
                &[record(&mail, Some(b"hello"))],
                Compression::None,
            )
            .await;
    }

    async fn left(&self, person: &Identifiers) -> usize {
        let mut left = 0;
        for (topic, key) in keys(person) {
            let living = self.server.client().living(topic).await;
            left += living.keys().filter(|(_, other)| *other == key).count();
        }
        left
    }

    async fn everything(&self) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        for topic in ["profiles", "mails", "kept"] {
            let living = self.server.client().living(topic).await;
            for ((partition, key), value) in living {
                all.insert(format!("{topic}/{partition} {key:?} {value:?}"));
            }
        }
        all
    }

    fn removed(evidence: &Evidence) -> u64 {
        let tombstones = evidence.0["tombstones"].as_object().unwrap();
        assert_eq!(tombstones.len(), 3);
        tombstones.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile() -> Vec<Identifiers> {
        [
            "*",
            "?",
            "7301994*",
            "\\*",
            "a b",
            "a",
            "\r\nx",
            "é😀",
            "\0",
            "a\0b",
            "{customerId}",
            "customer-",
            "null",
        ]
        .iter()
        .map(|id| identifiers(&[("customerId", id), ("email", &format!("{CANARY}{id}*"))]))
        .collect()
    }

    fn freeze(&self) {
        self.server.signal(Signal::SIGSTOP);
    }

    fn thaw(&self) {
        self.server.signal(Signal::SIGCONT);
    }

    async fn down(&mut self) {
        self.server.stop();
    }

    async fn up(&mut self) {
        self.server.run().await;
    }

    fn forge(&self) {
        self.write("events", "wrong");
    }

    fn mend(&self) {
        self.write("events", PASSWORD);
    }

    async fn poison(&self, poisoned: &Identifiers) {
        let client = self.server.client();
        let [_, _, (kept, key)] = keys(poisoned);
        client
            .put(kept, 1, &[record(&key, Some(b"x"))], Compression::None)
            .await;
        client.set(kept, "max.message.bytes", Some("1")).await;
    }

    async fn cure(&self, _: &Identifiers) {
        self.server
            .client()
            .set("kept", "max.message.bytes", None)
            .await;
    }

    async fn lose(&self) -> Option<String> {
        self.server.client().delete("mails").await;
        Some("mails".into())
    }

    async fn stale(&self) -> Box<dyn Connector> {
        unreachable!("Kafka never serves reads from a stale replica")
    }

    /// Also matches an earlier record with the same key.
    fn shows(piece: &Piece, line: &str) -> bool {
        let Piece::Record(topic, record) = piece else {
            return false;
        };
        let key = Bytes::copy_from_slice(record["key"].as_str().unwrap().as_bytes());
        line.starts_with(&format!("{topic}/{} {key:?} ", record["partition"]))
    }

    async fn trouble(&self, trouble: Trouble) -> bool {
        let client = self.server.client();
        for topic in ["profiles", "mails"] {
            match trouble {
                // Allow the worker only READ (3) and DESCRIBE_CONFIGS (10).
                Trouble::ReadOnly => client.allow(topic, &[3, 10]).await,
                Trouble::LimitReached => client.set(topic, "max.message.bytes", Some("1")).await,
                Trouble::DiskFull | Trouble::Busy => return false,
            }
        }
        true
    }

    async fn relieve(&self, trouble: Trouble) {
        let client = self.server.client();
        for topic in ["profiles", "mails"] {
            match trouble {
                Trouble::ReadOnly => client.allow(topic, &[4]).await,
                Trouble::LimitReached => client.set(topic, "max.message.bytes", None).await,
                Trouble::DiskFull | Trouble::Busy => {}
            }
        }
    }

    async fn lasting() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.server.stop();
    }

    async fn revive(&self) {
        self.server.run().await;
    }

    async fn rotate(&self) -> bool {
        let new = "another-pass-word";
        let file = self.server.dir.path().join("server.properties");
        let settings = std::fs::read_to_string(&file).unwrap();
        self.server.stop();
        std::fs::write(file, settings.replace(PASSWORD, new)).unwrap();
        self.server.run().await;
        self.write("events", new);
        true
    }
}
