//! The configuration of the instance manager: the command line of `domicile instance`, and the
//! paths, ports and timeouts that tests override.
//!
//! These values are fixed for the life of the process. Settings that can change come from the
//! store, the `PrivacyDataStore` resource that defines this PostgreSQL cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use domicile_api::PrivacyDataStore;
use domicile_api::names::{self, env, paths};

/// Runs and supervises PostgreSQL as PID 1 of a store's pod.
#[derive(clap::Args, Clone, Debug)]
pub struct InstanceArgs {
    /// Name of the store.
    #[arg(long, env = env::STORE)]
    pub store: String,
    /// Namespace of the store.
    #[arg(long, env = env::NAMESPACE)]
    pub namespace: String,
    /// Name of this instance.
    #[arg(long, env = env::INSTANCE)]
    pub instance: String,
    /// Address at which the other instances reach this one.
    #[arg(long, env = env::ADDRESS)]
    pub address: IpAddr,
    /// Identifier of the disk that backs the volume, used to detect a volume restored from a snapshot.
    #[arg(long, env = env::DISK)]
    pub disk: Option<String>,
    /// Mount path of the data volume.
    #[arg(long, default_value = paths::VOLUME)]
    pub volume: PathBuf,
    /// In-memory directory for sockets, private keys and configuration files.
    #[arg(long, default_value = paths::RUN)]
    pub run_dir: PathBuf,
    /// Directory with ca.crt, tls.crt and tls.key.
    #[arg(long, default_value = paths::TLS)]
    pub tls: PathBuf,
    /// Directory with the application's username and password.
    #[arg(long, default_value = paths::APP)]
    pub app: PathBuf,
    /// Directory with the passwords of declared roles, one file per role.
    #[arg(long, default_value = paths::ROLES)]
    pub roles: PathBuf,
    /// Directory with the backup destination. Empty if backups are disabled.
    #[arg(long, default_value = paths::BACKUP)]
    pub backup: PathBuf,
    /// Directory with the settings of the witness bucket. Empty if the witness is a ConfigMap.
    #[arg(long, default_value = paths::WITNESS)]
    pub witness: PathBuf,
    /// Directory with the PostgreSQL binaries. Detected automatically if unset.
    #[arg(long)]
    pub bin: Option<PathBuf>,
    /// Image of this container, if the pod was created for a major version upgrade.
    #[arg(long, env = env::UPGRADE_IMAGE)]
    pub upgrade_image: Option<String>,
}

/// An instance's identity, paths, ports and timeouts.
#[derive(Clone, Debug)]
pub struct InstanceConfig {
    /// Name of the store.
    pub store: String,
    /// Namespace of the store.
    pub namespace: String,
    /// Name of this instance.
    pub instance: String,
    /// Address at which the other instances reach this one.
    pub address: IpAddr,
    /// Identifier of the disk that backs the volume.
    pub disk: Option<String>,
    /// Mount path of the data volume.
    pub volume: PathBuf,
    /// In-memory directory for sockets, private keys and configuration files.
    pub run_dir: PathBuf,
    /// Directory with ca.crt, tls.crt and tls.key.
    pub tls: PathBuf,
    /// Directory with the application's username and password.
    pub app: PathBuf,
    /// Directory with the passwords of declared roles, one file per role.
    pub roles: PathBuf,
    /// Directory with the source of an import.
    pub import: PathBuf,
    /// Directory with the backup destination. Empty if backups are disabled.
    pub backup: PathBuf,
    /// Directory with the settings of the bucket that holds the witness (a tie-breaking voter
    /// without data). Empty if the witness is a ConfigMap.
    pub witness: PathBuf,
    /// Directory with the PostgreSQL binaries. Detected automatically if unset.
    pub bin: Option<PathBuf>,
    /// Directory with the PostgreSQL version that an upgrade starts from. May not exist.
    pub previous_postgres: PathBuf,
    /// Image of this container, if the pod was created for a major version upgrade.
    pub upgrade_image: Option<String>,
    /// PostgreSQL's `listen_addresses`.
    pub listen: String,
    /// PostgreSQL's port, which is the same on all instances.
    pub port: u16,
    /// Listen address for probes, metrics and status.
    pub http: SocketAddr,
    /// Listen address for peer connections. Other instances connect to `address` on this port.
    pub peers: SocketAddr,
    /// Static addresses for the host names of remote instances. They take precedence over DNS.
    pub hosts: BTreeMap<String, Vec<IpAddr>>,
    /// Path of this executable, used to start the watchdog and the archiver.
    pub executable: PathBuf,
    pub timing: InstanceTiming,
}

