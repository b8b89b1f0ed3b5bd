//! The `testbed` binary: parses arguments, calls the library and prints the results.

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand};
use domicile_image::ImageConfig;
use domicile_testbed::api_server::ApiServer;
use domicile_testbed::faults::Partition;
use domicile_testbed::layout::Layout;
use domicile_testbed::object_store::{self, Bucket};
use domicile_testbed::testbed::{self, TestBed};
use domicile_testbed::topology::{Cluster, Shape};
use domicile_testbed::{
    daemon, images, latency_relay, lifecycle, metrics_server, provisioner, run, status, tools,
};
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Parser)]
#[command(
    about = "Run a multi-region Kubernetes test cluster on one machine and inject faults into it.",
    version
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start the test bed, or restart any components that are not running.
    Up {
        /// How the regions are divided into Kubernetes clusters.
        #[arg(long, value_enum, default_value_t)]
        shape: Shape,
    },
    /// Stop and remove the test bed. Fails if any resource is left behind.
    Down,
    /// Show the state of the nodes, the control plane and any active faults.
    Status,
    /// Partition a node by silently dropping its packets, in both directions by default.
    Cut {
        /// Node to partition: w1, w2, w3, e1, e2 or c1.
        node: String,
        /// Drop only incoming packets.
        #[arg(long = "in", conflicts_with = "outward")]
        inward: bool,
        /// Drop only outgoing packets.
        #[arg(long = "out")]
        outward: bool,
    },
    /// Remove the network partition of a node, or remove all faults.
    Heal {
        /// Node to reconnect. If omitted, removes all partitions and added latencies and resumes all frozen pods.
        node: Option<String>,
    },
    /// Partition a region by silently dropping all packets that enter or leave it.
    CutRegion {
        /// Region name: us-west, us-east or eu-central.
        region: String,
    },
    /// Remove the network partition of a region.
    HealRegion {
        /// Region name: us-west, us-east or eu-central.
        region: String,
    },
    /// Suspend all processes of a pod.
    Freeze(PodName),
    /// Resume a frozen pod.
    Thaw(PodName),
    /// Add network latency between two regions.
    Latency {
        /// First region.
        a: String,
        /// Second region.
        b: String,
        /// One-way latency in milliseconds. 0 removes the added latency.
        milliseconds: u64,
    },
    /// Print the log of a component, or list the components if none is given.
    Logs {
        /// Component name, such as kube-apiserver or w1-kubelet. With one cluster per region, add the region: us-east/kube-apiserver.
        component: Option<String>,
        /// Number of lines to print from the end of the log.
        #[arg(long, default_value_t = 200)]
        lines: usize,
    },
    /// Import an image archive on every node.
    Load {
        /// Path of the image archive.
        archive: PathBuf,
        /// Import the image only on this node.
        #[arg(long)]
        node: Option<String>,
    },
    /// Create an empty bucket in an object store outside all regions, and print its endpoint, access key ID and secret access key.
    Bucket {
        /// Name of the bucket. An existing bucket of that name is replaced.
        name: String,
    },
    /// Install the metrics server, which autoscalers and `kubectl top` require.
    Metrics {
        /// Remove the metrics server instead.
        #[arg(long)]
        remove: bool,
    },
    /// Print the path of the administrator's kubeconfig.
    Kubeconfig {
        /// Region of the cluster, if the test bed has one cluster per region.
        region: Option<String>,
    },
    /// Print the path of a binary that the test bed provides.
    Program {
        /// Name of the binary, such as kubectl, helm or etcd.
        name: String,
    },
    /// Build a container image archive from a binary.
    Image {
        /// Binary to add to the image.
        #[arg(long)]
        binary: PathBuf,
        /// Path of the binary in the image. Defaults to its file name in /usr/local/bin.
        #[arg(long)]
        path: Option<String>,
        /// Shared library that the binary needs, added at the same absolute path. Can be repeated.
        #[arg(long = "library")]
        libraries: Vec<String>,
        /// Name and tag of the image.
        #[arg(long)]
        tag: String,
        /// Path of the archive to write.
        #[arg(long)]
        out: PathBuf,
    },
    /// Build the OpenSearch image unless it is cached, and print the path of its archive.
    SearchImage {
        /// Directory of a conda-forge environment that contains the opensearch package.
        folder: PathBuf,
    },
    /// Manage a standalone API server with fake nodes. Does not require root.
    Api {
        #[command(subcommand)]
        command: ApiCommand,
    },
    /// Download or build the binaries and images that are not cached yet.
    Prepare,
    /// Run the volume provisioner (started by `up`).
    #[command(hide = true)]
    Provisioner(DaemonArgs),
    /// Run the relay that delays packets (started by `latency`).
    #[command(hide = true)]
    Relay(DaemonArgs),
}

#[derive(Args)]
struct PodName {
    /// Name of the pod.
    pod: String,
    /// Namespace of the pod.
    #[arg(short, long, default_value = "default")]
    namespace: String,
}

#[derive(Args)]
struct DaemonArgs {
    #[arg(long)]
    state: PathBuf,
}

