//! An SMTP relay on a loopback address: Postfix, which requires TLS and a password, in front of
//! `smtp-sink`, which stores or rejects the messages.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use domicile_testbed::topology::HOST;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

use crate::servers::{TestCa, wait_until};
use crate::subnet::Subnet;

// The ports in postfix.sh.
pub const STARTTLS_PORT: u16 = 12587;
pub const TLS_PORT: u16 = 12465;
pub const SINK_PORT: u16 = 12526;

static POSTFIX_HELPER: Mutex<Option<Child>> = Mutex::new(None);

/// Must be called while the process is still root. The helper has its own process group, so that it
/// outlives an interrupted test and stops Postfix.
pub fn start_postfix_helper() {
    let mut command = Command::new("sh");
    command
        .args(["-c", include_str!("mail_relay/postfix.sh")])
        .process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    *POSTFIX_HELPER.lock().unwrap() = Some(command.spawn().unwrap());
}

pub struct TestRelay {
    pub address: Ipv4Addr,
    sink: Option<tokio::process::Child>,
    dir: TempDir,
    _subnet: Subnet,
}

impl TestRelay {
    pub async fn start(ca: &TestCa, dir: TempDir) -> Self {
        let has_helper = POSTFIX_HELPER.lock().unwrap().is_some();
        assert!(has_helper, "failed to start Postfix: run the tests as root");
        let subnet = Subnet::new();
        let address = subnet.address(1);
        ca.write_tls_secret_for(dir.path(), &[&address.to_string(), &HOST.to_string()]);
        let mut relay = Self {
            address,
            sink: None,
            dir,
            _subnet: subnet,
        };
        relay.set_fault(None).await;
        relay.restart_postfix().await;
        relay
    }

    /// Returns an address at which pods on the test bed reach the STARTTLS port.
    pub async fn expose_to_test_bed(&self) -> SocketAddr {
        let listener = TcpListener::bind((HOST, 0)).await.unwrap();
        let (exposed, postfix) = (listener.local_addr().unwrap(), self.address);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut server = TcpStream::connect((postfix, STARTTLS_PORT)).await?;
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        exposed
    }

    /// Also breaks all open connections.
    pub async fn restart_postfix(&self) {
        self.command("start");
        self.wait_for_port(TLS_PORT).await;
    }

    /// Restarts `smtp-sink` with a flag that makes an SMTP command fail. Messages are stored only
    /// without a fault, because `smtp-sink` would also store those that it rejects.
    pub async fn set_fault(&mut self, fault: Option<[&str; 2]>) {
        if let Some(mut sink) = self.sink.take() {
            sink.kill().await.unwrap();
        }
        let mut command = tokio::process::Command::new("/usr/sbin/smtp-sink");
        command.current_dir(self.dir.path()).kill_on_drop(true);
        if nix::unistd::geteuid().is_root() {
            // As root, smtp-sink requires an explicit user.
            command.args(["-u", "root"]);
        }
        command.arg("-4").args(fault.unwrap_or(["-D", "messages"]));
        command
            .arg(format!("{}:{SINK_PORT}", self.address))
            .arg("64");
        self.sink = Some(command.spawn().expect("smtp-sink: run make setup"));
        self.wait_for_port(SINK_PORT).await;
    }

    /// Returns the file to which the sink appends each message.
    #[must_use]
    pub fn dump_path(&self) -> std::path::PathBuf {
        self.dir.path().join("messages")
    }

    /// Returns the stored messages with their envelopes, and without soft line breaks.
    pub fn messages(&self) -> Vec<String> {
        let dump = std::fs::read_to_string(self.dump_path()).unwrap_or_default();
        let messages = dump.split("X-Client-Addr: ").skip(1);
        messages.map(|message| message.replace("=\n", "")).collect()
    }

    async fn wait_for_port(&self, port: u16) {
        let is_open = async || TcpStream::connect((self.address, port)).await.is_ok();
        wait_until("the relay listens", is_open).await;
    }

    fn command(&self, command: &str) {
        let mut helper = POSTFIX_HELPER.lock().unwrap();
        let helper = helper.as_mut().unwrap();
        let input = helper.stdin.as_mut().unwrap();
        writeln!(
            input,
            "{command} {} {}",
            self.address,
            self.dir.path().display()
        )
        .unwrap();
        let mut output = BufReader::new(helper.stdout.as_mut().unwrap());
        output.read_line(&mut String::new()).unwrap();
    }
}

impl Drop for TestRelay {
    fn drop(&mut self) {
        self.command("stop");
    }
}
