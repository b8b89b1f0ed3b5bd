//! Reads the identifiers of a dry run's data subject from the command line or from standard input.
//! Errors never quote an argument, because a value may have been typed in place of a name.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stdin};

use anyhow::{Context as _, ensure};

use super::manifests::DeclaredTarget;
use domicile_ledger::model::Identifiers;

/// Parses `NAME=VALUE` arguments, and reads one line for each argument that is only a name.
pub fn read_identifiers(
    arguments: &[String],
    targets: &[DeclaredTarget],
) -> anyhow::Result<Identifiers> {
    let rules = targets.iter().flat_map(|target| &target.postgresql.erase);
    let used: BTreeSet<&str> = rules
        .flat_map(|rule| rule.columns.values())
        .map(String::as_str)
        .collect();
    let mut identifiers = Identifiers::default();
    for argument in arguments {
        let pair = argument.split_once('=');
        let name = pair.map_or(argument.as_str(), |(name, _)| name);
        ensure!(
            used.contains(name),
            "--identifier must be NAME or NAME=VALUE, with a name that the rules use: {}",
            Vec::from_iter(used).join(", ")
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
