//! Connects to a MongoDB deployment, discovers its topology and applies response timeouts.
//!
//! Errors never contain the URL. A connection that leads to a secondary is rejected.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use mongodb::bson::{self, Document, doc};
use mongodb::options::{ClientOptions, ReadPreference, ServerMonitoringMode, Tls, TlsOptions};
use mongodb::{Client, Database};
use tokio::sync::Mutex;

use super::fault::failure;
use domicile_api::rights_targets::files;
use domicile_erasure::connector::{DEFAULT_RESIDUE_DAYS, ConnectorLimits};
use domicile_erasure::credentials::read_url_and_ca;
use domicile_ledger::failure::{TargetError, FailureReason};

/// The client of the previous operation, with its connection pool.
pub type Kept = Mutex<Option<Server>>;

/// A client for the database in the target's URL.
#[derive(Clone)]
pub struct Server {
    url: String,
    authority: Option<Vec<u8>>,
    pub database: Database,
    /// Whether the deployment runs on MongoDB Atlas.
    atlas: bool,
    /// Set once reading the oplog has been denied. Retrying would only fill the server's log.
    oplog_refused: Arc<AtomicBool>,
}

/// The current topology of a deployment, as reported by `hello`.
pub struct Standing {
    /// The addresses of the secondaries that serve reads. Hidden members are not reported.
    pub secondaries: Vec<String>,
    /// Whether the server is the mongos router of a sharded cluster.
    pub sharded: bool,
    /// The current oplog position, or `None` for a standalone server.
    pub written: Option<bson::Timestamp>,
    /// Whether the deployment runs on MongoDB Atlas, which may move old documents to an Online
    /// Archive that cannot be erased from.
    pub atlas: bool,
}

/// The default retention of Atlas's monthly snapshots.
const ATLAS_DAYS: u32 = 366;

impl Standing {
    /// Returns the residue period to assume if the target does not set `residueDays`.
    #[must_use]
    pub fn assumed_days(&self) -> u32 {
        if self.atlas { ATLAS_DAYS } else { DEFAULT_RESIDUE_DAYS }
    }
}

/// Awaits a driver operation with a timeout, and converts its error. `action` completes the phrase
/// "failed to ...".
pub async fn asked<T>(
    limit: Duration,
    answer: impl Future<Output = mongodb::error::Result<T>> + Send,
    doing: &str,
) -> Result<T, TargetError> {
    match tokio::time::timeout(limit, answer).await {
        Ok(answer) => answer.map_err(|e| failure(&e, doing)),
        Err(_) => {
            let words = format!(
                "failed to {doing}: timed out after {}s waiting for MongoDB",
                limit.as_secs_f32()
            );
            Err(TargetError::new(FailureReason::Timeout, words).mark_maybe_applied())
        }
    }
}

impl Server {
    /// Returns the cached client if the credentials are unchanged, or else creates and caches a new
    /// one.
    pub async fn open(folder: &Path, kept: &Kept, limits: &ConnectorLimits) -> Result<Self, TargetError> {
        let (url, authority) = read_url_and_ca(folder)?;
        let mut kept = kept.lock().await;
        if let Some(server) = &*kept
            && server.url == url
            && server.authority == authority
        {
            return Ok(server.clone());
        }
        let file = authority.is_some().then(|| folder.join(files::CA));
        let setup = |words: &str| TargetError::new(FailureReason::Credentials, words);
        let options = tokio::time::timeout(limits.connect, ClientOptions::parse(url.trim())).await;
        let options = options.map_err(|_| {
            TargetError::new(
                FailureReason::Unreachable,
                format!(
                    "timed out after {}s resolving the hosts in the MongoDB URL",
                    limits.connect.as_secs_f32()
                ),
            )
        })?;
        let mut options = options.map_err(|_| {
            setup(
                "failed to parse the MongoDB URL: expected mongodb://USER:PASSWORD@HOST/DATABASE, with special characters in the \
                 password percent-encoded",
            )
        })?;
        options.tls = match options.tls.take() {
            Some(Tls::Enabled(tls)) if tls.allow_invalid_certificates == Some(true) => {
                return Err(setup(
                    "the MongoDB URL disables certificate verification, which is not supported; remove that option and set caFrom to \
                     the server's CA certificate",
                ));
            }
            None if file.is_none() => None,
            None => Some(TlsOptions::builder().ca_file_path(file).build().into()),
            Some(Tls::Enabled(mut tls)) => {
                tls.ca_file_path = file;
                Some(tls.into())
            }
            Some(Tls::Disabled) => Some(Tls::Disabled),
        };
        options.app_name = Some("domicile-rights".into());
        options.connect_timeout = Some(limits.connect);
        options.server_selection_timeout = Some(limits.connect);
        options.selection_criteria = Some(ReadPreference::Primary.into());
        // The read and write concerns in the URL are meant for applications.
        (options.read_concern, options.write_concern) = (None, None);
        let atlas = options.hosts.iter().any(|host| is_atlas(&host.to_string()));
        // Polling needs one connection fewer per server than streaming.
        options.server_monitoring_mode = Some(ServerMonitoringMode::Poll);
        let client =
            Client::with_options(options).map_err(|e| failure(&e, "create the MongoDB client"))?;
        let database = client.default_database().ok_or_else(|| {
            setup("the MongoDB URL has no database name: expected mongodb://USER:PASSWORD@HOST/DATABASE")
        })?;
        let server = Self {
            url,
            authority,
            database,
            atlas,
            oplog_refused: Arc::default(),
        };
        *kept = Some(server.clone());
        Ok(server)
    }

