//! Injects seeded, overlapping faults into stores that no human touches. Checks that no
//! acknowledged commit is lost, that no forbidden instance serves, and that a store recovers
//! whenever it can.
//!
//! - `plan`: the faults, and the generator that derives a plan from a seed
//! - `oracle`: decides what a store must do under the active faults
//! - `runner`: carries out a plan through a `driver`, and checks the store
//! - `writer`: the application
//! - `volume`: reads an instance's election state, and fills its volume
//! - `local` and `testbed`: the drivers, and their tests
//! - `campaign`: runs many seeds, and `summary` reports on them

mod campaign;
mod driver;
mod local;
mod oracle;
mod plan;
mod runner;
mod summary;
mod testbed;
mod volume;
mod writer;
