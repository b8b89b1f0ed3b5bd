//! Tracks, for the instance manager, which of the user's PostgreSQL parameters (`spec.postgres`)
//! are in effect.
//!
//! New parameters are validated before PostgreSQL starts with them. If PostgreSQL still fails to
//! start, the manager falls back to the last working set. `postgres::settings` renders the
//! configuration file.

use std::collections::{BTreeMap, BTreeSet};

use tracing::warn;

use super::BackgroundTask;
use crate::postgres::jobs::{self, JobContext, ValidatedParameters};
use crate::postgres::volume::{self, Volume};
use crate::postgres::{settings, wal_size};
use domicile_api::parameters::{LIBRARIES, fingerprint};

/// The file on the volume that stores the last working parameters.
const PARAMETERS_FILE: &str = "parameters.json";

/// The validation and fallback state of the user's parameters.
#[derive(Default)]
pub(super) struct ParameterState {
    /// The parameters that PostgreSQL runs with, or will next start with.
    pub(super) in_use: BTreeMap<String, String>,
    /// The parameters that PostgreSQL was last started with.
    started_with: BTreeMap<String, String>,
    /// The values that replaced those of `started_with` to match the primary.
    started_raised: BTreeMap<&'static str, u64>,
    /// Whether the configuration that PostgreSQL has loaded has such values.
    is_decrease_pending: bool,
    /// Why the restart as a primary with the lowered parameters failed. It is not repeated, because
    /// each attempt is an outage.
    pub(super) failed_decrease: Option<String>,
    /// Why the primary does not attempt that restart.
    pub(super) decrease_blocker: Option<String>,
    /// The validation that is in progress, if any.
    pub(super) validation_task: Option<BackgroundTask<ValidatedParameters>>,
    /// The validation loads no library, so only the running server finds these mistakes.
    pub(super) rejected_by_libraries: Vec<String>,
    /// The result of the last validation.
    validated: Option<ValidatedParameters>,
    /// PostgreSQL's startup error, if the manager has fallen back to the last working parameters.
    fallback_reason: Option<String>,
    /// The fingerprint of the requested parameters that PostgreSQL has loaded, for the store's
    /// status. Empty after a fallback.
    loaded_fingerprint: String,
}

/// Reads the last working parameters from the volume. Returns `None` if the file is missing or
/// invalid.
fn load_last_working(volume: &Volume) -> Option<BTreeMap<String, String>> {
    volume.read_state(PARAMETERS_FILE).ok().flatten()
}

