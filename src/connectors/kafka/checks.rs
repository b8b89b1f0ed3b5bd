//! The configuration check of the Kafka connector: inspects the configured topics, their settings
//! and the Kafka user's ACLs. Writes nothing.
//!
//! The check returns findings, each a blocking problem, an omission (personal data that may escape
//! erasure) or advice.

use std::time::Duration;

use super::client::{KafkaClient, TopicMetadata};
use super::reader::idle_partitions;
use super::topic_rule::TopicRule;
use super::{KafkaConnector, release_client, validate_cleanup_policy};
use domicile_erasure::connector::rule_error_to_finding;
use domicile_requests::model::{Finding, Severity};
use domicile_requests::residue::{ResidueBound, ResiduePlace};
use domicile_shared::target_error::TargetError;

impl KafkaConnector {
    /// Checks each topic separately, so that a missing or forbidden topic does not hide the
    /// findings of the others.
    pub(super) async fn check_target(&self) -> Result<Vec<Finding>, TargetError> {
        let mut client = self.acquire_client(&self.probe_client).await?;
        let mut findings = Vec::new();
        for rule in &self.rules {
            let topics = client.describe_topics(&[&rule.topic]).await;
            match topics {
                Ok(topics) => {
                    findings.extend(topic_findings(rule, &topics));
                    for topic in topics.iter().filter(|_| !rule.is_retention_only()) {
                        findings.extend(check_idle_partitions(&mut client, topic).await?);
                    }
                }
                Err(e) => findings.push(rule_error_to_finding(e)?),
            }
        }
        release_client(&self.probe_client, client);
        Ok(findings)
    }

    /// Reads the period of the topic that keeps erased records longest.
    pub(super) async fn read_topic_bound(&self) -> Result<Vec<ResidueBound>, TargetError> {
        let (client, topics) = self.connect_and_validate(&self.probe_client).await?;
        release_client(&self.probe_client, client);
        let bounds = self.rules.iter().zip(&topics).map(|(rule, topic)| {
            let settings = if rule.is_retention_only() {
                "retention.ms and segment.ms"
            } else {
                "max.compaction.lag.ms and delete.retention.ms"
            };
            // As in the probe, `residueDays` stands in for a missing bound.
            let assumed = self.residue.map(|_| topic.config.min_compaction_time());
            ResidueBound {
                place: ResiduePlace::Logs,
                period: rule.removal_bound(&topic.config).or(assumed),
                cause: format!(
                    "Kafka topic {} keeps erased records longer than when the date was given; lower its {settings}",
                    topic.name
                ),
            }
        });
        let longest = bounds.max_by_key(|bound| bound.period.unwrap_or(Duration::MAX));
        Ok(Vec::from_iter(longest))
    }
}

/// Reports idle partitions, which Kafka does not compact.
async fn check_idle_partitions(
    client: &mut KafkaClient,
    topic: &TopicMetadata,
) -> Result<Option<Finding>, TargetError> {
    let idle = idle_partitions(client, topic, topic.config.idle_threshold()).await?;
    let hours = topic.config.idle_threshold().as_secs() / 3600;
    Ok((!idle.is_empty()).then(|| {
        let idle: Vec<String> = idle.iter().map(usize::to_string).collect();
        let message = format!(
            "partition {} of topic {} has received no writes for {hours}h. Kafka does not compact idle partitions, so erased records \
             there remain readable until the next write. Produce a record to every partition periodically",
            idle.join(", "),
            topic.name
        );
        Finding::new(Severity::Advice, message)
    }))
}

/// Reports topic settings and missing ACLs that prevent, delay or could undo an erasure.
fn topic_findings(rule: &TopicRule, topics: &[TopicMetadata]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for topic in topics {
        let name = &topic.name;
        if topic.config.unclean_leader_election && !rule.is_retention_only() {
            let message = format!(
                "Kafka topic {name} allows unclean leader election, so an out-of-sync replica can become the leader and restore erased \
                 records. Set unclean.leader.election.enable to false"
            );
            let about = format!("{name}:unclean.leader.election.enable");
            findings.push(Finding::new(Severity::Omission, message).with_object(about));
        }
        if topic.config.retains_tombstones_forever() && !rule.is_retention_only() {
            let message = format!(
                "Kafka topic {name} retains tombstones indefinitely, and their keys contain the identifiers of erased data subjects. \
                 Set a finite delete.retention.ms"
            );
            let about = format!("{name}:delete.retention.ms");
            findings.push(Finding::new(Severity::Omission, message).with_object(about));
        }
        if let Err(error) = validate_cleanup_policy(rule, topic) {
            findings.push(Finding::new(Severity::Blocking, error.detail));
        } else if !rule.is_retention_only()
            && let Some(error) = &topic.authorization_error
        {
            findings.push(Finding::new(Severity::Blocking, error.detail.clone()));
        } else if !rule.is_retention_only() && topic.config.compaction_bound().is_none() {
            let message = format!(
                "Kafka topic {name} has no upper bound on the time until compaction removes erased records. Set max.compaction.lag.ms. \
                 Without that setting or residueDays, letters give no date"
            );
            findings.push(Finding::new(Severity::Advice, message));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::topic_config::TopicConfig;
    use super::*;
    use domicile_api::rights_targets::{Topic as TopicSpec, TopicErasure};

    fn findings_with_setting(setting: &str, value: &str) -> Vec<Finding> {
        let mut settings = BTreeMap::from([
            ("cleanup.policy", "compact"),
            ("retention.ms", "604800000"),
            ("segment.ms", "604800000"),
            ("delete.retention.ms", "86400000"),
        ]);
        settings.insert(setting, value);
        let topic = TopicMetadata {
            name: "mails".into(),
            config: TopicConfig::parse(&settings, "mails").unwrap(),
            leaders: vec![0],
            out_of_sync_replicas: 0,
            authorization_error: None,
        };
        let spec = TopicSpec {
            name: "mails".into(),
            erased_by: TopicErasure::Tombstone,
            key: Some("{email}".into()),
        };
        topic_findings(&TopicRule::new(&spec).unwrap(), &[topic])
    }

    #[test]
    fn omission_names_are_stable() {
        let finding = findings_with_setting("unclean.leader.election.enable", "true").remove(0);
        assert_eq!(finding.name(), "mails:unclean.leader.election.enable");
        let finding = findings_with_setting("delete.retention.ms", "-1").remove(0);
        assert_eq!(finding.name(), "mails:delete.retention.ms");
    }
}