    /// Runs `hello` and returns the topology. Fails if the server is not a writable primary.
    pub async fn standing(&self, limits: &ConnectorLimits) -> Result<Standing, TargetError> {
        let ask = || {
            let hello = self.database.run_command(doc! {"hello": 1}).into_future();
            asked(limits.response, hello, "run the hello command")
        };
        let mut answer = ask().await;
        // Retry once, because the server may have restarted since the pooled connection was last
        // used.
        if answer
            .as_ref()
            .is_err_and(|f| f.reason == FailureReason::Unreachable && f.maybe_applied)
        {
            answer = ask().await;
        }
        let standing = understand(&answer?)?;
        Ok(Standing {
            atlas: self.atlas,
            ..standing
        })
    }

    /// Returns the oplog window in days, or `None` if there is no oplog or the user may not read
    /// it.
    pub async fn oplog_days(&self, limits: &ConnectorLimits) -> Result<Option<u32>, TargetError> {
        if self.oplog_refused.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let oplog = self.database.client().database("local");
        let oplog = oplog.collection::<Document>("oplog.rs");
        let first = oplog
            .find_one(doc! {})
            .sort(doc! {"$natural": 1})
            .projection(doc! {"ts": 1})
            .into_future();
        let first = asked(limits.response, first, "read the oplog").await;
        match first {
            Err(failure) if failure.reason == FailureReason::Refused => {
                self.oplog_refused.store(true, Ordering::Relaxed);
                Ok(None)
            }
            first => Ok(first?.and_then(|entry| days_since(entry.get_timestamp("ts").ok()?))),
        }
    }
}

/// Returns whether a `HOST:PORT` address belongs to MongoDB Atlas.
fn is_atlas(address: &str) -> bool {
    let host = address.split(':').next().unwrap_or_default();
    host.to_ascii_lowercase().ends_with(".mongodb.net")
}

/// Returns the number of days since `timestamp`, counting a partial day as a whole one.
fn days_since(then: bson::Timestamp) -> Option<u32> {
    let seconds = Timestamp::now().as_second() - i64::from(then.time);
    u32::try_from(seconds.max(0) / 86_400 + 1).ok()
}

fn understand(hello: &Document) -> Result<Standing, TargetError> {
    if !hello.get_bool("isWritablePrimary").unwrap_or(false) {
        return Err(TargetError::new(
            FailureReason::Unreachable,
            "connected to a MongoDB member that is not the primary; use the URL of the whole replica set, without directConnection",
        ));
    }
    let own = hello.get_str("me").unwrap_or_default();
    let members = ["hosts", "passives"]
        .iter()
        .filter_map(|list| hello.get_array(list).ok());
    let members = members.flatten().filter_map(|member| member.as_str());
    Ok(Standing {
        secondaries: members
            .filter(|member| *member != own)
            .map(str::to_owned)
            .collect(),
        sharded: hello.get_str("msg").is_ok_and(|msg| msg == "isdbgrid"),
        written: hello.get_timestamp("operationTime").ok(),
        atlas: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_tells_of_its_secondaries() {
        let hello = doc! {
            "isWritablePrimary": true, "me": "a:1", "hosts": ["a:1", "b:1"], "passives": ["c:1"], "arbiters": ["d:1"],
        };
        let standing = understand(&hello).unwrap();
        assert_eq!(standing.secondaries, ["b:1", "c:1"]);
        assert!(!standing.sharded && standing.written.is_none());
        for other in [
            doc! {},
            doc! {"isWritablePrimary": false, "secondary": true},
        ] {
            assert!(understand(&other).is_err());
        }
    }
    #[test]
    fn atlas_is_known_by_its_addresses() {
        assert!(is_atlas("shop-shard-00-00.ab1cd.mongodb.net:27017"));
        assert!(!is_atlas("mongodb.net.example.org:27017") && !is_atlas("10.0.0.1:27017"));
    }
}
