//! Defines the interface of connectors, the drivers that erase and export a data subject's data in
//! a target (a system that holds personal data), and implements it for SQL databases. A target's rules
//! are the configured entries that select a subject's data.
//!
//! - [`connector`]: the trait that every connector implements, and its result types
//! - [`identifiers`]: validation of a request's identifiers
//! - [`export`] and [`export_values`]: the sink for an access request's data, and its JSON encoding
//! - [`withhold`]: parses and validates the list of fields to keep out of exports
//! - [`resolution`]: collects the accounts that match a data subject
//! - [`opt_out`]: applies opt-outs in a SQL database
//! - [`tenants`]: rules for the same table in many schemas
//! - [`credentials`]: a target's mounted Secrets
//! - [`grantor`]: the remedy for a missing SQL privilege
//! - [`rds_iam`]: login tokens for Amazon RDS and Aurora
//! - [`bisection`]: erases in batches, and isolates the data subject that makes a batch fail
//! - [`identifier_formats`]: the spellings of an identifier to search for
//! - [`enums`]: validates the value that anonymizes an enum column
//! - [`rule_graph`]: table rules combined with the database's primary and foreign keys
//! - [`joins`]: derives and checks the joins between rules
//! - [`coverage`]: finds personal data that the rules miss
//! - [`schema`], `reach`: all tables of a SQL database, and what the rules do to them
//! - `data_map`: whatever neither the rules nor the data map account for
//! - `mysql_triggers`: the tables that MySQL's triggers fill
//! - `neighbors`: foreign keys between the tables of two workflows
//! - `function_source`: guesses which tables a trigger reads and writes
//! - [`target_check`]: all checks of a target
//! - [`content_scan`]: searches the rows of a SQL database for identifiers
//! - [`inspection`]: connectors for a user's own login
//! - [`discovery`]: drafts rules and a data map
//! - [`secret_names`]: recognizes names that suggest a secret
//! - [`dry_run`]: counts the rows that an erasure would change
//! - [`cascade_export`]: plans the export of rows that only `ON DELETE CASCADE` reaches
//! - [`cascading_deletes`]: reports when an erasure also deletes other people's rows
//! - [`polymorphic_columns`]: detects ID columns that refer to several types of entity
//! - [`accounts`]: finds the table of accounts, its lookups, and rules on a part of its key
//! - [`account_search`]: finds accounts by address and by ID
//! - [`guards`]: keeps an erasure from changing held or retained rows, or an unscanned schema
//! - `held_rows`: finds the rows of held data subjects that only foreign keys reach
//! - [`row_keys`]: records the keys of the rows that an address found
//! - [`late_rules`]: detects rules that were added after an erasure had removed the way to their rows
//! - `table_name_matching`: guesses from its name which table a column refers to
//! - `postgresql`, `mysql`: the SQL connectors
//! - `retaining_connector`: applies `retain` rules around a SQL connector
//!
//! The SQL connectors are in this crate because restores and the kubectl plugin use them too. All other
//! connectors are in the `connectors` crate, which also explains how to write one.

pub mod account_search;
pub mod accounts;
pub mod bisection;
pub mod cascade_export;
pub mod cascading_deletes;
pub mod connector;
pub mod content_scan;
pub mod coverage;
pub mod credentials;
pub mod discovery;
pub mod dry_run;
mod embedded_keys;
pub mod enums;
pub mod export;
pub mod export_values;
pub mod grantor;
pub mod guards;
pub mod identifier_formats;
pub mod identifiers;
pub mod inspection;
pub mod joins;
pub mod late_rules;
pub mod opt_out;
pub mod polymorphic_columns;
pub mod rds_iam;
pub mod resolution;
pub mod retention;
pub mod row_keys;
pub mod rule_graph;
pub mod schema;
pub mod secret_names;
pub mod target_check;
pub mod tenants;
pub mod withhold;

mod data_map;
mod function_source;
mod held_rows;
mod mysql;
mod mysql_triggers;
mod neighbors;
mod postgresql;
mod reach;
mod retaining_connector;
mod table_name_matching;

pub use connector::{Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults};
pub use data_map::HIDDEN_TABLES;
pub use export::ExportWriter;
pub use mysql::{MySqlAddress, MySqlConnector};
pub use postgresql::{PostgreSqlConnector, ReplayableRules, SocketAddress};
pub use retaining_connector::apply_retention;
