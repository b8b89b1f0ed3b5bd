//! Tracks which of the user's PostgreSQL parameters are in effect.
//!
//! New parameters are validated before PostgreSQL starts with them. If PostgreSQL still fails to
//! start, the manager falls back to the last working set. `postgres::settings` renders the
//! configuration file.

use std::collections::{BTreeMap, BTreeSet};

use tracing::warn;

use super::Task;
use crate::postgres::jobs::{self, Tools, Tried};
use crate::postgres::volume::{self, Volume};
use crate::postgres::{log_size, settings};
use domicile_api::parameters::{LIBRARIES, fingerprint};

/// The file on the volume that stores the last working parameters.
const PARAMETERS_FACT: &str = "parameters.json";

/// The validation and fallback state of the user's parameters.
#[derive(Default)]
pub(super) struct Parameters {
    /// The parameters that PostgreSQL runs with, or will next start with.
    pub(super) in_use: BTreeMap<String, String>,
    /// The parameters that PostgreSQL was last started with.
    started_with: BTreeMap<String, String>,
    /// The validation that is in progress, if any.
    pub(super) trial: Option<Task<Tried>>,
    /// The result of the last validation.
    tried: Option<Tried>,
    /// PostgreSQL's startup error, if the manager has fallen back to the last working parameters.
    fallen_back: Option<String>,
    /// The fingerprint of the requested parameters that PostgreSQL has loaded, for the store's
    /// status. Empty after a fallback.
    read: String,
}

/// Reads the last working parameters from the volume. Returns `None` if the file is missing or
/// invalid.
fn recall(volume: &Volume) -> Option<BTreeMap<String, String>> {
    volume.recall(PARAMETERS_FACT).ok().flatten()
}

