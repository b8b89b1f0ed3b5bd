//! The failover agent: the task in each PostgreSQL pod that takes part in electing the primary. It
//! runs the failover protocol's state machine against the local PostgreSQL and the network.
//!
//! The agent translates its inputs into [`Event`]s, and applies the resulting
//! [`Effect`](domicile_failover::Effect)s in order. Its modules are:
//! - `inputs`: translates messages from peers and from the instance manager
//! - `envelope`, `voter_ids`: the formats of peer messages and of voter IDs
//! - `polls`: polls PostgreSQL's replication state
//! - `hang_detector`: tells a hanging PostgreSQL from a busy one
//! - `requests`: handles requests for a switchover, a forced promotion or fencing
//! - `full_volume`: reacts to a full volume on this instance or its peers
//! - `desired_configuration`: derives which instances should vote and may be elected
//! - `permission`: confirms with the API server that this instance may be the primary
//! - `effects`: executes the effects
//! - `operations`, `outcomes`: queue operations on PostgreSQL, and interpret their results
//! - [`postgres`], `enforce_quorum`, `clean_shutdown`, `restart`: implement those operations
//! - `upstream`, `early_receiver`: point a standby's WAL receiver at its upstream
//! - `state_file`: stores the votes on disk
//! - `lease_guard`: has PostgreSQL killed when the primary's lease (its time limit for serving)
//!   expires
//! - [`witness`], `witness_link`: access and track the tie-breaking voter
//! - `peer_directory`: caches the peers' addresses and the failover settings
//! - `shutdown_state`: tracks whether the instance may shut down
//! - `applied_quorum`: tracks the `synchronous_standby_names` in effect
//! - `failover_tracker`: records the milestones of a failover
//! - `cluster_link`: exchanges status reports with remote Kubernetes clusters, and tracks the
//!   addresses of their instances
//! - `freeze`: suspends the instance during a failover drill (a chaos test)
//! - `publish`, `view`: share the agent's state with the rest of the instance
//!
//! The agent has its own task, so that a slow SQL statement in the instance manager's reconcile
//! loop cannot delay a vote. [`domicile_failover`] makes all decisions, and the manager starts and
//! clones PostgreSQL. No further effect is applied until a state change has reached the disk.

mod applied_quorum;
mod clean_shutdown;
mod cluster_link;
mod desired_configuration;
mod early_receiver;
mod effects;
mod enforce_quorum;
mod envelope;
mod failover_tracker;
mod freeze;
mod full_volume;
mod hang_detector;
mod inputs;
mod lease_guard;
mod operations;
mod outcomes;
mod peer_directory;
mod permission;
mod polls;
pub mod postgres;
mod publish;
mod requests;
mod restart;
mod shutdown_state;
mod state_file;
mod tick;
mod upstream;
mod view;
pub mod voter_ids;
pub mod witness;
mod witness_link;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::apiserver::store_view::{StoreReader, WitnessStorage};
use crate::config::InstanceConfig;
use crate::peers::{PeerEvent, Peers, PeersConfig};
use crate::poolers::{PollResponder, Poolers};
use crate::postgres::process_state::PostgresProcess;
use crate::postgres::reaper::ChildRegistry;
use crate::postgres::volume::Volume;
use crate::replication::relay::{Relay, RelayConfig};
use applied_quorum::AppliedQuorum;
pub use cluster_link::ClusterLink;
use domicile_api::pooling::PrimaryStatus;
use domicile_api::suspension::StandStill;
use domicile_failover::{Event, Node, Role, Timing};
use domicile_shared::clock::boottime_ms;
use domicile_shared::tls::Certificate;
use failover_tracker::FailoverTracker;
use full_volume::KnownSpace;
use lease_guard::LeaseGuard;
use operations::{OperationQueue, TERMINATE_TIMEOUT};
use peer_directory::PeerDirectory;
use permission::PermissionCheck;
use polls::PollState;
use postgres::LocalPostgres;
use requests::RequestState;
use shutdown_state::ShutdownState;
use state_file::StateFile;
use tick::IDLE_TICK_INTERVAL;
use upstream::UpstreamState;
pub use view::{AgentInput, AgentView, FailoverMilestones};
use witness::WitnessContext;
use witness_link::WitnessLink;

/// Handle to a running agent. Dropping it aborts the agent's task.
#[derive(Debug)]
pub struct AgentHandle {
    pub input: mpsc::UnboundedSender<AgentInput>,
    pub view: watch::Receiver<AgentView>,
    /// The PostgreSQL process, shared between the agent and the manager.
    pub server: PostgresProcess,
    pub poll_responder: PollResponder,
    pub poolers: Poolers,
    task: JoinHandle<()>,
}

