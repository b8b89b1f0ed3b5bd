//! Drives a single node through event sequences that the simulation rarely produces.

mod candidates;
mod hand_over;
mod instances;
mod voters;