impl Parameters {
    /// Creates the initial state, in which no parameters have been validated.
    pub(super) fn recall(volume: &Volume) -> Self {
        Self {
            started_with: recall(volume).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Returns whether `requested` has been validated. PostgreSQL is not started until it has.
    pub(super) fn are_tried(&self, asked: &BTreeMap<String, String>) -> bool {
        self.tried.as_ref().is_some_and(|t| t.asked == *asked)
    }

    /// Starts validating `requested`, unless it is already validated or a validation is in
    /// progress.
    pub(super) fn begin_trial(&mut self, asked: &BTreeMap<String, String>, tools: Tools) {
        if self.trial.is_none() && !self.are_tried(asked) {
            let asked = asked.clone();
            self.trial = Some(Task::spawn(async move {
                jobs::try_parameters(&tools, asked).await
            }));
        }
    }

    /// Collects the result of a finished validation. Returns whether a new result was applied to
    /// `in_use`.
    pub(super) fn end_trial(&mut self) -> bool {
        let Some(trial) = self.trial.take_if(|t| t.result.is_some()) else {
            return false;
        };
        let Some(Ok(tried)) = trial.result else {
            return false;
        };
        self.in_use = tried.good.clone();
        self.fallen_back = None;
        self.tried = Some(tried);
        true
    }

    /// Records that PostgreSQL is being started with `in_use`.
    pub(super) fn note_start(&mut self) {
        self.started_with = self.in_use.clone();
    }

    /// Records that PostgreSQL has loaded `in_use`.
    pub(super) fn note_read(&mut self) {
        self.read = match &self.tried {
            Some(tried) if self.fallen_back.is_none() => fingerprint(&tried.asked),
            _ => String::new(),
        };
    }

    pub(super) fn read(&self) -> &str {
        &self.read
    }

    /// Returns whether a restart would apply the `pending` parameters. It would not if PostgreSQL
    /// was already started with the same values.
    pub(super) fn wait_for_restart(&self, pending: &[String]) -> bool {
        !pending.is_empty() && self.in_use != self.started_with
    }

    /// Saves the parameters that PostgreSQL started with to the volume, as the fallback for later
    /// changes.
    pub(super) fn keep_working(&self, volume: &Volume) {
        if recall(volume).as_ref() == Some(&self.started_with) {
            return;
        }
        let (root, parameters) = (volume.root().to_owned(), self.started_with.clone());
        tokio::task::spawn_blocking(move || {
            if let Err(e) = volume::remember(&root, PARAMETERS_FACT, &parameters) {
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
    pub(super) fn doubt(&mut self, volume: &Volume, why: &str) {
        if self.fallen_back.take().is_some() {
            if let Some(tried) = &self.tried {
                self.in_use = tried.good.clone();
            }
            return;
        }
        let last = recall(volume).unwrap_or_default();
        if last != self.in_use {
            warn!(
                "PostgreSQL failed to start with the requested parameters; falling back to the last working ones"
            );
            self.in_use = last;
            self.fallen_back = Some(why.to_owned());
        }
    }

    /// Describes the parameters that are not applied and need user action. `minimums` holds the
    /// primary's values that a standby must match.
    pub(super) fn troubles(&self, floors: &BTreeMap<String, u64>) -> Vec<String> {
        let mut troubles = Vec::new();
        if let Some(why) = &self.fallen_back {
            troubles.push(format!(
                "PostgreSQL failed to start with the requested parameters and is using the last working ones: {why}"
            ));
        }
        let refused = self.tried.as_ref().map(|tried| &tried.refused);
        if let Some(refused) = refused.filter(|refused| !refused.is_empty()) {
            troubles.push(format!(
                "PostgreSQL rejected these parameters, so they are not applied: {}",
                refused.join(", ")
            ));
        }
        let missing = self.tried.as_ref().map(|tried| &tried.missing);
        if let Some(missing) = missing.filter(|missing| !missing.is_empty()) {
            troubles.push(format!(
                "these libraries are missing from the image and are not loaded: {}; set postgres.image to an image that includes them, \
                 or remove them from postgres.libraries",
                missing.join(", ")
            ));
        }
        for (name, floor) in settings::floors(&self.in_use, floors) {
            if self.in_use.contains_key(name) {
                troubles.push(format!(
                    "{name} stays at {floor}: it can be raised but not lowered, because a standby cannot start with a lower value than \
                     its primary had"
                ));
            }
        }
        troubles
    }

    /// Counts the parameters that are not applied, including those `pending` a restart.
    pub(super) fn not_in_force(&self, floors: &BTreeMap<String, u64>, pending: &[String]) -> usize {
        let mut names: BTreeSet<&str> = pending.iter().map(String::as_str).collect();
        if let Some(tried) = &self.tried {
            names.extend(tried.refused.iter().map(String::as_str));
            names.extend((!tried.missing.is_empty()).then_some(LIBRARIES));
            let asked = tried.good.keys().chain(self.in_use.keys());
            let other = |name: &&String| tried.good.get(*name) != self.in_use.get(*name);
            names.extend(asked.filter(other).map(String::as_str));
        }
        let raised = settings::floors(&self.in_use, floors);
        names.extend(
            raised
                .into_keys()
                .filter(|name| self.in_use.contains_key(*name)),
        );
        names.len()
    }

    /// Describes the parameters that are ignored or capped.
    pub(super) fn notes(&self, volume: log_size::VolumeRoom) -> Vec<String> {
        let mut notes = Vec::new();
        let reserved = self.tried.as_ref().map(|tried| &tried.reserved);
        if let Some(reserved) = reserved.filter(|reserved| !reserved.is_empty()) {
            notes.push(format!(
                "these parameters are managed by Domicile and are ignored: {}",
                reserved.join(", ")
            ));
        }
        for (name, fits) in volume.limited(&self.in_use) {
            let asked = self.in_use.get(name).map_or("", String::as_str);
            notes.push(format!(
                "{name} is limited to {fits}MB instead of {asked} because the volume is too small for that much WAL; increase \
                 spec.storage.size or lower the parameter"
            ));
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(parameters: &[(&str, &str)]) -> BTreeMap<String, String> {
        let all = parameters.iter();
        all.map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect()
    }

    #[test]
    fn who_asks_for_more_log_than_fits_is_told_what_to_raise() {
        let parameters = Parameters {
            in_use: set(&[("max_wal_size", "4GB")]),
            ..Parameters::default()
        };
        let volume = |gibibytes: u64| log_size::VolumeRoom {
            bytes: gibibytes << 30,
            fits: None,
        };
        let notes = parameters.notes(volume(1));
        let [note] = notes.as_slice() else {
            panic!("{notes:?}")
        };
        assert!(
            note.starts_with("max_wal_size is limited to 256MB instead of 4GB"),
            "{note}"
        );
        assert!(note.contains("spec.storage.size"), "{note}");
        assert!(parameters.notes(volume(16)).is_empty());
    }

    #[test]
    fn parameters_are_blamed_only_if_postgresql_starts_without_them() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        let (last, asked) = (set(&[("work_mem", "8MB")]), set(&[("huge_pages", "on")]));
        volume::remember(dir.path(), PARAMETERS_FACT, &last).unwrap();
        let mut parameters = Parameters::recall(&volume);
        parameters.in_use = asked.clone();
        parameters.tried = Some(Tried {
            asked: asked.clone(),
            good: asked.clone(),
            ..Tried::default()
        });
        parameters.note_start();
        parameters.note_read();
        assert_eq!(parameters.read(), fingerprint(&asked));

        parameters.doubt(&volume, "no memory");
        assert_eq!(parameters.in_use, last);
        parameters.note_start();
        parameters.note_read();
        assert_eq!(parameters.read(), "", "the requested parameters are not loaded");
        let idle = |pending: &[String]| parameters.not_in_force(&BTreeMap::new(), pending);
        // `work_mem` and `huge_pages` differ from the request. `work_mem` is also pending a
        // restart, but counts only once.
        assert_eq!(
            idle(&["work_mem".to_owned(), "max_connections".to_owned()]),
            3
        );
        let troubles = parameters.troubles(&BTreeMap::new());
        assert!(troubles[0].ends_with("no memory"), "{troubles:?}");
        // PostgreSQL was started with these parameters, so a restart would change nothing.
        assert!(!parameters.wait_for_restart(&["shared_buffers".to_owned()]));

        parameters.doubt(&volume, "no disk");
        assert_eq!(parameters.in_use, asked);
        assert!(parameters.troubles(&BTreeMap::new()).is_empty());
        assert_eq!(parameters.not_in_force(&BTreeMap::new(), &[]), 0);
        assert!(parameters.wait_for_restart(&["huge_pages".to_owned()]));
        assert!(!parameters.wait_for_restart(&[]));
    }
}
