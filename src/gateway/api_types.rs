//! Defines the JSON request and response bodies of the gateway's HTTPS API for privacy requests,
//! and their conversions from the types of the ledger.
//!
//! A request has one step per target. A target's rules select the data subject's data in it, and an
//! omission is data that no rule covers. The doc comments of `ToSchema` types are published in the
//! OpenAPI document.
//!
//! Field names are a stable public interface, independent of the ledger's types. These responses never
//! contain a data subject's identifier or a hash of one.

mod actions;
mod blockers;
mod bulk;
mod counts;
pub mod legal_holds;
mod list;
mod notices;
mod outcome;
mod request;
mod step;

pub use actions::*;
pub use blockers::*;
pub use bulk::*;
pub use counts::*;
pub use list::*;
pub use notices::*;
pub use outcome::*;
pub use request::*;
pub use step::*;