impl AgentHandle {
    /// Stops the agent and waits until it has released its peer port. The wait has a timeout,
    /// because the agent may be blocked on disk I/O.
    pub async fn close(&mut self) {
        self.input = mpsc::unbounded_channel().0;
        let _ = tokio::time::timeout(TERMINATE_TIMEOUT, &mut self.task).await;
    }
}

impl Drop for AgentHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// State of the agent's event loop.
struct Agent {
    config: InstanceConfig,
    /// The failover protocol's state machine.
    node: Node<String>,
    /// The protocol's durable state.
    state_file: StateFile,
    peers: Peers,
    /// The address of the latest outgoing connection to each peer.
    connected_addresses: watch::Receiver<BTreeMap<String, IpAddr>>,
    /// The major version that each instance, including this one, last ran.
    majors: BTreeMap<String, u32>,
    space: KnownSpace,
    witness: WitnessLink,
    permission: PermissionCheck,
    certificate: watch::Sender<Option<Certificate>>,
    view: watch::Sender<AgentView>,
    directory: PeerDirectory,
    clusters: ClusterLink,
    requests: RequestState,
    postgres: LocalPostgres,
    operations: OperationQueue,
    polls: PollState,
    following: UpstreamState,
    applied_quorum: AppliedQuorum,
    lease_guard: LeaseGuard,
    failover_tracker: FailoverTracker,
    shutdown_state: ShutdownState,
    /// The last request of a failover drill to suspend this instance that ran to its end.
    completed_freeze: Option<StandStill>,
}

/// Discards the votes stored in `dir`, so that the instance starts as a new voter. Its data does
/// not count toward the quorum until it has caught up with a primary, or a user accepts the data
/// loss.
pub fn reset_votes(dir: &Path) -> anyhow::Result<()> {
    let previous = StateFile::open(dir)?.1.unwrap_or_default();
    StateFile::recreate(dir, &previous.for_new_volume())
}

/// Spawns the agent. Fails if the state file cannot be read or created, or if the peer port is in
/// use.
pub fn start(
    config: &InstanceConfig,
    volume: &Volume,
    children: &ChildRegistry,
    witness_storage: Arc<dyn WitnessStorage>,
    store_reader: Arc<dyn StoreReader>,
    clusters: ClusterLink,
) -> anyhow::Result<AgentHandle> {
    let identity = volume.ensure_identity()?;
    let me = voter_ids::instance_voter_id(&config.instance, &identity.id);
    let (state_file, durable) = StateFile::open(&volume.root().join("state"))?;
    let server = PostgresProcess::default();
    let detection = Duration::from_secs(3);
    let (certificate, certificates) = watch::channel(None);
    let relay = Relay::start(
        RelayConfig {
            voter_name: me.clone(),
            run_dir: config.run_dir.clone(),
            pgdata: volume.pgdata(),
            port: config.port,
            peer_port: config.peers.port(),
            min_rtt: config.timing.relay_rtt_threshold,
        },
        certificates.clone(),
    );
    let (events, incoming) = mpsc::channel(256);
    let peers = Peers::start(
        PeersConfig {
            store: config.store.clone(),
            instance: config.instance.clone(),
            listen: config.peers,
            advertise: SocketAddr::new(config.address, config.peers.port()),
            detection_timeout: detection,
        },
        certificates,
        events,
    )
    .with_context(|| format!("failed to listen for peer connections on {}", config.peers))?;
    let poolers = Poolers::default();
    let postgres = LocalPostgres {
        server: server.clone(),
        me: me.clone(),
        instance: config.instance.clone(),
        run_dir: config.run_dir.clone(),
        data_dir: volume.pgdata(),
        port: config.port,
        statement_timeout: config.timing.statement_timeout,
        slots: Vec::new(),
        session: Arc::default(),
        relay: Arc::new(relay),
        poolers: poolers.clone(),
    };
    let node = Node::new(
        me.clone(),
        durable.unwrap_or_default(),
        Timing::new(3_000),
        boottime_ms(),
        rand::random(),
    );
    let (view_tx, view) = watch::channel(AgentView::from_node(&node, &me));
    let (polled_view, polling) = (view.clone(), poolers.clone());
    let poll_responder = PollResponder::new(move |poll| {
        let view = polled_view.borrow();
        PrimaryStatus {
            serves: view.serving,
            term: view.configuration.as_ref().map_or(0, |c| c.term),
            leaves: polling.handle_poll(poll),
        }
    });
    peers.serve_poolers(poll_responder.clone());
    let (input, inputs) = mpsc::unbounded_channel();
    let agent = Agent {
        config: config.clone(),
        node,
        state_file,
        connected_addresses: peers.connected_addresses(),
        peers,
        majors: BTreeMap::new(),
        space: KnownSpace::default(),
        witness: WitnessLink::start(me, witness_storage),
        permission: PermissionCheck::new(store_reader),
        certificate,
        view: view_tx,
        directory: PeerDirectory::default(),
        clusters,
        requests: RequestState::default(),
        postgres,
        operations: OperationQueue::default(),
        polls: PollState::new(),
        following: UpstreamState::default(),
        applied_quorum: AppliedQuorum::new(),
        lease_guard: LeaseGuard::new(children.clone(), config.executable.clone()),
        failover_tracker: FailoverTracker::default(),
        shutdown_state: ShutdownState::default(),
        completed_freeze: None,
    };
    let task = tokio::spawn(Box::pin(agent.run(inputs, incoming)));
    Ok(AgentHandle {
        poolers,
        input,
        view,
        server,
        poll_responder,
        task,
    })
}

