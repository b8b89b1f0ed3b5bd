//! One interface to a PostgreSQL and a MariaDB server, for the features that both share.

use std::fs::File;
use std::process::Command;

use domicile::api::rights_targets::Resolution;
use domicile::connectors::target_check::{TargetChecker, TargetContext};
use domicile::connectors::{Connector, ConnectorLimits};
use domicile::requests::model::{Finding, Severity};
use domicile::requests::workflow_file::Target;
use serde_json::{Value, json};

use super::mysql::{self, MariaDbFixture};
use super::postgres::{self, PostgresFixture, postgres_with_schema};
use crate::postgres_server::PORT;
use crate::servers::{domicile_binary, temp_dir};

pub enum SqlFixture {
    PostgreSql(Box<PostgresFixture>),
    MariaDb(Box<MariaDbFixture>),
}

impl SqlFixture {
    pub async fn postgresql(schema: &str) -> Self {
        let login = "CREATE ROLE eraser LOGIN PASSWORD 'secret' IN ROLE pg_read_all_data, pg_write_all_data";
        Self::PostgreSql(
            postgres_with_schema(&format!("{login}; {schema}"))
                .await
                .into(),
        )
    }

    pub fn as_postgresql(&self) -> &PostgresFixture {
        let Self::PostgreSql(fixture) = self else {
            panic!("not a PostgreSQL server")
        };
        fixture
    }

    pub fn url(&self) -> String {
        match self {
            Self::PostgreSql(fixture) => format!(
                "postgresql://eraser:secret@{}:{PORT}/app",
                fixture.server.address
            ),
            Self::MariaDb(fixture) => {
                std::fs::read_to_string(fixture.credentials.path().join("shop/url")).unwrap()
            }
        }
    }

    pub fn ca(&self) -> &str {
        match self {
            Self::PostgreSql(fixture) => &fixture.ca.pem,
            Self::MariaDb(fixture) => &fixture.ca.pem,
        }
    }

    /// Runs `discover`, and returns its output. If it fails, that includes the standard error.
    pub fn discover(&self, arguments: &str, input: &str) -> Result<String, String> {
        let dir = temp_dir();
        for (name, content) in [("ca.crt", self.ca()), ("input", input)] {
            std::fs::write(dir.path().join(name), content).unwrap();
        }
        let output = Command::new(domicile_binary())
            .args(["discover", "--url-env=DB", "--ca-file=ca.crt"])
            .args(arguments.split(' '))
            .current_dir(&dir)
            .env_clear()
            .env("DB", self.url())
            .stdin(File::open(dir.path().join("input")).unwrap())
            .output()
            .unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        if output.status.success() {
            Ok(stdout)
        } else {
            Err(stdout + &stderr)
        }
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

/// Returns the rules, the map, the identifiers and the lookup of a draft, for [`SqlFixture::target`].
pub fn to_settings(draft: &str) -> Value {
    let documents: Vec<Value> = serde_yaml::from_multiple(draft).unwrap();
    let spec = &documents.last().unwrap()["spec"];
    let inline = ["postgresql", "mysql"]
        .iter()
        .find_map(|engine| spec["targets"][0].get(engine))
        .unwrap();
    let mut settings = documents[0]["data"]["rules.yaml"]
        .as_str()
        .map_or(inline.clone(), |file| serde_yaml::from_str(file).unwrap());
    json_patch::merge(
        &mut settings,
        &json!({"identifiers": spec["identifiers"], "resolve": spec["resolve"]}),
    );
    if let Some(lookup) = settings.get_mut("resolve") {
        lookup["target"] = json!("shop");
    }
    settings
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
