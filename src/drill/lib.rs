//! The drill client: the process that generates load during a failover drill. It commits rows while
//! the operator injects a fault, and then checks that every acknowledged commit survived.
//!
//! A ledger is the database of privacy requests of one workflow (`RightsWorkflow`).
//!
//! A failover drill is a chaos test of one PostgreSQL cluster. Each execution of it is called a
//! run.
//!
//! - [`client`]: the phases of a run
//! - [`routes`]: the status and command endpoints
//! - [`load`]: the commit workload
//! - [`ramp_up`]: raises the commit rate to its target
//! - [`arrival_queue`]: holds due commits and requests until a connection is free
//! - [`primary_finder`]: connects to the current primary
//! - [`submitter`]: the erasure request workload
//! - [`commit_stats`], [`bitset`]: the outcomes of the commits
//! - [`commit_table`]: the table that the commits write to
//! - [`controller`]: the operator's side of the command endpoints
//! - [`identity`]: the run's certificate, which both sides present
//!
//! A drill can also test erasure requests. The client sends them to a shadow workflow: a temporary
//! copy of a `RightsWorkflow` that erases only synthetic data subjects.
//!
//! The client uses only the run's own database, and never writes a row twice.

pub mod arrival_queue;
pub mod bitset;
pub mod client;
pub mod commit_stats;
pub mod commit_table;
pub mod controller;
pub mod identity;
pub mod load;
pub mod primary_finder;
pub mod ramp_up;
pub mod routes;
pub mod submitter;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tracing::info;

use domicile_api::drill_progress::CONTROL_PORT;
use domicile_api::names::{HTTP_PORT, POSTGRES_PORT, drills};
use domicile_shared::http::{serve_pinned_peer, serve_routes};
use domicile_shared::log_format::set_process_field;
use domicile_shared::postgres::ClientIdentity;
use domicile_shared::tls::Certificate;

use client::DrillClient;
use identity::RunCertificate;
use primary_finder::PrimaryFinder;
use submitter::{GatewayEndpoint, RequestSubmitter};

/// The client exits after this time, regardless of its phase.
const MAX_LIFETIME: Duration = Duration::from_secs(3600);

/// Options of the drill client.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Name of the drill run, which is also the name of its PostgreSQL role and database.
    #[arg(long, value_parser = parse_run_name)]
    pub run: String,
    /// Name of the PrivacyDataStore.
    #[arg(long)]
    pub store: String,
    /// Service names of the store's instances. The client connects to the current primary among
    /// them.
    #[arg(long = "host", required = true, num_args = 1.., value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub hosts: Vec<String>,
    /// Number of rows to commit per second.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=2000))]
    pub commits_per_second: u32,
    /// Keep ramping up even if commits become slow. For tests on machines without spare CPU; the
    /// operator never sets it.
    #[arg(long, hide = true)]
    pub no_overload_check: bool,
    /// Gateway of the shadow workflow, as HOST:PORT. If unset, no erasure requests are submitted.
    #[arg(long)]
    pub gateway: Option<String>,
    /// Number of erasure requests to submit, one per synthetic data subject.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub requests: u32,
    /// Period over which the requests are spread, in seconds.
    #[arg(long, default_value_t = 60)]
    pub within_seconds: u32,
    /// PostgreSQL port.
    #[arg(long, default_value_t = POSTGRES_PORT)]
    pub port: u16,
    /// Directory that contains the run's certificate (ca.crt, tls.crt, tls.key).
    #[arg(long, default_value = drills::TLS)]
    pub tls: PathBuf,
    /// Listen address for read-only progress data (plain HTTP, unauthenticated, no secrets).
    #[arg(long, default_value_t = SocketAddr::from(([0, 0, 0, 0], HTTP_PORT)))]
    pub http: SocketAddr,
    /// Listen address for commands from the operator (HTTPS).
    #[arg(long, default_value_t = SocketAddr::from(([0, 0, 0, 0], CONTROL_PORT)))]
    pub https: SocketAddr,
}

fn parse_run_name(name: &str) -> anyhow::Result<String> {
    ensure!(
        drills::is_run(name),
        "a run name must be drill- followed by 8 lowercase hexadecimal digits"
    );
    Ok(name.to_owned())
}

/// Runs a drill client until `stop` is canceled or an hour has passed. Fails if the certificate
/// cannot be loaded or a port cannot be bound.
pub async fn run(args: Args, stop: CancellationToken) -> anyhow::Result<()> {
    set_process_field("store", &args.store);
    set_process_field("run", &args.run);
    let tls_dir = args.tls.display();
    let files = Certificate::read(&args.tls)
        .with_context(|| format!("failed to read the certificate in {tls_dir}"))?;
    let files =
        files.with_context(|| format!("{tls_dir} must contain ca.crt, tls.crt and tls.key"))?;
    let certificate = RunCertificate {
        ca: files.ca(),
        cert: files.cert(),
        key: files.key(),
    };
    let identity = ClientIdentity {
        ca: files.ca().to_owned(),
        certificate: files.cert().to_owned(),
        key: files.key().to_owned(),
    };
    let finder = PrimaryFinder::new(args.hosts, args.port, &args.run, &identity)
        .with_context(|| format!("failed to load the certificate in {tls_dir}"))?;
    let finder = Arc::new(finder);
    let submitter = match &args.gateway {
        Some(address) => {
            let gateway = GatewayEndpoint::new(address, &certificate)?;
            let period = Duration::from_secs(args.within_seconds.into());
            Some(RequestSubmitter::new(
                gateway,
                finder.clone(),
                args.requests,
                period,
            ))
        }
        None => None,
    };
    let mut ramp = ramp_up::RampUp::new(args.commits_per_second);
    if args.no_overload_check {
        ramp = ramp.without_overload_check();
    }
    let client = Arc::new(DrillClient::new(args.store, ramp, finder, submitter));
    let listen = async |address: SocketAddr| {
        let listener = TcpListener::bind(address).await;
        listener.with_context(|| format!("failed to listen on {address}"))
    };
    let status_server = serve_routes(listen(args.http).await?, routes::status_router(&client));
    let command_server = serve_pinned_peer(
        listen(args.https).await?,
        routes::command_router(&client),
        certificate.server_tls_config()?,
        certificate.leaf()?,
    );
    // Keep serving after the drill has finished, so that the results remain readable.
    let tasks = async { tokio::join!(status_server, command_server, client.run()) };
    tokio::select! {
        _ = tasks => {}
        () = stop.cancelled() => info!("received a shutdown signal; exiting"),
        () = tokio::time::sleep(MAX_LIFETIME) => info!("the failover drill client reached its maximum lifetime of 1 hour; exiting"),
    }
    Ok(())
}
