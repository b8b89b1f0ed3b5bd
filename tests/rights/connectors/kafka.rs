//! The Kafka fixture for the conformance suite.
//!
//! `make soak` downloads Kafka and sets `DOMICILE_TEST_KAFKA` to its directory. The broker has six
//! listeners: an unauthenticated one for the tests' own client, one for the controller, two that
//! require a password (one of them over TLS), one for client certificates and one for OAUTHBEARER.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use bytes::Bytes;
use domicile::api::rights_targets::{SaslMechanism, Topic, TopicErasure, files};
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{KafkaCluster, System, Target};
use kafka_protocol::records::Compression;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::kafka_client::{KafkaTestClient, PARTITION_COUNT, record};
use super::suite::{
    CANARY, ExportItem, InjectedFault, TargetFixture, identifiers, secret_document, with_withhold,
};
use crate::servers::{TestCa, temp_dir, wait_until};
use crate::subnet::Subnet;

const PASSWORD: &str = "worker-pass-word";
/// Topic settings under which compaction is due within a minute and tombstones are not retained.
pub const COMPACTED_TOPIC_CONFIG: [(&str, &str); 3] = [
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
fn libs_dir() -> PathBuf {
    let hint = "DOMICILE_TEST_KAFKA names no folder with Kafka 4: `make soak` fetches one by Maven; or unpack the archive of \
                   kafka.apache.org, and name its folder";
    let dir: PathBuf = std::env::var_os("DOMICILE_TEST_KAFKA").expect(hint).into();
    let libs = dir.join("libs");
    assert!(libs.exists(), "{hint}");
    libs
}

/// A single Kafka process that acts as both broker and controller.
pub struct KafkaServer {
    pub address: String,
    pub dir: TempDir,
    process: Mutex<Option<Child>>,
}

impl Drop for KafkaServer {
    fn drop(&mut self) {
        if let Some(mut child) = self.process.lock().unwrap().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl KafkaServer {
    async fn start(ca: &TestCa) -> Self {
        let (address, dir) = (Subnet::new().address(1).to_string(), temp_dir());
        let (cert, key) = ca.issue_pem(&[address.as_str()]);
        let escape_pem = |pem: &str| pem.trim().replace('\r', "").replace('\n', "\\n");
        let listeners = [
            ("PLAIN", 9092),
            ("NAMED", 9094),
            ("SECURE", 9095),
            ("MUTUAL", 9096),
            ("OAUTH", 9097),
        ];
        let listeners = listeners
            .map(|(name, port)| format!("{name}://{address}:{port}"))
            .join(",");
        let security_package = "org.apache.kafka.common.security";
        let mut settings = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.voters=1@{address}:9093\n\
             listeners={listeners},CONTROLLER://{address}:9093\nadvertised.listeners={listeners}\n\
             listener.security.protocol.map=PLAIN:PLAINTEXT,CONTROLLER:PLAINTEXT,NAMED:SASL_PLAINTEXT,SECURE:SASL_SSL,\
             MUTUAL:SSL,OAUTH:SASL_SSL\n\
             inter.broker.listener.name=PLAIN\ncontroller.listener.names=CONTROLLER\n\
             sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
             super.users=User:ANONYMOUS\nallow.everyone.if.no.acl.found=true\n\
             log.dirs={}/data\noffsets.topic.replication.factor=1\nauto.create.topics.enable=true\n\
             log.cleaner.dedupe.buffer.size=4000000\nlog.cleaner.backoff.ms=100\n\
             ssl.keystore.type=PEM\n\
             ssl.keystore.certificate.chain={}\n\
             ssl.keystore.key={}\n\
             ssl.truststore.type=PEM\nssl.truststore.certificates={}\n\
             ssl.principal.mapping.rules=RULE:^CN=(.*)$/$1/,DEFAULT\n\
             listener.name.mutual.ssl.client.auth=required\n\
             listener.name.oauth.sasl.enabled.mechanisms=OAUTHBEARER\n\
             listener.name.oauth.oauthbearer.connections.max.reauth.ms=3600000\n\
             listener.name.oauth.oauthbearer.sasl.jaas.config={security_package}.oauthbearer.OAuthBearerLoginModule required \
             unsecuredLoginStringClaim_sub=\"broker\" unsecuredValidatorRequiredScope=\"kafka\";\n",
            dir.path().display(),
            escape_pem(&cert),
            escape_pem(&key),
            escape_pem(&ca.pem),
        );
        for listener in ["named", "secure"] {
            settings += &format!(
                "listener.name.{listener}.plain.sasl.jaas.config={security_package}.plain.PlainLoginModule required user_worker=\"{PASSWORD}\";\n"
            );
            for scram in ["scram-sha-256", "scram-sha-512"] {
                settings += &format!(
                    "listener.name.{listener}.{scram}.sasl.jaas.config={security_package}.scram.ScramLoginModule required;\n"
                );
            }
        }
        std::fs::write(dir.path().join("server.properties"), settings).unwrap();
        let server = Self {
            address,
            dir,
            process: Mutex::new(None),
        };
        let scram_user = |scram: &str| format!("{scram}=[name=worker,password={PASSWORD}]");
        let format_output = server
            .java_command("kafka.tools.StorageTool")
            .args([
                "format",
                "-t",
                "MkU3OEVBNTcwNTJENDM2Qk",
                "-c",
                "server.properties",
            ])
            .args(["--add-scram", &scram_user("SCRAM-SHA-256")])
            .args(["--add-scram", &scram_user("SCRAM-SHA-512")])
            .output()
            .unwrap();
        assert!(format_output.status.success(), "{format_output:?}");
        server.launch().await;
        server
    }

    fn java_command(&self, class: &str) -> Command {
        let mut java = Command::new("java");
        java.current_dir(self.dir.path())
            .env("CLASSPATH", libs_dir().join("*"))
            .args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
            .arg(class)
            .stdin(Stdio::null());
        java
    }

    async fn launch(&self) {
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let child = self
            .java_command("kafka.Kafka")
            .arg("server.properties")
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        *self.process.lock().unwrap() = Some(child);
        wait_until("Kafka is ready", async || {
            let exit_status = self.process.lock().unwrap().as_mut().unwrap().try_wait();
            let log = || std::fs::read_to_string(self.dir.path().join("log"));
            assert!(
                exit_status.unwrap().is_none(),
                "Kafka exited:{}",
                log().unwrap()
            );
            self.client()
                .create_topic("mails", &COMPACTED_TOPIC_CONFIG)
                .await
        })
        .await;
    }

    pub fn client(&self) -> KafkaTestClient {
        KafkaTestClient(format!("{}:9092", self.address))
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

pub struct KafkaFixture {
    pub server: KafkaServer,
    pub credentials: TempDir,
    pub ca: TestCa,
}

impl KafkaFixture {
    pub fn write_credentials(&self, target: &str, password: &str) {
        let dir = self.credentials.path().join(target);
        std::fs::create_dir_all(&dir).unwrap();
        for (file, content) in [
            (files::USERNAME, "worker"),
            (files::PASSWORD, password),
            (files::CA, &self.ca.pem),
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
            disclose: Vec::new(),
            login: Default::default(),
            system: System::Kafka(KafkaCluster {
                brokers: vec![format!("{}:{port}", self.server.address)],
                tls,
                mechanism: Some(mechanism),
                topics: topics.to_vec(),
            }),
        }
    }

    pub fn connector_for_target(
        &self,
        target: &Target,
        limits: ConnectorLimits,
    ) -> Box<dyn Connector> {
        let (no_tls_dir, credentials_dir) = (Path::new("/nonexistent"), self.credentials.path());
        build_connector(target, no_tls_dir, credentials_dir, "x", limits).unwrap()
    }

    /// Returns a connector for the given topics instead of the suite's.
    pub fn connector_for_topics(
        &self,
        topics: &[Topic],
        limits: ConnectorLimits,
    ) -> Box<dyn Connector> {
        self.write_credentials("other", PASSWORD);
        let target = self.target("other", SaslMechanism::ScramSha256, false, topics);
        self.connector_for_target(&target, limits)
    }
}

/// Returns the subject's record key in each topic.
fn record_keys(subject: &Identifiers) -> [(&'static str, String); 3] {
    let identifier = |name: &str| subject.values(name).first().cloned().unwrap_or_default();
    [
        ("profiles", format!("customer-{}", identifier("customerId"))),
        ("mails", identifier("email")),
        ("kept", identifier("customerId")),
    ]
}

impl TargetFixture for KafkaFixture {
    /// Consumers always read from the partition leader, so a stale replica never serves them.
    const HAS_REPLICAS: bool = false;
    const SUPPORTS_EXPORT: bool = true;
    const LONG_VALUE_BYTES: usize = 300_000;

    async fn new() -> Self {
        let ca = TestCa::new();
        let server = KafkaServer::start(&ca).await;
        for topic in ["profiles", "kept"] {
            assert!(
                server
                    .client()
                    .create_topic(topic, &COMPACTED_TOPIC_CONFIG)
                    .await
            );
        }
        let fixture = Self {
            server,
            credentials: temp_dir(),
            ca,
        };
        fixture.restore_credentials();
        fixture
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let topics = [
            topic("profiles", Some("customer-{customerId}")),
            topic("mails", Some("{email}")),
            topic("kept", Some("{customerId}")),
        ];
        let target = self.target("events", SaslMechanism::Plain, true, &topics);
        self.connector_for_target(&with_withhold(target, entries), limits)
    }

    async fn seed_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let [_, (mails, key), _] = record_keys(subject);
        let records = [record(&key, Some(secret_document(repeats).as_bytes()))];
        self.server
            .client()
            .produce(mails, 0, &records, Compression::None)
            .await;
        &["mails.json.pin"]
    }

    async fn seed(&self, subject: &Identifiers) {
        let client = self.server.client();
        let [(profiles, profile), (mails, mail), _] = record_keys(subject);
        let partition = i32::try_from(profile.len()).unwrap() % PARTITION_COUNT;
        let versions = [
            record(&profile, Some(b"old")),
            record(&profile, Some(b"new")),
        ];
        client
            .produce(profiles, partition, &versions, Compression::None)
            .await;
        // Simulate a second producer that uses a different partitioner.
        let other_partition = (partition + 1) % PARTITION_COUNT;
        client
            .produce(profiles, other_partition, &versions[..1], Compression::None)
            .await;
        client
            .produce(
                mails,
                0,
                &[record(&mail, Some(b"hello"))],
                Compression::None,
            )
            .await;
    }

    async fn count_remaining(&self, subject: &Identifiers) -> usize {
        let mut count = 0;
        for (topic, key) in record_keys(subject) {
            let latest = self.server.client().latest_values(topic).await;
            count += latest
                .keys()
                .filter(|(_, record_key)| *record_key == key)
                .count();
        }
        count
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        let mut lines = BTreeSet::new();
        for topic in ["profiles", "mails", "kept"] {
            let latest = self.server.client().latest_values(topic).await;
            for ((partition, key), value) in latest {
                lines.insert(format!("{topic}/{partition} {key:?} {value:?}"));
            }
        }
        lines
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        let tombstones = evidence["tombstones"].as_object().unwrap();
        assert_eq!(tombstones.len(), 3);
        tombstones.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile_subjects() -> Vec<Identifiers> {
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

    async fn stop_server(&mut self) {
        self.server.stop();
    }

    async fn start_server(&mut self) {
        self.server.launch().await;
    }

    fn break_credentials(&self) {
        self.write_credentials("events", "wrong");
    }

    fn restore_credentials(&self) {
        self.write_credentials("events", PASSWORD);
    }

    async fn block_erasure(&self, subject: &Identifiers) {
        let client = self.server.client();
        let [_, _, (topic_name, key)] = record_keys(subject);
        client
            .produce(
                topic_name,
                1,
                &[record(&key, Some(b"x"))],
                Compression::None,
            )
            .await;
        client
            .set_topic_config(topic_name, "max.message.bytes", Some("1"))
            .await;
    }

    async fn unblock_erasure(&self, _: &Identifiers) {
        self.server
            .client()
            .set_topic_config("kept", "max.message.bytes", None)
            .await;
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        self.server.client().delete_topic("mails").await;
        Some("mails".into())
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        unreachable!("Kafka never serves reads from a stale replica")
    }

    /// Also matches an earlier record with the same key.
    fn item_matches_line(item: &ExportItem, line: &str) -> bool {
        let ExportItem::Record(topic, record) = item else {
            return false;
        };
        let key = Bytes::copy_from_slice(record["key"].as_str().unwrap().as_bytes());
        line.starts_with(&format!("{topic}/{} {key:?} ", record["partition"]))
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        let client = self.server.client();
        for topic in ["profiles", "mails"] {
            match fault {
                // Allow the worker only READ (3) and DESCRIBE_CONFIGS (10).
                InjectedFault::ReadOnly => client.grant_operations(topic, &[3, 10]).await,
                InjectedFault::LimitReached => {
                    client
                        .set_topic_config(topic, "max.message.bytes", Some("1"))
                        .await;
                }
                InjectedFault::DiskFull | InjectedFault::Busy => return false,
            }
        }
        true
    }

    async fn clear_fault(&self, fault: InjectedFault) {
        let client = self.server.client();
        for topic in ["profiles", "mails"] {
            match fault {
                InjectedFault::ReadOnly => client.grant_operations(topic, &[4]).await,
                InjectedFault::LimitReached => {
                    client
                        .set_topic_config(topic, "max.message.bytes", None)
                        .await;
                }
                InjectedFault::DiskFull | InjectedFault::Busy => {}
            }
        }
    }

    async fn new_durable() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.server.stop();
    }

    async fn restart_after_kill(&self) {
        self.server.launch().await;
    }

    async fn rotate_credentials(&self) -> bool {
        let new_password = "another-pass-word";
        let file = self.server.dir.path().join("server.properties");
        let settings = std::fs::read_to_string(&file).unwrap();
        self.server.stop();
        std::fs::write(file, settings.replace(PASSWORD, new_password)).unwrap();
        self.server.launch().await;
        self.write_credentials("events", new_password);
        true
    }
}
