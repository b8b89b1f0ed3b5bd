//! Measures failovers from the client's side: clients record every server response, and a checker
//! compares the acknowledged rows with the table on the final primary.
//!
//! The benchmark uses only what a user can observe. These modules work with any PostgreSQL cluster:
//! - [`target`]: hosts and credentials, set manually or read from the application Secret.
//! - [`client`]: the clients, which run as a separate process (`bench client`). The process reads a
//!   [`client::ClientSpec`] as one line of JSON from stdin, writes one [`event::ClientEvent`] per
//!   line to stdout, and exits when stdin closes. [`process::ClientProcess`] starts it in a network
//!   namespace and collects the events.
//! - [`history`]: pure computations on the events: write downtime, lost and duplicated rows, and
//!   commits and reads on a deposed primary.
//! - [`libpq`]: psql and pgbench as additional clients.
//! - [`table`]: the table that the clients write to, which is prepared before a run and read after
//!   it.
//!
//! The other modules are specific to stores on the test bed: [`store`] reads a store's status and
//! [`watch`] records its changes. [`inject`] injects faults, and [`cases`] defines their durations
//! and expected results. [`run`] executes one run, [`sample`] saves its result, and [`report`]
//! aggregates the results. [`mod@bench`] runs all cases, and [`demo`] shows one failover live.
//!
//! **Clients.** The writer and the probes share one process, in the network namespace of a node
//! outside the primary's region. They connect to the hosts in the application Secret's URI, in the
//! URI's order and with its timeouts, and verify TLS host names against the Secret's `ca.crt`. They
//! do not query cluster DNS: the Service addresses never change and are resolved in advance, as
//! with libpq's `hostaddr`. That node's kube-proxy rules route the connections. All times come from
//! the host's monotonic clock, which all namespaces share.
//!
//! **Accounting.** A commit counts as acknowledged only if the server confirmed it. A commit
//! without a response is unknown, regardless of its actual outcome. On a timeout, a client drops
//! its connection. It never retries a row, and cancels a statement only in the `cancelled` case.
//! Primaries are distinguished by their timeline, which increases with every promotion, so telling
//! the old primary from the new one requires no knowledge of Domicile.

pub mod bench;
pub mod cases;
pub mod client;
pub mod demo;
pub mod event;
pub mod history;
pub mod inject;
pub mod libpq;
pub mod process;
pub mod report;
pub mod run;
pub mod sample;
pub mod session;
pub mod store;
pub mod table;
pub mod target;
pub mod watch;
