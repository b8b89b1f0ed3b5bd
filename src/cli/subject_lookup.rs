//! `kubectl domicile lookup WORKFLOW`: shows whether a data subject has opted out or was erased.

use anyhow::Context as _;
use domicile_gateway::api::lookups::LookupResponse;
use serde_json::json;

use super::ClusterArgs;
use super::gateway_session::{GatewaySession, require_success};
use super::identifier_args::read_workflow_identifiers;
use super::output::{OutputArgs, OutputFormat, print_json, print_text};

/// The command line of `lookup`.
#[derive(Debug, clap::Args)]
pub struct LookupCommand {
    /// Name of the RightsWorkflow.
    workflow: String,
    /// Identifier of the data subject. Can be repeated. Omit the value to read it from standard input, which keeps it out of the shell history.
    #[arg(long, value_name = "NAME[=VALUE]", required = true)]
    identifier: Vec<String>,
    /// ServiceAccount to authenticate to the gateway as. It must be bound to the role domicile-lookups.
    #[arg(long = "as-account", value_name = "NAME")]
    account: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl LookupCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        let identifiers =
            read_workflow_identifiers(&client, &namespace, &self.workflow, &self.identifier)
                .await?;
        let session = GatewaySession::open(
            &client,
            &namespace,
            &self.workflow,
            &self.account,
            &self.cluster,
        )
        .await?;
        let response = session
            .post("/v1/lookups", &json!({ "subjects": [identifiers] }))
            .await?;
        let response = require_success(response).await?.json().await;
        let response: LookupResponse =
            response.context("failed to parse the gateway's response")?;
        match self.output.format {
            OutputFormat::Text => print_text(&render(&response)?),
            OutputFormat::Json => print_json(&response),
        }
    }
}

fn render(response: &LookupResponse) -> anyhow::Result<String> {
    let result = response
        .results
        .first()
        .context("the gateway's response has no result")?;
    let purposes =
        Vec::from_iter(result.opted_out.iter().map(|purpose| purpose.as_str())).join(", ");
    let gap = response
        .complete_since
        .map(|at| format!("Requests from before {at:.0} may be missing.\n"));
    Ok(format!(
        "opted out  {}\nerased     {}\nas of      {:.0}\n{}",
        if purposes.is_empty() { "no" } else { &purposes },
        result
            .erased_at
            .map_or_else(|| "no".to_owned(), |at| format!("{at:.0}")),
        response.as_of,
        gap.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_purposes_and_warns_of_an_incomplete_list() {
        let response = json!({
            "asOf": "2026-12-24T10:00:00.5Z", "completeSince": "2026-01-01T00:00:00Z",
            "results": [{"optedOut": ["sale", "sensitive"], "erasedAt": null}],
        });
        assert_eq!(
            render(&serde_json::from_value(response).unwrap()).unwrap(),
            "opted out  sale, sensitive\nerased     no\nas of      2026-12-24T10:00:00Z\n\
             Requests from before 2026-01-01T00:00:00Z may be missing.\n"
        );
    }
}
