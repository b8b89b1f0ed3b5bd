//! Reads the identifiers of a data subject from the command line or from standard input.
//! Errors never quote an argument, because a value may have been typed in place of a name.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stdin};

use anyhow::{Context as _, ensure};

use domicile_api::RightsWorkflow;
use domicile_requests::model::Identifiers;
use kube::{Api, Client};

use super::errors;

/// Like [`read_identifiers`], with the names that the workflow `name` lists.
pub async fn read_workflow_identifiers(
    client: &Client,
    namespace: &str,
    name: &str,
    arguments: &[String],
) -> anyhow::Result<Identifiers> {
    let workflows = Api::<RightsWorkflow>::namespaced(client.clone(), namespace);
    let workflow = errors::get_optional(&workflows, name).await?.with_context(|| {
        format!("RightsWorkflow {name} not found in namespace {namespace}; run `kubectl get rwf -A` to list all workflows")
    })?;
    let names = workflow
        .spec
        .identifiers
        .iter()
        .map(String::as_str)
        .collect();
    read_identifiers(arguments, &names, "the workflow lists")
}

/// Parses `NAME=VALUE` arguments, and reads one line for each argument that is only a name.
/// `names_origin` completes the phrase "a name that" in the error for an invalid name.
pub fn read_identifiers(
    arguments: &[String],
    valid_names: &BTreeSet<&str>,
    names_origin: &str,
) -> anyhow::Result<Identifiers> {
    let mut identifiers = Identifiers::default();
    for argument in arguments {
        let pair = argument.split_once('=');
        let name = pair.map_or(argument.as_str(), |(name, _)| name);
        ensure!(
            valid_names.contains(name),
            "--identifier must be NAME or NAME=VALUE, with a name that {names_origin}: {}",
            Vec::from_iter(valid_names.iter().copied()).join(", ")
        );
        match pair {
            Some((_, value)) => identifiers.add(name, value),
            None => identifiers.add(name, read_value(name)?),
        }
    }
    Ok(identifiers)
}

fn read_value(name: &str) -> anyhow::Result<String> {
    if stdin().is_terminal() {
        eprint!("{name}: ");
    }
    let line = stdin().lines().next().with_context(|| {
        format!("standard input has no value for {name}; provide one line for each --identifier without a value")
    })?;
    let line = line.with_context(|| format!("failed to read {name} from standard input"))?;
    Ok(line.trim_start_matches('\u{feff}').to_owned())
}
