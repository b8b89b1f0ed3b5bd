//! Adds the proposals of `discover --update` to a manifest or a rules file, and leaves every other line as it is.
//! Performs no I/O.

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use super::manifests::{DeclaredTarget, holds_rules_file};
use crate::yaml_stream::parse_manifests;
use domicile_api::rights_targets::RulesFile;
use domicile_erasure::discovery::Draft;
use domicile_operator::common::schema_validation::field_path;
use domicile_operator::common::yaml_positions::{DocumentPositions, Position};
use domicile_operator::workflow::rules_file;

/// An object in a YAML stream.
struct Located {
    object: Value,
    path: String,
    positions: DocumentPositions,
}

impl Located {
    fn find(text: &str, is_wanted: impl Fn(&Value) -> bool) -> anyhow::Result<Self> {
        let documents = parse_manifests(text)?
            .into_iter()
            .filter(|document| document.is_object() || document.is_array());
        for (document, positions) in
            documents.zip(DocumentPositions::parse(&text.replace('\u{feff}', "")))
        {
            let items = document["items"]
                .as_array()
                .into_iter()
                .flatten()
                .enumerate()
                .map(|(index, item)| (format!("items[{index}]"), item));
            if let Some((path, object)) = items
                .chain([(String::new(), &document)])
                .find(|(_, object)| is_wanted(object))
            {
                return Ok(Self {
                    object: object.clone(),
                    path,
                    positions,
                });
            }
        }
        bail!("the rules are not in this file")
    }

    fn find_target(text: &str, target: &DeclaredTarget) -> anyhow::Result<Self> {
        let mut found = Self::find(text, |object| {
            object["kind"] == "RightsWorkflow" && object["metadata"]["name"] == *target.workflow
        })?;
        let index = found.object["spec"]["targets"]
            .as_array()
            .into_iter()
            .flatten()
            .position(|other| other["name"] == *target.spec.name);
        found.path = format!(
            "{}.targets[{}]",
            field_path(&found.path, "spec"),
            index.context("several workflows have that name")?
        );
        Ok(found)
    }

    fn enter(mut self, field: &str) -> Self {
        self.path = field_path(&self.path, field);
        self
    }

    fn position(&self, field: &str) -> Option<Position> {
        self.positions
            .0
            .get(&field_path(&self.path, field))
            .copied()
    }
}

/// Replaces the lines in `range`, which counts from 0, and keeps the file's line endings.
fn replace_lines<'a>(
    text: &str,
    range: std::ops::Range<usize>,
    indent: usize,
    new: impl IntoIterator<Item = &'a str>,
) -> String {
    let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
    lines.splice(
        range,
        new.into_iter().map(|line| {
            format!(
                "{:width$}{line}",
                "",
                width = if line.is_empty() { 0 } else { indent }
            )
        }),
    );
    lines.push(String::new());
    lines.join(if text.contains("\r\n") { "\r\n" } else { "\n" })
}

fn line_at(text: &str, line: usize) -> &str {
    text.lines().nth(line - 1).unwrap_or_default()
}

/// Adds lines to the end of a list in `parent`.
fn append(text: &str, parent: &Located, list: &str, lines: &[String]) -> anyhow::Result<String> {
    if lines.is_empty() {
        return Ok(text.to_owned());
    }
    let (new, heading) = (lines.iter().map(String::as_str), format!("{list}:"));
    let first_item = parent
        .positions
        .0
        .get(&format!("{}[0]", field_path(&parent.path, list)));
    let is_block = parent
        .positions
        .0
        .get(&parent.path)
        .is_some_and(|position| position.is_block);
    // Proposals that are commented out belong to the list above them.
    let end = |list: Position| {
        let rest = text.lines().skip(list.last_line).take_while(|line| {
            line.is_empty()
                || line.trim_start().starts_with('#') && line.find('#') >= Some(list.column)
        });
        let end = list.last_line
            + rest
                .enumerate()
                .filter(|(_, line)| line.trim_start().starts_with("# - "))
                .last()
                .map_or(0, |(index, _)| index + 1);
        end..end
    };
    match (parent.position(list), first_item, parent.position("erase")) {
        (Some(list), Some(item), _) if list.is_block => Ok(replace_lines(
            text,
            end(list),
            line_at(text, item.line).find('-').unwrap_or(list.column),
            new,
        )),
        (Some(list), None, _) if is_block && line_at(text, list.line).contains("[]") => {
            let text = replace_lines(
                text,
                list.line - 1..list.line,
                0,
                [line_at(text, list.line).replacen("[]", "", 1).trim_end()],
            );
            Ok(replace_lines(&text, list.line..list.line, list.column, new))
        }
        (None, _, Some(sibling)) if is_block => Ok(replace_lines(
            text,
            end(sibling),
            sibling.column,
            [heading.as_str()].into_iter().chain(new),
        )),
        _ => bail!(
            "line {}: cannot add to {list}: write it as a YAML list with one `-` for each item, without brackets or aliases",
            parent.positions.line(&field_path(&parent.path, list))
        ),
    }
}

