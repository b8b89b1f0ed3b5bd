//! Puts the rules of each `rulesFrom` file into the workflow that a reconciliation plans from. This module
//! is pure.
//!
//! The last valid rules are those in `workflow.json`. Any editor of ConfigMaps can change that copy, so it
//! counts only if it has the fingerprint in the workflow's status.

use std::collections::BTreeMap;

use serde_json::json;

use super::rules_file::{self, digest};
use crate::common::effective_policy::Problem;
use domicile_api::RightsWorkflow;
use domicile_api::conditions::reasons;
use domicile_api::rights_targets::empty_fields::EMPTY_FIELD_MESSAGE;
use domicile_api::rights_targets::{ConfigMapKeyRef, RulesFileStatus, RulesSource, Target};
use domicile_requests::workflow_file::Workflow;

/// The content of each file that exists, by the name of its target.
pub type FileContents = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Debug, Default)]
pub struct RulesFiles {
    pub status: Vec<RulesFileStatus>,
    /// The problems of targets that keep their last valid rules.
    pub outdated: Vec<Problem>,
    /// The number of targets whose rules are not those of the pinned file.
    pub behind: i64,
    /// The problems of targets that have no valid rules.
    pub unusable: Vec<Problem>,
    /// See [`Workflow::has_invalid_rule`].
    pub has_invalid_rule: bool,
}

/// Includes the database, because the same rules could erase other people in another one.
fn fingerprint(target: &Target) -> String {
    let postgresql = target
        .postgresql
        .as_ref()
        .map(|t| (&t.store_ref, &t.url_from));
    let rules = target
        .system(None::<()>, &[])
        .and_then(|system| system.sql_rules());
    digest(
        json!([
            rules,
            postgresql,
            target.mysql.as_ref().map(|t| &t.url_from)
        ])
        .to_string(),
    )
}

fn find_content<'c>(
    source: &RulesSource,
    content: Option<&'c Vec<u8>>,
) -> anyhow::Result<&'c [u8]> {
    let content = content.ok_or_else(|| {
        anyhow::anyhow!("the ConfigMap or the key does not exist: create it, or correct rulesFrom")
    })?;
    // The actual digest is not reported, so that nobody pins a file without having it.
    anyhow::ensure!(
        digest(content) == source.sha256,
        "the file does not have the digest in rulesFrom.sha256: update the ConfigMap, or review the file and pin its digest"
    );
    Ok(content)
}

pub fn resolve(
    workflow: &mut RightsWorkflow,
    contents: &FileContents,
    running: Option<&Workflow>,
) -> RulesFiles {
    let (mut files, spec) = (RulesFiles::default(), workflow.spec.clone());
    for target in &mut workflow.spec.targets {
        let Some(source) = target.rules_source().cloned() else {
            continue;
        };
        let name = target.name.clone();
        let recorded = workflow
            .status
            .iter()
            .flat_map(|status| &status.rules_files)
            .filter(|file| file.target == name);
        let deployed = running.and_then(|running| {
            let mut last = target.clone();
            last.set_rules(
                running
                    .targets
                    .iter()
                    .find(|t| t.name == name)?
                    .system
                    .sql_rules()?,
            );
            let fingerprint = fingerprint(&last);
            Some((
                recorded
                    .clone()
                    .rfind(|file| file.fingerprint == fingerprint)?,
                last,
            ))
        });
        let (in_force, last_valid) = deployed.unzip();
        let unchanged = last_valid
            .as_ref()
            .filter(|_| in_force.is_some_and(|file| file.sha256 == source.sha256));
        let loaded = match (find_content(&source, contents.get(&name)), unchanged) {
            (Err(error), _) => Err((reasons::RULES_FILE_MISSING, error)),
            // The deployed rules do not show an empty field that an earlier release accepted.
            (Ok(content), Some(unchanged)) => rules_file::parse(content)
                .map(|_| unchanged.clone())
                .map_err(|error| (reasons::RULES_FILE_INVALID, error)),
            (Ok(content), None) => rules_file::load(content, target, Some(&spec))
                .map_err(|error| (reasons::RULES_FILE_INVALID, error)),
        };
        match loaded {
            Ok(loaded) => {
                // A pause or another problem can keep the new rules from being deployed.
                let fingerprint = fingerprint(&loaded);
                files.status.extend(
                    in_force
                        .filter(|file| file.fingerprint != fingerprint)
                        .cloned(),
                );
                files.status.push(RulesFileStatus {
                    target: name,
                    sha256: source.sha256,
                    fingerprint,
                });
                *target = loaded;
            }
            Err((reason, error)) => {
                let ConfigMapKeyRef {
                    name: config_map,
                    key,
                } = &source.config_map_key_ref;
                let message = format!(
                    "target {name}: failed to load {key} from ConfigMap {config_map}: {error:#}"
                );
                files.status.extend(
                    recorded
                        .filter(|file| in_force.is_none_or(|other| other == *file))
                        .cloned(),
                );
                files.behind += i64::from(unchanged.is_none());
                // Unless the deployed rules come from another file, they may be this one's.
                let may_be_deployed = unchanged.is_some() || last_valid.is_none();
                files.has_invalid_rule |= may_be_deployed && message.contains(EMPTY_FIELD_MESSAGE)
                    || running.is_some_and(|running| running.has_invalid_rule);
                let effect = match files.has_invalid_rule {
                    true => "Erasures are suspended until the file is valid",
                    false => "The last valid rules stay in force",
                };
                match last_valid {
                    Some(last) => {
                        files
                            .outdated
                            .push(Problem::new(reason, format!("{message}. {effect}")));
                        *target = last;
                    }
                    None => files.unusable.push(Problem::new(reason, message)),
                }
            }
        }
    }
    files
}
