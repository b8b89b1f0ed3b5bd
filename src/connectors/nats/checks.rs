//! The configuration check of the NATS connector. It inspects the NATS user's permissions, the
//! stream's settings, and the streams that it copies messages from or to (by mirroring or
//! sourcing). It never modifies or deletes a message.
//!
//! The check returns findings, each a blocking problem, an omission (personal data that may escape
//! erasure) or advice.

use super::NatsConnector;
use super::connection::NatsConnection;
use super::stream::StreamInfo;
use domicile_requests::model::{Finding, Severity};
use domicile_shared::target_error::{FailureReason, TargetError};

impl NatsConnector {
    /// Runs all checks on a dedicated connection.
    pub(super) async fn check_target(&self) -> Result<Vec<Finding>, TargetError> {
        let (connection, stream) = self.connect_and_validate(&mut None).await?;
        if let Err(failure) = stream.erasure_methods() {
            return Ok(vec![Finding::new(Severity::Blocking, failure.detail)]);
        }
        let unused_subject = format!("nobody.{}", rand::random::<u128>());
        let denials = connection.check_permissions(&unused_subject).await?;
        let failures = denials
            .into_iter()
            .map(|f| Finding::new(Severity::Blocking, f.detail));
        let mut findings: Vec<Finding> = failures.collect();
        if findings.is_empty() {
            findings.extend(
                self.check_templates_match_messages(&connection, &stream)
                    .await?,
            );
        }
        findings.extend(self.subjects.overmatches.findings());
        match connection.list_streams().await {
            Ok(streams) => findings.extend(check_related_streams(
                &stream,
                &streams,
                &self.target_streams,
            )),
            Err(failure) if failure.reason == FailureReason::Refused => {
                findings.push(stream_listing_refused_finding(&self.stream, &failure));
            }
            Err(failure) => return Err(failure),
        }
        if stream.retains_erased_bytes() && self.residue.is_none() {
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "stream {} sets deny_delete, as every key-value bucket does, so erased messages remain on disk until JetStream \
                     removes their file block. Set residueDays to the number of days that this takes. Without residueDays, letters \
                     give no date",
                    self.stream
                ),
            ));
        }
        Ok(findings)
    }
}

impl NatsConnector {
    /// Reports a stream that has messages, none of which matches a configured subject template.
    ///
    /// A subject mapping of the account can cause this: it stores a message under another NATS
    /// subject than it was published to. The server does not disclose these mappings.
    async fn check_templates_match_messages(
        &self,
        connection: &NatsConnection,
        stream: &StreamInfo,
    ) -> Result<Option<Finding>, TargetError> {
        if stream.message_count() == 0 {
            return Ok(None);
        }
        for rule in &self.subjects.rules {
            if connection.has_message(&rule.wildcard_filter).await? {
                return Ok(None);
            }
            if let Some(filter) = rule.multi_token_filter() {
                let last = connection.last_subject(&filter).await?;
                if last.is_some_and(|subject| subject.contains('@')) {
                    return Ok(None);
                }
            }
        }
        let rules = self.subjects.rules.iter().map(|rule| rule.text.as_str());
        let rules: Vec<&str> = rules.collect();
        Ok(Some(unmatched_subjects_finding(&self.stream, &rules)))
    }
}

/// Reports that the server refused to list the account's streams.
pub(super) fn stream_listing_refused_finding(stream: &str, failure: &TargetError) -> Finding {
    // Users can accept an omission by its text, which therefore must not depend on the identity.
    let cause = match failure.detail.rsplit_once(" is not permitted ") {
        Some((_, denied)) => format!("the NATS user is not permitted {denied}"),
        None => failure.detail.clone(),
    };
    let message =
        format!("failed to check whether other streams mirror or source this stream: {cause}");
    Finding::new(Severity::Omission, message).with_object(format!("{stream}:copies"))
}