/// Intervals and timeouts of the instance manager.
#[derive(Clone, Copy, Debug)]
pub struct InstanceTiming {
    /// Interval for polling a running PostgreSQL.
    pub poll_interval: Duration,
    /// Interval for polling PostgreSQL while it starts.
    pub startup_poll_interval: Duration,
    /// Interval for checking certificates, credentials and PostgreSQL's resource usage.
    pub file_poll_interval: Duration,
    /// How long to wait for the API server before using the `PrivacyDataStore` that is cached on
    /// the volume.
    pub use_cached_store_after: Duration,
    /// Timeout for the manager's SQL statements.
    pub statement_timeout: Duration,
    /// How long a standby waits before it is re-cloned, once the primary has removed WAL that it
    /// needs.
    pub stranded_after: Duration,
    /// How long a clone may make no progress.
    pub clone_stall_timeout: Duration,
    /// Delay after the first failure. It doubles with each further failure.
    pub backoff: Duration,
    /// Maximum delay after failures.
    pub backoff_max: Duration,
    /// Time after which a graceful shutdown escalates to an immediate one.
    pub shutdown_timeout: Duration,
    /// Interval for checking for remnants of erased rows in files, and for WAL that slots retain
    /// needlessly.
    pub residue_check_interval: Duration,
    /// Round-trip time from which an instance counts as distant, so that the relay (a local
    /// replication proxy) keeps a connection to it ready for a failover.
    pub relay_rtt_threshold: Duration,
}

impl InstanceTiming {
    /// Returns the timeout for the manager's SQL statements, extended for the store's CPU limit.
    pub(crate) fn throttled_statement_timeout(&self, store: Option<&PrivacyDataStore>) -> Duration {
        let seconds = store.map_or(0, |store| store.spec.throttling_seconds());
        self.statement_timeout
            .max(Duration::from_secs(seconds.into()))
    }
}

impl Default for InstanceTiming {
    fn default() -> Self {
        Self {
            poll_interval: Duration::from_secs(1),
            startup_poll_interval: Duration::from_millis(100),
            file_poll_interval: Duration::from_secs(10),
            use_cached_store_after: Duration::from_secs(3),
            statement_timeout: Duration::from_secs(3),
            // Commits may be waiting for this standby. The primary recreates a lost slot in a second.
            stranded_after: Duration::from_secs(10),
            clone_stall_timeout: Duration::from_secs(300),
            backoff: Duration::from_secs(1),
            backoff_max: Duration::from_secs(30),
            shutdown_timeout: Duration::from_secs(45),
            residue_check_interval: Duration::from_secs(30),
            // Zones are 1 to 2 ms apart, and the closest regions about 10 ms.
            relay_rtt_threshold: Duration::from_millis(10),
        }
    }
}

impl From<InstanceArgs> for InstanceConfig {
    fn from(args: InstanceArgs) -> Self {
        let unspecified: IpAddr = match args.address {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        Self {
            store: args.store,
            namespace: args.namespace,
            instance: args.instance,
            address: args.address,
            disk: args.disk,
            volume: args.volume,
            run_dir: args.run_dir,
            tls: args.tls,
            app: args.app,
            roles: args.roles,
            import: paths::IMPORT.into(),
            backup: args.backup,
            witness: args.witness,
            bin: args.bin,
            previous_postgres: paths::PREVIOUS_POSTGRES.into(),
            upgrade_image: args.upgrade_image,
            listen: "*".to_owned(),
            port: names::POSTGRES_PORT,
            http: SocketAddr::new(unspecified, names::HTTP_PORT),
            peers: SocketAddr::new(unspecified, names::PEER_PORT),
            hosts: BTreeMap::new(),
            executable: "/proc/self/exe".into(),
            timing: InstanceTiming::default(),
        }
    }
}
