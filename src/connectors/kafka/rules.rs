//! Checks a Kafka target's topics, their configuration and the user's ACLs, and reports findings.
//! Writes nothing.

use super::cluster::{Cluster, Topic};
use super::reading::quiet;
use super::topics::Rule;
use super::{Kafka, fits, keep};
use crate::legacy_text;
use domicile_erasure::connector::DEFAULT_RESIDUE_DAYS;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Finding, Severity};

impl Kafka {
    /// Checks each topic separately, so that a missing or forbidden topic does not hide the
    /// findings of the others.
    pub(super) async fn look_at_rules(&self) -> Result<Vec<Finding>, TargetError> {
        let mut cluster = self.cluster(&self.prober).await?;
        let mut findings = Vec::new();
        for rule in &self.rules {
            let topics = cluster.topics(&[&rule.topic]).await;
            match topics {
                Ok(topics) => {
                    findings.extend(of_topics(rule, &topics));
                    for topic in topics.iter().filter(|_| !rule.only_expires()) {
                        findings.extend(look_for_quiet(&mut cluster, topic).await?);
                    }
                }
                Err(e) if matches!(e.reason, FailureReason::Missing | FailureReason::Refused) => {
                    findings.push(Finding::new(Severity::Blocking, e.detail));
                }
                Err(failure) => return Err(failure),
            }
        }
        keep(&self.prober, cluster);
        Ok(findings)
    }
}

/// Reports idle partitions, which Kafka does not compact.
async fn look_for_quiet(cluster: &mut Cluster, topic: &Topic) -> Result<Option<Finding>, TargetError> {
    let quiet = quiet(cluster, topic, topic.settings.quiet_after()).await?;
    let hours = topic.settings.quiet_after().as_secs() / 3600;
    Ok((!quiet.is_empty()).then(|| {
        let quiet: Vec<String> = quiet.iter().map(usize::to_string).collect();
        let words = format!(
            "partition {} of topic {} has received no writes for {hours}h. Kafka does not compact idle partitions, so erased records \
             there remain readable until the next write. Produce a record to every partition periodically",
            quiet.join(", "),
            topic.name
        );
        Finding::new(Severity::Advice, words)
    }))
}

fn of_topics(rule: &Rule, topics: &[Topic]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for topic in topics {
        let name = &topic.name;
        if topic.settings.forgetful && !rule.only_expires() {
            let words = format!(
                "Kafka topic {name} allows unclean leader election, so an out-of-sync replica can become the leader and restore erased \
                 records. Set unclean.leader.election.enable to false"
            );
            let about = format!("{name}:unclean.leader.election.enable");
            let finding = Finding::new(Severity::Omission, words).with_object(about);
            findings.push(finding.with_legacy_detail(legacy_text::unclean_leader_election(name)));
        }
        if topic.settings.keeps_tombstones() && !rule.only_expires() {
            let words = format!(
                "Kafka topic {name} retains tombstones indefinitely, and their keys contain the identifiers of erased data subjects. \
                 Set a finite delete.retention.ms"
            );
            let about = format!("{name}:delete.retention.ms");
            let finding = Finding::new(Severity::Omission, words).with_object(about);
            findings.push(finding.with_legacy_detail(legacy_text::retained_tombstones(name)));
        }
        if let Err(failure) = fits(rule, topic) {
            findings.push(Finding::new(Severity::Blocking, failure.detail));
        } else if !rule.only_expires() && !topic.allowed {
            let words = format!(
                "the Kafka user is not authorized to read and write topic {name}; grant the ACLs listed in docs/targets/kafka.md"
            );
            findings.push(Finding::new(Severity::Blocking, words));
        } else if !rule.only_expires() && topic.settings.cleaned().is_none() {
            let words = format!(
                "Kafka topic {name} has no upper bound on the time until compaction removes erased records. Set max.compaction.lag.ms. \
                 Without that setting, Domicile assumes that erased records remain for the target's residueDays ({DEFAULT_RESIDUE_DAYS} days by \
                 default)"
            );
            findings.push(Finding::new(Severity::Advice, words));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::settings::Settings;
    use super::*;
    use domicile_api::rights_targets::{Topic as TopicSpec, TopicErasure};

    fn findings(setting: &str, value: &str) -> Vec<Finding> {
        let mut settings = BTreeMap::from([
            ("cleanup.policy", "compact"),
            ("retention.ms", "604800000"),
            ("segment.ms", "604800000"),
            ("delete.retention.ms", "86400000"),
        ]);
        settings.insert(setting, value);
        let topic = Topic {
            name: "mails".into(),
            settings: Settings::understand(&settings, "mails").unwrap(),
            leaders: vec![0],
            behind: 0,
            allowed: true,
        };
        let spec = TopicSpec {
            name: "mails".into(),
            erased_by: TopicErasure::Tombstone,
            key: Some("{email}".into()),
        };
        of_topics(&Rule::new(&spec).unwrap(), &[topic])
    }

    #[test]
    fn omissions_accepted_by_their_earlier_text_stay_accepted() {
        let finding = findings("unclean.leader.election.enable", "true").remove(0);
        let earlier = "a replica of topic mails may take over that lacks the last records, and bring erased people back: set \
            unclean.leader.election.enable to false";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
        let finding = findings("delete.retention.ms", "-1").remove(0);
        let earlier = "topic mails keeps tombstones for ever, and with them the keys of who was erased: set delete.retention.ms";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
    }
}
