//! Runs `domicile instance` as PID 1 of its own namespaces, and restarts it as the kubelet would.

use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use domicile_test_support::servers::{TestCa, postgres_bin_dir};
use domicile_testbed::run::{run_line, split_args};
use nix::mount::{MsFlags, mount};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tokio::process::{Child, Command};

use super::network::API_SERVER;
use crate::driver::{STORE, VOLUME_MIB};

pub const NAMESPACE: &str = "n";
pub const PASSWORD: &str = "secret";
/// Holds all files of the store, and is visible only to the store's thread.
const ROOT: &str = "/run";
const KUBECONFIG: &str = "/run/kubeconfig";
const BINARY: &str = "/run/domicile-binary";
/// The command name of the instance manager, which is the file name of [`BINARY`].
const MANAGER: &str = "domicile-binary";
/// The grace period with which the operator deletes a pod on a forbidden node.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
const MIN_START_INTERVAL: Duration = Duration::from_secs(1);

fn mount_tmpfs(path: &Path, options: &str) -> Result<()> {
    let tmpfs = Some("tmpfs");
    Ok(mount(tmpfs, path, tmpfs, MsFlags::empty(), Some(options))?)
}

/// Mounts the file systems that the pods share. The user `postgres` may be unable to reach `binary`
/// in the build directory.
pub fn prepare_file_systems(binary: &Path) -> Result<()> {
    mount_tmpfs(Path::new(ROOT), "mode=0755")?;
    File::create(BINARY)?;
    let none = None::<&str>;
    mount(Some(binary), BINARY, none, MsFlags::MS_BIND, none)
        .with_context(|| format!("failed to mount {}", binary.display()))?;
    // A killed PostgreSQL leaves its shared memory behind.
    mount_tmpfs(Path::new("/dev/shm"), "mode=1777")?;
    let kubeconfig = json!({
        "clusters": [{ "name": "c", "cluster": { "server": format!("http://{API_SERVER}") } }],
        "contexts": [{ "name": "c", "context": { "cluster": "c" } }],
        "current-context": "c",
    });
    Ok(fs::write(KUBECONFIG, kubeconfig.to_string())?)
}

pub fn log_path(name: &str) -> PathBuf {
    Path::new(ROOT).join(name).join("log")
}

pub struct Pod {
    /// The name of the instance and of its network namespace.
    name: String,
    pub address: IpAddr,
    dir: PathBuf,
    process: Option<Child>,
    started_at: Option<Instant>,
    terminated_at: Option<Instant>,
    frozen: bool,
}

impl Pod {
    pub async fn create(name: &str, address: IpAddr, ca: &TestCa) -> Result<Self> {
        let dir = Path::new(ROOT).join(name);
        ca.write_tls_secret(&dir.join("tls"), name);
        for subdirectory in ["app", "volume"] {
            fs::create_dir(dir.join(subdirectory))?;
        }
        fs::write(dir.join("app/username"), "app")?;
        fs::write(dir.join("app/password"), PASSWORD)?;
        let options = format!("size={VOLUME_MIB}m,mode=0700");
        mount_tmpfs(&dir.join("volume"), &options)?;
        run_line(&format!("chown --recursive postgres: {}", dir.display())).await?;
        Ok(Self {
            name: name.to_owned(),
            address,
            dir,
            process: None,
            started_at: None,
            terminated_at: None,
            frozen: false,
        })
    }

    pub fn volume(&self) -> PathBuf {
        self.dir.join("volume")
    }

    fn start(&mut self) -> Result<()> {
        let Self { name, address, .. } = &*self;
        let dir = self.dir.display();
        // The parent-death signals end the pod however the test ends.
        let arguments = split_args(&format!(
            "setpriv --pdeathsig KILL nsenter --net=/run/netns/{name} unshare --pid --ipc --mount-proc --kill-child \
             setpriv --pdeathsig KILL --reuid postgres --regid postgres --clear-groups \
             {BINARY} instance --store {STORE} --namespace {NAMESPACE} --instance {name} --address {address} \
             --volume {dir}/volume --run-dir {dir}/run --tls {dir}/tls --app {dir}/app --bin"
        ));
        let mut log = File::options();
        let log = log.create(true).append(true).open(log_path(name))?;
        // Linux schedules a session as a group, like a container. The manager lowers PostgreSQL's
        // priority, so any other process on the machine would otherwise starve it.
        let mut command = Command::new("setsid");
        command
            .args(arguments)
            .arg(postgres_bin_dir())
            .current_dir("/")
            .env_clear()
            .envs([("PATH", "/usr/bin:/bin"), ("KUBECONFIG", KUBECONFIG)])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.process = Some(command.spawn()?);
        self.started_at = Some(Instant::now());
        Ok(())
    }

    /// Kills the pod once its grace period has ended. With `restart`, starts a pod that has exited.
    pub async fn supervise(&mut self, restart: bool) -> Result<()> {
        if let Some(process) = &mut self.process
            && process.try_wait()?.is_some()
        {
            (self.process, self.terminated_at) = (None, None);
        }
        let is_older = |limit: Duration| move |at: Instant| at.elapsed() >= limit;
        if self.terminated_at.is_some_and(is_older(GRACE_PERIOD)) {
            self.signal(Some(MANAGER), Signal::SIGKILL).await?;
        }
        let may_start = self.started_at.is_none_or(is_older(MIN_START_INTERVAL));
        if restart && may_start && self.process.is_none() && !self.frozen {
            self.start()?;
        }
        Ok(())
    }

    /// Starts a graceful shutdown, unless one is in progress.
    pub async fn terminate(&mut self) -> Result<()> {
        if self.process.is_some() && self.terminated_at.is_none() {
            self.terminated_at = Some(Instant::now());
            self.signal(Some(MANAGER), Signal::SIGTERM).await?;
        }
        Ok(())
    }

    pub async fn freeze(&mut self) -> Result<bool> {
        // The second pass stops the processes that were forked during the first.
        self.signal(None, Signal::SIGSTOP).await?;
        self.frozen = self.signal(None, Signal::SIGSTOP).await?;
        Ok(self.frozen)
    }

    pub async fn thaw(&mut self) -> Result<()> {
        self.frozen = false;
        self.signal(None, Signal::SIGCONT).await.map(drop)
    }

    /// Signals the pod's processes with this command name, or all of them. Returns whether there
    /// were any. `unshare` is spared, so that it exits only after the pod has released its volume.
    pub async fn signal(&self, command: Option<&str>, signal: Signal) -> Result<bool> {
        let pids = run_line(&format!("ip netns pids {}", self.name)).await?;
        let mut signaled = false;
        for pid in pids.split_whitespace() {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            let name = name.trim();
            if name != "unshare" && command.is_none_or(|command| name == command) {
                signaled |= kill(Pid::from_raw(pid.parse()?), signal).is_ok();
            }
        }
        Ok(signaled)
    }

    /// Kills the pod, and waits until its processes have exited.
    pub async fn remove(mut self) -> Result<()> {
        while self.process.is_some() {
            self.signal(None, Signal::SIGKILL).await?;
            self.supervise(false).await?;
        }
        Ok(())
    }
}
