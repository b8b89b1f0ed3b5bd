//! Checks a NATS target's configuration: the user's permissions, the stream's settings, and streams
//! that mirror or source it.
//!
//! The checks never modify or delete a message.

use super::Nats;
use super::connection::Connection;
use super::stream::Stream;
use crate::legacy_text;
use domicile_erasure::connector::DEFAULT_RESIDUE_DAYS;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Finding, Severity};

impl Nats {
    /// Runs all checks on a dedicated connection.
    pub(super) async fn look_at_rules(&self) -> Result<Vec<Finding>, TargetError> {
        let (connection, stream) = self.open(&mut None).await?;
        if let Err(never) = stream.means() {
            return Ok(vec![Finding::new(Severity::Blocking, never.detail)]);
        }
        let nobody = format!("nobody.{}", rand::random::<u128>());
        let refused = connection.try_rights(&nobody).await?;
        let fails = refused
            .into_iter()
            .map(|f| Finding::new(Severity::Blocking, f.detail));
        let mut findings: Vec<Finding> = fails.collect();
        if findings.is_empty() {
            findings.extend(self.look_for_anybody(&connection, &stream).await?);
        }
        let along = self.subjects.take_along().into_iter();
        findings.extend(along.map(|words| Finding::new(Severity::Advice, words)));
        match connection.streams().await {
            Ok(all) => findings.extend(look_at_copies(&stream, &all, &self.listed)),
            Err(failure) if failure.reason == FailureReason::Refused => {
                findings.push(unlisted_streams(&self.stream, &failure));
            }
            Err(failure) => return Err(failure),
        }
        if stream.keeps_bytes() && self.residue.is_none() {
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "stream {} sets deny_delete, as every key-value bucket does, so erased messages remain on disk until JetStream \
                     removes their file block. Set residueDays to the number of days that this takes. Without residueDays, Domicile \
                     assumes {DEFAULT_RESIDUE_DAYS} days",
                    self.stream
                ),
            ));
        }
        Ok(findings)
    }
}

impl Nats {
    /// Reports a finding if the stream has messages but no rule matches any of them. An account's
    /// subject mappings can store messages under other subjects than they were published to, and
    /// the server does not disclose these mappings.
    async fn look_for_anybody(
        &self,
        connection: &Connection,
        stream: &Stream,
    ) -> Result<Option<Finding>, TargetError> {
        if stream.messages() == 0 {
            return Ok(None);
        }
        for rule in &self.subjects.rules {
            if connection.has(&rule.everybody).await? {
                return Ok(None);
            }
            if let Some(longer) = rule.longer() {
                let last = connection.last(&longer).await?;
                if last.is_some_and(|subject| subject.contains('@')) {
                    return Ok(None);
                }
            }
        }
        let rules = self.subjects.rules.iter().map(|rule| rule.text.as_str());
        let rules: Vec<&str> = rules.collect();
        Ok(Some(unmatched_subjects(&self.stream, &rules)))
    }
}

/// Reports that the server refused to list the account's streams.
pub(super) fn unlisted_streams(stream: &str, failure: &TargetError) -> Finding {
    let message = format!(
        "failed to check whether other streams mirror or source this stream: {}",
        failure.detail
    );
    Finding::new(Severity::Omission, message)
        .with_object(format!("{stream}:copies"))
        .with_legacy_detail(legacy_text::unlisted_streams(stream, &failure.detail))
}

/// Reports that no message in the stream has one of these subjects.
fn unmatched_subjects(stream: &str, subjects: &[&str]) -> Finding {
    let message = format!(
        "stream {stream} has messages, but none matches the NATS subject {}. A subject mapping may have added tokens. List the stored \
         subjects with 'nats stream subjects' and correct the workflow",
        subjects.join(" or ")
    );
    Finding::new(Severity::Omission, message)
        .with_object(format!("{stream}:subjects"))
        .with_legacy_detail(legacy_text::unmatched_subjects(stream, subjects))
}

