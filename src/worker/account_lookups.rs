//! Provides the lookups that find a data subject's account: `spec.resolve`, or those that the rules and keys of
//! a SQL target show.

use std::time::Duration;

use tokio::sync::Mutex;

use crate::clock::BootInstant;
use domicile_api::rights_targets::Resolution;
use domicile_connectors::accounts::derive_lookups;
use domicile_connectors::{Connector, FailureReason, TargetError};
use domicile_requests::workflow_file::{Target, Workflow};

/// Reading the schema takes much longer than a lookup.
const MAX_AGE: Duration = Duration::from_secs(60);

/// Keeps the derived lookups of one version of the workflow.
#[derive(Default)]
pub struct AccountLookups(Mutex<Option<(BootInstant, Vec<Resolution>)>>);

impl AccountLookups {
    /// Returns one lookup for each address. All have the same table and `yields`. The result is empty if
    /// `target` has no table of accounts.
    pub async fn read(
        &self,
        workflow: &Workflow,
        target: &Target,
        connector: &dyn Connector,
    ) -> Result<Vec<Resolution>, TargetError> {
        if let Some(resolution) = &workflow.resolve {
            return Ok(vec![resolution.clone()]);
        }
        let derived = workflow.derived_lookup.as_ref().ok_or_else(|| {
            let message = "the workflow no longer looks up accounts";
            TargetError::new(FailureReason::Refused, message)
        })?;
        let mut cached = self.0.lock().await;
        let now = BootInstant::now();
        if let Some((read_at, lookups)) = &*cached
            && now.duration_since(*read_at) < MAX_AGE
        {
            return Ok(lookups.clone());
        }
        let schema = connector.read_schema().await?;
        let lookups = derive_lookups(&schema, target.table_rules(), derived)?;
        *cached = Some((now, lookups.clone()));
        Ok(lookups)
    }
}