/// Reports that no message in the stream has one of these subjects.
fn unmatched_subjects_finding(stream: &str, subjects: &[&str]) -> Finding {
    let message = format!(
        "stream {stream} has messages, but none matches the NATS subject {}. A subject mapping may have added tokens. List the stored \
         subjects with 'nats stream subjects' and correct the workflow",
        subjects.join(" or ")
    );
    Finding::new(Severity::Omission, message).with_object(format!("{stream}:subjects"))
}

/// Reports mirroring, sourcing and origin streams that are missing from `target_streams`, the
/// streams that the workflow erases from. They retain erased messages or can redeliver them.
fn check_related_streams(
    stream: &StreamInfo,
    streams: &[StreamInfo],
    target_streams: &[String],
) -> Vec<Finding> {
    let stream_name = &stream.config.name;
    let is_uncovered = |name: &String| name != stream_name && !target_streams.contains(name);
    let downstream = streams.iter().filter(|s| s.has_origin(stream_name));
    let downstream = downstream.map(|s| &s.config.name).filter(|n| is_uncovered(n)).map(|name| {
        let message = format!(
            "stream {name} mirrors or sources stream {stream_name} and keeps its copies of erased messages. Add {name} as a target"
        );
        (name, message)
    });
    let local_origins = stream.origins().filter(|o| o.is_local()).map(|o| &o.name);
    let upstream = local_origins.filter(|n| is_uncovered(n)).map(|name| {
        let message = format!(
            "stream {stream_name} mirrors or sources stream {name}, which keeps the erased messages and can deliver them again. Add {name} as \
             a target"
        );
        (name, message)
    });
    downstream
        .chain(upstream)
        .map(|(name, message)| Finding::new(Severity::Omission, message).with_object(name))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::connection::JetStreamApiError;
    use super::super::jetstream::map_api_error;
    use super::super::stream::tests::stream;
    use super::*;

    #[test]
    fn reports_related_streams_unless_they_are_targets() {
        let stream_with_sources = |name: &str, from: &[&str]| {
            let sources: Vec<_> = from.iter().map(|name| json!({"name": name})).collect();
            stream(&json!({"name": name, "sources": sources}), &json!({}))
        };
        let target = stream_with_sources("S", &["IN"]);
        let streams = [
            target.clone(),
            stream_with_sources("IN", &[]),
            stream_with_sources("A", &["S"]),
            stream_with_sources("B", &["X", "S"]),
            stream_with_sources("C", &["A"]),
        ];
        let reported = |target_streams: &[&str]| {
            let target_streams: Vec<String> =
                target_streams.iter().map(|l| (*l).to_owned()).collect();
            let findings = check_related_streams(&target, &streams, &target_streams);
            assert!(findings.iter().all(|f| f.severity == Severity::Omission));
            let names = findings.into_iter().map(|f| {
                let tokens: Vec<&str> = f.detail.split(' ').collect();
                let about = f.about.unwrap();
                tokens[1].to_owned() + tokens[6].trim_end_matches(',') + " " + &about
            });
            names.collect::<Vec<_>>()
        };
        assert_eq!(reported(&[]), ["AS A", "BS B", "SIN IN"]);
        assert_eq!(reported(&["A", "IN"]), ["BS B"]);
    }

    #[test]
    fn omission_names_are_stable() {
        let upstream = stream(&json!({"name": "IN"}), &json!({}));
        let target = stream(&json!({"sources": [{"name": "IN"}]}), &json!({}));
        let streams = [upstream.clone(), target.clone()];
        let finding = check_related_streams(&upstream, &streams, &[]).remove(0);
        assert_eq!(finding.name(), "S");
        let finding = check_related_streams(&target, &streams, &[]).remove(0);
        assert_eq!(finding.name(), "IN");
        let finding = unmatched_subjects_finding("S", &["a.{id}", "b.{id}"]);
        assert_eq!(finding.name(), "S:subjects");
        let error = JetStreamApiError {
            code: 400,
            err_code: 10003,
        };
        let finding =
            stream_listing_refused_finding("S", &map_api_error("S", error, "list streams"));
        assert_eq!(finding.name(), "S:copies");
    }
}