impl ParameterState {
    /// Creates the initial state, in which no parameters have been validated.
    pub(super) fn load(volume: &Volume) -> Self {
        Self {
            started_with: load_last_working(volume).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Returns whether `requested` has been validated. PostgreSQL is not started until it has.
    pub(super) fn is_validated(&self, requested: &BTreeMap<String, String>) -> bool {
        self.validated
            .as_ref()
            .is_some_and(|t| t.requested == *requested)
    }

    /// Requires another validation, because the major version has changed.
    pub(super) fn discard_validation(&mut self) {
        (self.validated, self.validation_task) = (None, None);
    }

    /// Starts validating `requested`, unless it is already validated or a validation is in
    /// progress.
    pub(super) fn start_validation(
        &mut self,
        requested: &BTreeMap<String, String>,
        job_context: JobContext,
    ) {
        if self.validation_task.is_none() && !self.is_validated(requested) {
            let requested = requested.clone();
            self.validation_task = Some(BackgroundTask::spawn(async move {
                jobs::validate_parameters(&job_context, requested).await
            }));
        }
    }

    /// Collects the result of a finished validation. Returns whether a new result was applied to
    /// `in_use`.
    pub(super) fn finish_validation(&mut self) -> bool {
        let Some(task) = self.validation_task.take_if(|t| t.result.is_some()) else {
            return false;
        };
        let Some(Ok(validated)) = task.result else {
            return false;
        };
        self.in_use = validated.accepted.clone();
        self.fallback_reason = None;
        self.failed_decrease = None;
        self.decrease_blocker = None;
        self.validated = Some(validated);
        true
    }

    /// Records that PostgreSQL is being started with `in_use`.
    pub(super) fn record_start(&mut self, minimums: &BTreeMap<String, u64>) {
        self.started_with = self.in_use.clone();
        self.started_raised = settings::raised_parameters(&self.in_use, minimums);
        self.decrease_blocker = None;
    }

    /// Records that PostgreSQL has loaded `in_use`.
    pub(super) fn record_loaded(&mut self, minimums: &BTreeMap<String, u64>) {
        self.is_decrease_pending = !settings::raised_parameters(&self.in_use, minimums).is_empty();
        self.loaded_fingerprint = match &self.validated {
            Some(validated) if self.fallback_reason.is_none() => fingerprint(&validated.requested),
            _ => String::new(),
        };
    }

    pub(super) fn loaded_fingerprint(&self) -> &str {
        &self.loaded_fingerprint
    }

    /// Returns whether a restart would apply the `pending` parameters. It would not if PostgreSQL
    /// was already started with the same values.
    pub(super) fn needs_restart(
        &self,
        pending: &[String],
        minimums: &BTreeMap<String, u64>,
    ) -> bool {
        !pending.is_empty()
            && (self.has_changed_since_start()
                || settings::raised_parameters(&self.in_use, minimums) != self.started_raised)
    }

    pub(super) fn has_changed_since_start(&self) -> bool {
        self.in_use != self.started_with
    }

    /// Returns whether PostgreSQL was started with a value below one of the primary's `minimums`.
    pub(super) fn runs_below(&self, minimums: &BTreeMap<String, u64>) -> bool {
        let raised = settings::raised_parameters(&self.started_with, minimums);
        let mut raised = raised.iter();
        raised.any(|(name, minimum)| self.started_raised.get(name) < Some(minimum))
    }

    pub(super) fn is_decrease_pending(&self) -> bool {
        self.is_decrease_pending
    }

    /// Returns whether the primary may restart to lower parameters. A mistyped value is skipped,
    /// and must not lower its parameter to the default.
    pub(super) fn allows_decrease(&self) -> bool {
        let is_valid = |v: &ValidatedParameters| v.rejected.is_empty() && v.lockouts.is_empty();
        self.validated.as_ref().is_some_and(is_valid)
            && self.fallback_reason.is_none()
            && self.failed_decrease.is_none()
    }

    /// Saves the parameters that PostgreSQL started with to the volume, as the fallback for later
    /// changes.
    pub(super) fn save_last_working(&self, volume: &Volume) {
        if load_last_working(volume).as_ref() == Some(&self.started_with) {
            return;
        }
        let (root, parameters) = (volume.root().to_owned(), self.started_with.clone());
        tokio::task::spawn_blocking(move || {
            if let Err(e) = volume::write_state(&root, PARAMETERS_FILE, &parameters) {
                warn!(
                    error = format!("{e:#}"),
                    "failed to save the last working PostgreSQL parameters"
                );
            }
        });
    }

    /// Switches between the requested and the last working parameters after repeated startup
    /// failures.
    ///
    /// The first call falls back to the last working parameters. If PostgreSQL fails with those
    /// too, the requested parameters were not the cause, and the next call restores them.
    pub(super) fn toggle_fallback(&mut self, volume: &Volume, reason: &str) {
        if self.fallback_reason.take().is_some() {
            if let Some(validated) = &self.validated {
                self.in_use = validated.accepted.clone();
            }
            return;
        }
        let last_working = load_last_working(volume).unwrap_or_default();
        if last_working != self.in_use {
            warn!(
                "PostgreSQL failed to start with the requested parameters; falling back to the last working ones"
            );
            self.in_use = last_working;
            self.fallback_reason = Some(reason.to_owned());
        }
    }

    fn rejected(&self) -> impl Iterator<Item = &str> {
        let at_run_time = self
            .rejected_by_libraries
            .iter()
            .filter(|name| self.in_use.contains_key(*name));
        self.validated
            .iter()
            .flat_map(|validated| &validated.rejected)
            .chain(at_run_time)
            .map(String::as_str)
    }

    /// Describes the parameters that are not applied and need user action.
    pub(super) fn errors(&self) -> Vec<String> {
        let mut errors = Vec::new();
        if let Some(reason) = &self.fallback_reason {
            errors.push(format!(
                "PostgreSQL failed to start with the requested parameters and is using the last working ones: {reason}"
            ));
        }
        let rejected = Vec::from_iter(self.rejected());
        if !rejected.is_empty() {
            errors.push(format!(
                "PostgreSQL rejected these parameters, so they are not applied: {}",
                rejected.join(", ")
            ));
        }
        let missing = self
            .validated
            .as_ref()
            .map(|validated| &validated.missing_libraries);
        if let Some(missing) = missing.filter(|missing| !missing.is_empty()) {
            errors.push(format!(
                "these libraries are missing from the image and are not loaded: {}; set postgres.image to an image that includes them, \
                 or remove them from postgres.libraries",
                missing.join(", ")
            ));
        }
        for (name, reason) in self.validated.iter().flat_map(|v| &v.lockouts) {
            errors.push(format!("{name} is not applied, because {reason}"));
        }
        if let Some(reason) = self
            .failed_decrease
            .as_ref()
            .filter(|_| self.is_decrease_pending)
        {
            errors.push(format!("PostgreSQL failed to restart with the lowered parameters and is using the previous values: {reason}"));
        }
        errors.extend(self.decrease_blocker.clone());
        errors
    }

    /// Counts the parameters that are not applied, including those `pending` a restart.
    pub(super) fn count_not_applied(
        &self,
        minimums: &BTreeMap<String, u64>,
        pending: &[String],
    ) -> usize {
        let mut names: BTreeSet<&str> = pending.iter().map(String::as_str).collect();
        if let Some(validated) = &self.validated {
            names.extend(self.rejected());
            names.extend(validated.lockouts.keys().copied());
            names.extend((!validated.missing_libraries.is_empty()).then_some(LIBRARIES));
            let all_names = validated.accepted.keys().chain(self.in_use.keys());
            let differs = |name: &&String| validated.accepted.get(*name) != self.in_use.get(*name);
            names.extend(all_names.filter(differs).map(String::as_str));
        }
        names.extend(settings::raised_parameters(&self.in_use, minimums).into_keys());
        names.len()
    }

    /// Describes the parameters that are ignored or capped.
    pub(super) fn warnings(&self, volume: wal_size::WalBudget) -> Vec<String> {
        let mut warnings = Vec::new();
        let reserved = self.validated.as_ref().map(|validated| &validated.reserved);
        if let Some(reserved) = reserved.filter(|reserved| !reserved.is_empty()) {
            warnings.push(format!(
                "these parameters are managed by Domicile and are ignored: {}",
                reserved.join(", ")
            ));
        }
        for (name, limit) in volume.capped_parameters(&self.in_use) {
            let requested = self.in_use.get(name).map_or("", String::as_str);
            warnings.push(format!(
                "{name} is limited to {limit}MB instead of {requested} because the volume is too small for that much WAL; increase \
                 spec.storage.size or lower the parameter"
            ));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameter_map(parameters: &[(&str, &str)]) -> BTreeMap<String, String> {
        let pairs = parameters.iter();
        pairs
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect()
    }

    #[test]
    fn warns_when_max_wal_size_exceeds_volume_limit() {
        let parameters = ParameterState {
            in_use: parameter_map(&[("max_wal_size", "4GB")]),
            ..ParameterState::default()
        };
        let volume = |gibibytes: u64| wal_size::WalBudget {
            volume_bytes: gibibytes << 30,
            capacity: None,
        };
        let warnings = parameters.warnings(volume(1));
        let [warning] = warnings.as_slice() else {
            panic!("{warnings:?}")
        };
        assert!(
            warning.starts_with("max_wal_size is limited to 256MB instead of 4GB"),
            "{warning}"
        );
        assert!(warning.contains("spec.storage.size"), "{warning}");
        assert!(parameters.warnings(volume(16)).is_empty());
    }

    #[test]
    fn standby_restarts_when_primary_changes_its_minimums() {
        let minimums = |connections: u64| [("max_connections".to_owned(), connections)].into();
        let pending = ["max_connections".to_owned()];
        let mut parameters = ParameterState::default();
        parameters.record_start(&minimums(200));
        parameters.record_loaded(&minimums(200));
        assert!(parameters.is_decrease_pending());
        assert!(!parameters.needs_restart(&pending, &minimums(200)));
        assert!(parameters.needs_restart(&pending, &minimums(100)));
        let runs_below = [100, 200, 201].map(|n| parameters.runs_below(&minimums(n)));
        assert_eq!(runs_below, [false, false, true]);
    }

    #[test]
    fn falls_back_to_last_working_parameters_then_retries_requested() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        let (last_working, requested) = (
            parameter_map(&[("work_mem", "8MB")]),
            parameter_map(&[("huge_pages", "on")]),
        );
        volume::write_state(dir.path(), PARAMETERS_FILE, &last_working).unwrap();
        let mut parameters = ParameterState::load(&volume);
        parameters.in_use = requested.clone();
        parameters.validated = Some(ValidatedParameters {
            requested: requested.clone(),
            accepted: requested.clone(),
            ..ValidatedParameters::default()
        });
        parameters.record_start(&BTreeMap::new());
        parameters.record_loaded(&BTreeMap::new());
        assert_eq!(parameters.loaded_fingerprint(), fingerprint(&requested));

        parameters.toggle_fallback(&volume, "no memory");
        assert_eq!(parameters.in_use, last_working);
        parameters.record_start(&BTreeMap::new());
        parameters.record_loaded(&BTreeMap::new());
        assert_eq!(
            parameters.loaded_fingerprint(),
            "",
            "the requested parameters are not loaded"
        );
        let not_applied =
            |pending: &[String]| parameters.count_not_applied(&BTreeMap::new(), pending);
        // `work_mem` and `huge_pages` differ from the request. `work_mem` is also pending a
        // restart, but counts only once.
        assert_eq!(
            not_applied(&["work_mem".to_owned(), "max_connections".to_owned()]),
            3
        );
        let errors = parameters.errors();
        assert!(errors[0].ends_with("no memory"), "{errors:?}");
        // PostgreSQL was started with these parameters, so a restart would change nothing.
        assert!(!parameters.needs_restart(&["shared_buffers".to_owned()], &BTreeMap::new()));

        parameters.toggle_fallback(&volume, "no disk");
        assert_eq!(parameters.in_use, requested);
        assert!(parameters.errors().is_empty());
        assert_eq!(parameters.count_not_applied(&BTreeMap::new(), &[]), 0);
        assert!(parameters.needs_restart(&["huge_pages".to_owned()], &BTreeMap::new()));
        assert!(!parameters.needs_restart(&[], &BTreeMap::new()));
    }
}