#[derive(Subcommand)]
enum ApiCommand {
    /// Start the API server and print the path of its kubeconfig.
    Up {
        /// State directory. Use different directories to run several API servers at once.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Stop the API server and remove its state directory.
    Down {
        /// State directory of the API server.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    match Box::pin(execute(Cli::parse().command)).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("error: {e:#}");
            ExitCode::FAILURE
        }
    }
}

async fn execute(command: Command) -> Result<()> {
    let layout = Layout::system();
    match command {
        Command::Up { shape } => lifecycle::up(&layout, shape).await,
        Command::Down => lifecycle::down(&layout).await,
        Command::Prepare => lifecycle::prepare().await.map(drop),
        Command::Status => {
            print!("{}", status::render_table(&layout).await?);
            Ok(())
        }
        Command::Cut {
            node,
            inward,
            outward,
        } => {
            let direction = match (inward, outward) {
                (true, _) => Partition::IN,
                (_, true) => Partition::OUT,
                _ => Partition::BOTH,
            };
            TestBed::attach()
                .await?
                .partition_node(&node, direction)
                .await
        }
        Command::Heal { node: Some(node) } => TestBed::attach().await?.heal_node(&node).await,
        Command::Heal { node: None } => TestBed::attach().await?.heal_all().await,
        Command::CutRegion { region } => TestBed::attach().await?.partition_region(&region).await,
        Command::HealRegion { region } => TestBed::attach().await?.heal_region(&region).await,
        Command::Freeze(p) => TestBed::attach().await?.freeze(&p.namespace, &p.pod).await,
        Command::Thaw(p) => TestBed::attach().await?.thaw(&p.namespace, &p.pod).await,
        Command::Latency { a, b, milliseconds } => {
            TestBed::attach()
                .await?
                .set_latency(&a, &b, milliseconds)
                .await
        }
        Command::Logs {
            component: None, ..
        } => {
            println!("{}", status::components(&layout).join("\n"));
            Ok(())
        }
        Command::Logs {
            component: Some(name),
            lines,
        } => {
            let (layout, component_name) = match name.split_once('/') {
                Some((region, component_name)) => {
                    let cluster = Cluster::for_region(testbed::find_region(region)?);
                    (layout.for_cluster(cluster), component_name)
                }
                None => (layout, name.as_str()),
            };
            let path = daemon::log_path(&layout, component_name);
            anyhow::ensure!(
                path.exists(),
                "no log found for component {name}; available components: {}",
                status::components(&layout).join(", ")
            );
            print!("{}", run::last_lines(&path, lines));
            Ok(())
        }
        Command::Load { archive, node } => {
            let name = domicile_image::inspect(&archive)?
                .map_or_else(|| archive.display().to_string(), |s| s.name);
            let testbed = TestBed::attach().await?;
            let load = async {
                match &node {
                    Some(node) => testbed.load_image_on_node(&archive, node).await,
                    None => testbed.load_image(&archive).await,
                }
            };
            let count = run::step(&format!("loaded {name}"), load).await?;
            run::print_status(
                "ok",
                &format!("imported the image on {count} nodes that did not have it"),
                None,
            );
            Ok(())
        }
        Command::Bucket { name } => {
            Bucket::create(TestBed::attach().await?.layout(), &name).await?;
            let (id, secret) = (object_store::ACCESS_KEY_ID, object_store::SECRET_ACCESS_KEY);
            println!("{} {id} {secret}", object_store::endpoint());
            Ok(())
        }
        Command::Metrics { remove } => {
            let testbed = TestBed::attach().await?;
            if remove {
                run::step("metrics server removed", metrics_server::remove(&testbed)).await
            } else {
                run::step("metrics server", metrics_server::install(&testbed)).await
            }
        }
        Command::Kubeconfig { region } => {
            let layout = match region {
                Some(region) => {
                    layout.for_cluster(Cluster::for_region(testbed::find_region(&region)?))
                }
                None => layout,
            };
            println!("{}", layout.kubeconfig().display());
            Ok(())
        }
        Command::Program { name } => {
            println!("{}", tools::binary_path(&name)?.display());
            Ok(())
        }
        Command::Image {
            binary,
            path,
            libraries,
            tag,
            out,
        } => {
            let name = binary
                .file_name()
                .context("the --binary path has no file name")?
                .to_string_lossy();
            let path = path.unwrap_or_else(|| format!("/usr/local/bin/{name}"));
            let config = ImageConfig::for_binary(&path);
            let summary = domicile_image::write_binary_image(
                &out, &tag, &binary, &path, &libraries, &config,
            )?;
            println!("{} {}", summary.name, summary.digest);
            Ok(())
        }
        Command::SearchImage { folder } => {
            println!("{}", images::ensure_opensearch(&folder).await?.display());
            Ok(())
        }
        Command::Api {
            command: ApiCommand::Up { dir },
        } => {
            let kubeconfig = ApiServer::up(dir.as_deref()).await?;
            println!("{}", kubeconfig.display());
            Ok(())
        }
        Command::Api {
            command: ApiCommand::Down { dir },
        } => ApiServer::down(dir.as_deref()).await,
        Command::Provisioner(args) => provisioner::serve(&Layout::at(&args.state)).await,
        Command::Relay(args) => latency_relay::serve(&Layout::at(&args.state)).await,
    }
}
