//! Drives a single node through event sequences that the simulation rarely produces.

mod candidates;
mod fixtures;
mod recovery;
mod sole_voter;
mod switchover;
mod voters;