fn append_proposals(
    text: &str,
    draft: &Draft,
    locate: impl Fn(&str) -> anyhow::Result<Located>,
) -> anyhow::Result<String> {
    let mut updated = text.to_owned();
    for (list, lines) in draft.format_lists(text) {
        updated = append(&updated, &locate(&updated)?, list, &lines)?;
    }
    Ok(updated)
}

/// Returns the updated manifests, and the updated rules file if the target has one. With `is_embedded`, that file is in
/// a ConfigMap of the manifests.
pub fn apply(
    manifests: &str,
    target: &DeclaredTarget,
    draft: &Draft,
    is_embedded: bool,
) -> anyhow::Result<(String, Option<String>)> {
    let locate = |text: &str| {
        Ok(
            Located::find_target(text, target)?.enter(if target.spec.mysql.is_some() {
                "mysql"
            } else {
                "postgresql"
            }),
        )
    };
    let mut text = manifests.to_owned();
    let (Some(source), Some(file)) = (&target.source, &target.rules_file) else {
        let (rules, entries) = (
            target.resolved.table_rules().len(),
            target.resolved.system.data_map().unwrap_or_default().len(),
        );
        ensure!(
            rules + draft.erase.len() <= RulesFile::MAX_INLINE_RULES
                && entries + draft.data_map.len() <= RulesFile::MAX_INLINE_ENTRIES,
            "the proposals exceed what a workflow can hold: move the rules to a file (rulesFrom), and repeat the update"
        );
        return Ok((append_proposals(&text, draft, locate)?, None));
    };
    let original = std::str::from_utf8(file)?;
    let mut file = append_proposals(original, draft, |text| {
        Located::find(text, Value::is_object)
    })?;
    if is_embedded && file != original {
        let (key, namespace) = (
            &source.config_map_key_ref.key,
            locate(&text)?.object["metadata"]["namespace"].take(),
        );
        let find =
            |text: &str| Located::find(text, |object| holds_rules_file(object, source, &namespace));
        let position = find(&text)?
            .enter("data")
            .position(key)
            .filter(|position| line_at(&text, position.line).contains(": |"));
        let position = position.with_context(|| format!("cannot edit {key} in its ConfigMap: write it as a literal block (`{key}: |`), or pass it with --rules-file"))?;
        let indent = text
            .lines()
            .skip(position.line)
            .find_map(|line| line.find(|c| c != ' '))
            .unwrap_or_default();
        text = replace_lines(
            &text,
            position.line..position.last_line,
            indent,
            file.lines(),
        );
        // The style of the block decides about the final line break, which is part of the digest.
        find(&text)?.object["data"][key]
            .as_str()
            .unwrap_or_default()
            .clone_into(&mut file);
    }
    rules_file::load(file.as_bytes(), &target.spec, None)
        .context("the updated rules would be invalid")?;
    let line = locate(&text)?
        .enter("rulesFrom")
        .position("sha256")
        .context("cannot edit rulesFrom.sha256: replace its alias")?
        .last_line;
    let pinned = line_at(&text, line).replace(&source.sha256, &rules_file::digest(&file));
    Ok((
        replace_lines(&text, line - 1..line, 0, [pinned.as_str()]),
        Some(file),
    ))
}
