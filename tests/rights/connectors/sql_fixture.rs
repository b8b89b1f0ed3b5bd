//! One interface to a PostgreSQL and a MariaDB server, for the features that both share.

use domicile::api::rights_targets::Resolution;
use domicile::connectors::target_check::{TargetChecker, TargetContext};
use domicile::connectors::{Connector, ConnectorLimits};
use domicile::requests::model::{Finding, Severity};
use domicile::requests::workflow_file::Target;
use serde_json::{Value, json};

use super::mysql::{self, MariaDbFixture};
use super::postgres::{self, PostgresFixture, postgres_with_schema};

pub enum SqlFixture {
    PostgreSql(Box<PostgresFixture>),
    MariaDb(Box<MariaDbFixture>),
}

impl SqlFixture {
    pub async fn postgresql(schema: &str) -> Self {
        Self::PostgreSql(postgres_with_schema(schema).await.into())
    }

    pub async fn mariadb(schema: &str) -> Self {
        Self::MariaDb(MariaDbFixture::with_schema(&[], schema).await.into())
    }

    pub async fn both(schema: &str) -> [Self; 2] {
        tokio::join!(Self::postgresql(schema), Self::mariadb(schema)).into()
    }

    pub async fn execute(&self, sql: &str) {
        match self {
            Self::PostgreSql(fixture) => fixture.server.execute(sql).await,
            Self::MariaDb(fixture) => fixture.server.execute(sql).await,
        }
    }

    pub async fn query_value(&self, sql: &str) -> String {
        match self {
            Self::PostgreSql(fixture) => fixture.server.query_value(sql).await,
            Self::MariaDb(fixture) => fixture.server.query_column(sql).await.concat(),
        }
    }

    /// Returns a target with the fields in `rules`, which is YAML, and the `resolve` among them.
    pub fn target(&self, rules: &str) -> (Target, Option<Resolution>) {
        let mut target = json!(match self {
            Self::PostgreSql(fixture) => postgres::target(
                "shop",
                Some(fixture.database(&[&fixture.server.address])),
                Vec::new()
            ),
            Self::MariaDb(_) => mysql::target("shop", Vec::new()),
        });
        let rules: Value = serde_yaml::from_str(rules).unwrap();
        json_patch::merge(&mut target["system"], &rules);
        (
            serde_json::from_value(target).unwrap(),
            serde_json::from_value(rules["resolve"].clone()).unwrap(),
        )
    }

    pub fn connector(&self, target: &Target) -> Box<dyn Connector> {
        match self {
            Self::PostgreSql(fixture) => {
                fixture.connector_for_target(target, ConnectorLimits::default())
            }
            Self::MariaDb(fixture) => fixture.connector_for_target(target),
        }
    }

    /// Returns a worker's findings.
    pub async fn check(&self, context: TargetContext<'_>) -> Vec<Finding> {
        TargetChecker::default()
            .check(&*self.connector(context.target), context, None)
            .await
            .unwrap()
    }

    /// Returns the findings for `rules`, as [`summarize`] formats them.
    pub async fn findings(&self, rules: &str) -> String {
        let (target, resolution) = self.target(rules);
        summarize(
            &self
                .check(TargetContext {
                    target: &target,
                    resolution: resolution.as_ref(),
                    all_targets: &[],
                })
                .await,
        )
    }
}

/// Lists the names of all findings but advice. `!` marks one that blocks erasures, `?` a suspicion, and `=`
/// precedes the reason of a declared one.
pub fn summarize(findings: &[Finding]) -> String {
    let relevant = findings
        .iter()
        .filter(|f| f.severity != Severity::Advice || f.suspected);
    let mut names = Vec::from_iter(relevant.map(|finding| match &finding.declared {
        Some(declared) => format!("{}={}", finding.name(), declared.reason),
        None if finding.blocks_erasure => format!("{}!", finding.name()),
        None if finding.suspected => format!("{}?", finding.name()),
        None => finding.name().to_owned(),
    }));
    names.sort();
    names.join(" ")
}
