//! Connects to the Kubernetes cluster that the command line or the kubeconfig selects.

use kube::Client;
use kube::config::{KubeConfigOptions, Kubeconfig};

use super::{errors, watch};

/// The flags that select a cluster and namespace, with the same meaning as kubectl's.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ClusterArgs {
    /// Kubernetes namespace. Defaults to the namespace of the kubeconfig context.
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Name of the kubeconfig context to use. Defaults to the current context.
    #[arg(long)]
    pub context: Option<String>,
    /// Path to the kubeconfig file. Defaults to $KUBECONFIG, then ~/.kube/config, then the pod's ServiceAccount.
    #[arg(long)]
    pub kubeconfig: Option<std::path::PathBuf>,
}

impl ClusterArgs {
    /// Returns the equivalent flags for a kubectl subprocess. Callers pass the namespace
    /// separately, because it may come from the context.
    #[must_use]
    pub fn kubectl_flags(&self) -> Vec<String> {
        let context = self.context.iter().map(|c| format!("--context={c}"));
        let path = self.kubeconfig.iter();
        let path = path.map(|p| format!("--kubeconfig={}", p.display()));
        context.chain(path).collect()
    }

    /// Returns a client and the namespace to use.
    pub async fn connect(&self) -> anyhow::Result<(Client, String)> {
        let options = KubeConfigOptions {
            context: self.context.clone(),
            ..KubeConfigOptions::default()
        };
        let mut config = match &self.kubeconfig {
            Some(path) => {
                kube::Config::from_custom_kubeconfig(Kubeconfig::read_from(path)?, &options).await?
            }
            None if self.context.is_some() => kube::Config::from_kubeconfig(&options).await?,
            None => kube::Config::infer().await?,
        };
        // The CLI is interactive: fail fast instead of retrying silently for minutes.
        config.default_retry = false;
        config.connect_timeout = Some(std::time::Duration::from_secs(5));
        config.read_timeout = Some(watch::READ_TIMEOUT);
        let namespace = self
            .namespace
            .clone()
            .unwrap_or_else(|| config.default_namespace.clone());
        errors::set_api_server_url(config.cluster_url.to_string());
        Ok((Client::try_from(config)?, namespace))
    }
}
