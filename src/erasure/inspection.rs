//! Builds the connectors with which the kubectl plugin reads a database, as the user instead of a worker.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::connector::rule_error_to_finding;
use crate::discovery::{self, Draft, DraftError, DraftOptions};
use crate::dry_run::DryRun;
use crate::opt_out::SqlOptOuts;
use crate::target_check::{TargetChecker, TargetContext};
use crate::{
    Connector, ConnectorLimits, MySqlAddress, MySqlConnector, PostgreSqlConnector, Subject,
    apply_retention, withhold,
};
use domicile_requests::model::Finding;
use domicile_requests::workflow_file::{System, Target};
use domicile_shared::postgres::PgConnector;
use domicile_shared::target_error::{FailureReason, TargetError};

pub enum DatabaseAddress {
    PostgreSql(Arc<PgConnector>),
    MySql(MySqlAddress),
}

/// Returns timeouts that leave time to start a port-forward.
fn limits() -> ConnectorLimits {
    ConnectorLimits {
        connect: Duration::from_secs(30),
        ..ConnectorLimits::default()
    }
}

impl DatabaseAddress {
    #[must_use]
    pub fn connector(&self, target: &Target) -> Box<dyn Connector> {
        let (erase, retain) = (target.table_rules(), target.system.retain_rules());
        match self {
            Self::PostgreSql(address) => {
                let build = |rules: &[_]| {
                    PostgreSqlConnector::for_inspection(address.clone(), rules, limits())
                };
                let eraser =
                    build(erase).with_opt_outs(SqlOptOuts::new(target, build(&[]), limits()));
                apply_retention(eraser, erase, retain, build)
            }
            Self::MySql(address) => {
                let build = |rules: &[_]| {
                    MySqlConnector::new(target, rules, Path::new(""), limits())
                        .with_address(address.clone())
                };
                let eraser =
                    build(erase).with_opt_outs(SqlOptOuts::new(target, build(&[]), limits()));
                apply_retention(eraser, erase, retain, build)
            }
        }
    }

    pub async fn draft(&self, options: DraftOptions<'_>) -> Result<Draft, DraftError> {
        let target = Target {
            name: String::new(),
            regions: Vec::new(),
            settle_seconds: 0,
            residue_days: None,
            withhold: Vec::new(),
            disclose: Vec::new(),
            login: Default::default(),
            system: System::MySql {
                erase: Vec::new(),
                opt_out: Vec::new(),
                retain: Vec::new(),
                data_map: None,
                content_scan: None,
            },
        };
        discovery::draft(&*self.connector(&target), options).await
    }

    /// Counts the rows that erasing one data subject would change.
    pub async fn dry_run(
        &self,
        target: &Target,
        subject: Subject<'_>,
    ) -> Result<DryRun, TargetError> {
        let Self::PostgreSql(address) = self else {
            return Err(TargetError::new(
                FailureReason::Refused,
                "a dry run supports only PostgreSQL: use --check, or submit an access request",
            ));
        };
        let connector =
            PostgreSqlConnector::for_inspection(address.clone(), target.table_rules(), limits());
        connector
            .dry_run(subject, target.system.retain_rules())
            .await
    }

    /// Returns the findings that workers would report, except for those about their own privileges.
    pub async fn check(&self, context: TargetContext<'_>) -> Result<Vec<Finding>, TargetError> {
        let (target, connector) = (context.target, self.connector(context.target));
        // Fails if the database is unreachable, which is not a finding.
        connector.read_version().await?;
        let mut findings = match TargetChecker::default()
            .check(&*connector, context, None)
            .await
        {
            Ok(findings) => findings,
            Err(error) => return Ok(vec![rule_error_to_finding(error)?]),
        };
        let entries = withhold::all_entries(target);
        let catalog = connector
            .table_columns(&withhold::table_names(&entries))
            .await?;
        findings.extend(withhold::check(
            &entries,
            &withhold::Layout::Tables,
            &catalog,
        ));
        findings.sort_by_key(|finding| finding.severity);
        Ok(findings)
    }
}
