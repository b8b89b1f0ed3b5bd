//! The instance manager's Prometheus collector for PostgreSQL's resource usage (connections,
//! transaction age, deadlocks and replication slots) and for certificate expiry. Metric names must
//! not change, because dashboards and alerts use them. Their help texts give the meaning.
//!
//! A metric is omitted while its value is unknown, for example because the server does not respond.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

use crate::postgres::usage::ResourceUsage;

/// The Prometheus collector. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(super) struct UsageMetrics(Arc<Mutex<UsageSnapshot>>);

#[derive(Debug, Default)]
struct UsageSnapshot {
    /// The last polled usage. `None` while PostgreSQL does not respond.
    usage: Option<ResourceUsage>,
    /// In seconds since the Unix epoch.
    certificate_expiry: Option<i64>,
}

impl UsageMetrics {
    /// Replaces the usage values. Pass `None` while PostgreSQL does not respond.
    pub(super) fn set_usage(&self, usage: Option<&ResourceUsage>) {
        self.lock().usage = usage.cloned();
    }

    pub(super) fn set_certificate_expiry(&self, expiry: Option<i64>) {
        self.lock().certificate_expiry = expiry;
    }

    fn lock(&self) -> MutexGuard<'_, UsageSnapshot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Collector for UsageMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let snapshot = self.lock();
        if let Some(expiry) = snapshot.certificate_expiry {
            let help = "Expiry time of the instance's certificate, in seconds since the Unix epoch";
            let unit = Some(&Unit::Seconds);
            write_gauge(
                &mut encoder,
                "certificate_end_timestamp",
                help,
                unit,
                &expiry,
            )?;
        }
        snapshot
            .usage
            .as_ref()
            .map_or(Ok(()), |usage| write_usage(usage, &mut encoder))
    }
}

fn write_usage(usage: &ResourceUsage, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut gauge = |name, help, value: i64| write_gauge(encoder, name, help, None, &value);
    gauge(
        "connections_used",
        "Client connections to PostgreSQL",
        usage.connections,
    )?;
    gauge(
        "connections_usable",
        "Connections available to applications: max_connections minus the reserved connections",
        usage.usable_connections,
    )?;
    gauge(
        "commits_waiting",
        "Statements that started more than one second ago and are waiting for a synchronous standby to confirm their commit (primary \
         only)",
        usage.waiting_commits,
    )?;
    gauge(
        "unread_slots",
        "Inactive replication slots that retain WAL and are not managed by Domicile",
        i64::try_from(usage.slots.inactive).unwrap_or(i64::MAX),
    )?;
    if let Some(age) = usage.xid_age {
        let help = "Age of the oldest unfrozen transaction ID or multixact ID; PostgreSQL stops accepting writes near 2^31 to prevent \
            wraparound (primary only)";
        gauge("transaction_number_age", help, age)?;
    }
    write_gauge(
        encoder,
        "oldest_transaction",
        "Age of the oldest open client transaction, or 0 if there is none",
        Some(&Unit::Seconds),
        &usage.oldest_transaction_seconds,
    )?;
    let help = "Deadlocks that PostgreSQL detected";
    encoder
        .encode_descriptor("deadlocks", help, None, MetricType::Counter)?
        .encode_counter::<NoLabelSet, _, u64>(&usage.deadlocks, None)?;
    if usage.slots.bytes.is_empty() {
        return Ok(());
    }
    let help = "WAL retained by a replication slot; all slots that Domicile does not manage share one series, which reports the \
        largest value among them";
    let unit = Some(&Unit::Bytes);
    let mut retained = encoder.encode_descriptor("slot_held", help, unit, MetricType::Gauge)?;
    for (slot, bytes) in &usage.slots.bytes {
        retained
            .encode_family(&[("slot", slot.as_str())])?
            .encode_gauge(bytes)?;
    }
    Ok(())
}

fn write_gauge(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    value: &impl EncodeGaugeValue,
) -> fmt::Result {
    encoder
        .encode_descriptor(name, help, unit, MetricType::Gauge)?
        .encode_gauge(value)
}
