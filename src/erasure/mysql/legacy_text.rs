//! The wording that earlier releases gave to the MySQL connector's omissions (warnings that
//! personal data may escape erasure). These texts must not change, and are never displayed.
//!
//! `spec.acceptedOmissions` can name an omission by its whole text. Changing a single character
//! here would void such an acceptance and keep the target's requests open. New kinds of omissions
//! need no entry. See [`domicile_requests::model::Finding::legacy_detail`].

/// The server never purges its binary logs. `remedy` comes from
/// [`super::binlog::BinlogRetention::Forever`], whose texts therefore must not change either.
pub fn binary_logs(remedy: &str) -> String {
    format!("the server's binary logs have what was deleted, and are never removed: {remedy}")
}