/// Reports streams that retain erased messages or can redeliver them, and that are not `listed` as
/// targets.
fn look_at_copies(stream: &Stream, all: &[Stream], listed: &[String]) -> Vec<Finding> {
    let own = &stream.config.name;
    let missing = |name: &String| name != own && !listed.contains(name);
    let copies = all.iter().filter(|s| s.copies(own));
    let copies = copies.map(|s| &s.config.name).filter(|n| missing(n)).map(|name| {
        let words = format!(
            "stream {name} mirrors or sources stream {own} and keeps its copies of erased messages. Add {name} as a target"
        );
        (name, words, legacy_text::downstream(own, name))
    });
    let near = stream.origins().filter(|o| o.is_near()).map(|o| &o.name);
    let origins = near.filter(|n| missing(n)).map(|name| {
        let words = format!(
            "stream {own} mirrors or sources stream {name}, which keeps the erased messages and can deliver them again. Add {name} as \
             a target"
        );
        (name, words, legacy_text::upstream(own, name))
    });
    copies
        .chain(origins)
        .map(|(name, words, legacy)| {
            Finding::new(Severity::Omission, words)
                .with_object(name)
                .with_legacy_detail(legacy)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::calls::api_failure;
    use super::super::connection::Refusal;
    use super::super::stream::tests::stream;
    use super::*;

    #[test]
    fn streams_that_copy_are_told_of_unless_they_are_targets() {
        let named = |name: &str, from: &[&str]| {
            let sources: Vec<_> = from.iter().map(|name| json!({"name": name})).collect();
            stream(&json!({"name": name, "sources": sources}), &json!({}))
        };
        let own = named("S", &["IN"]);
        let all = [
            own.clone(),
            named("IN", &[]),
            named("A", &["S"]),
            named("B", &["X", "S"]),
            named("C", &["A"]),
        ];
        let told = |listed: &[&str]| {
            let listed: Vec<String> = listed.iter().map(|l| (*l).to_owned()).collect();
            let findings = look_at_copies(&own, &all, &listed);
            assert!(findings.iter().all(|f| f.severity == Severity::Omission));
            let names = findings.into_iter().map(|f| {
                let words: Vec<&str> = f.detail.split(' ').collect();
                let about = f.about.unwrap();
                words[1].to_owned() + words[6].trim_end_matches(',') + " " + &about
            });
            names.collect::<Vec<_>>()
        };
        assert_eq!(told(&[]), ["AS A", "BS B", "SIN IN"]);
        assert_eq!(told(&["A", "IN"]), ["BS B"]);
    }

    #[test]
    fn omissions_accepted_by_their_earlier_text_stay_accepted() {
        let upstream = stream(&json!({"name": "IN"}), &json!({}));
        let own = stream(&json!({"sources": [{"name": "IN"}]}), &json!({}));
        let all = [upstream.clone(), own.clone()];
        let finding = look_at_copies(&upstream, &all, &[]).remove(0);
        let earlier =
            "stream S copies stream IN, and keeps who is erased here: make it a target, too";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
        let finding = look_at_copies(&own, &all, &[]).remove(0);
        let earlier = "stream S copies stream IN, which keeps who is erased here, and may bring them back: make it a target, too";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
        let finding = unmatched_subjects("S", &["a.{id}", "b.{id}"]);
        let earlier = "stream S has messages, and none of them has a subject such as a.{id} or b.{id}: see under which subjects they \
            are kept (nats stream subjects), since a mapping may append something, and correct the workflow";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
        let error = Refusal {
            code: 400,
            err_code: 10003,
        };
        let finding = unlisted_streams("S", &api_failure("S", error, "list streams"));
        let earlier = "whether other streams copy this one can't be seen: JetStream refused something of stream S with error 10003 \
            (while listing all streams)";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
    }
}