impl Agent {
    async fn run(
        mut self,
        mut inputs: mpsc::UnboundedReceiver<AgentInput>,
        mut incoming: mpsc::Receiver<PeerEvent>,
    ) {
        loop {
            if let Some(freeze) = self.requested_freeze() {
                Box::pin(self.run_freeze(freeze, &mut inputs, &mut incoming)).await;
            }
            let began_at = Instant::now();
            self.poll_postgres();
            self.witness.read_when_due(
                self.node.serving_configuration().is_some(),
                self.node.witness_to_read(boottime_ms()).is_some(),
            );
            self.operations.start_next(&self.postgres);
            self.sync_remote_addresses();
            self.relink_if_upstream_upgraded().await;
            self.retry_pending_follow();
            self.prepare_receiver();
            self.prepare_relay_sessions();
            self.sync_remote_timing();
            self.broadcast_report_if_due();
            self.refresh_desired_configuration().await;
            self.publish();
            let interval = self.tick_interval(began_at.elapsed());
            let event = tokio::select! {
                biased;
                input = inputs.recv() => match input {
                    Some(input) => self.on_input(input).await,
                    None => break,
                },
                outcome = self.operations.next_outcome() => self.on_outcome(outcome).await,
                event = incoming.recv() => match event {
                    Some(event) => self.on_peer(event),
                    None => break,
                },
                event = self.lease_guard.next_event() => {
                    self.lease_guard.on_event(event);
                    None
                }
                witness_event = self.witness.next_event() => self.on_witness(witness_event),
                event = self.permission.next_event() => event,
                () = tokio::time::sleep(interval) => self.process_requests(),
            };
            self.step(event.unwrap_or(Event::Tick)).await;
        }
        self.peers.shutdown().await;
    }

    /// Returns how long the loop sleeps if no event arrives. `work` is how long this iteration took.
    fn tick_interval(&self, work: Duration) -> Duration {
        if self.is_busy() {
            return tick::busy_interval(work);
        }
        let remaining_ms = self.node.time_until_next_action(boottime_ms());
        remaining_ms.map_or(IDLE_TICK_INTERVAL, |ms| {
            IDLE_TICK_INTERVAL.min(Duration::from_millis(ms))
        })
    }

    /// Returns whether a latency-sensitive transition is in progress.
    fn is_busy(&self) -> bool {
        let settled = match self.node.role() {
            Role::Primary(primary) => {
                primary.reconfiguration.is_none()
                    && primary.renewal.is_none()
                    && primary.switchover.is_none()
                    && self.requests.checkpoint.is_none()
            }
            // A voter without a configuration is only waiting for the manager or for a message from
            // a primary.
            Role::Voter => {
                self.node.persistent_state().configuration.is_none()
                    || self.node.primary(boottime_ms()).is_some()
            }
            Role::PreVoting { .. } | Role::Electing(_) => false,
        };
        !settled || self.operations.has_queued()
    }

    /// Passes an event to the state machine and applies the resulting effects.
    async fn step(&mut self, event: Event<String>) {
        let effects = self.node.step(boottime_ms(), event);
        let term = self.node.persistent_state().term_version().0;
        self.witness.set_context(WitnessContext {
            detection: self.directory.timing().detection_timeout,
            dead_term: self.node.is_known_dead(term).then_some(term),
        });
        for effect in effects {
            self.apply_effect(effect).await;
        }
    }
}
