//! Tests that can run concurrently, because they change neither nodes nor the operator, and assert
//! on outcomes rather than timing.

// Tests start in alphabetical order. This module comes first, because one of its tests waits for 24
// minutes while the others run.
mod autoexpansion;
mod backups;
mod certificates;
mod content_scan;
mod declared;
mod erasure_outcomes;
mod external;
mod gitops;
mod import;
mod lifecycle;
mod major_upgrade;
mod parameters;
mod pooler;
pub mod rights;
pub(crate) mod scaling;
