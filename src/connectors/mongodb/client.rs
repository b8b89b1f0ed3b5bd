//! The MongoDB connector's client: connects, discovers the topology and applies response timeouts.
//!
//! Errors never contain the URL. A connection that leads to a secondary is rejected.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use mongodb::bson::{self, Document, doc};
use mongodb::options::{ClientOptions, ReadPreference, ServerMonitoringMode};
use mongodb::{Client, Database};
use tokio::sync::Mutex;

use super::error::{Action, map_driver_error};
use super::login::MongoLogin;
use crate::login::{ClientCertificate, credentials_error};
use domicile_api::rights_targets::{TargetLogin, files};
use domicile_erasure::connector::ConnectorLimits;
use domicile_erasure::credentials::{CredentialsVersion, read_secret, read_target_ca};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The client of the previous operation, with its connection pool.
pub type ClientCache = Mutex<Option<MongoClient>>;

/// A client for the database in the target's URL.
#[derive(Clone)]
pub struct MongoClient {
    version: CredentialsVersion,
    pub login: Arc<MongoLogin>,
    pub database: Database,
    /// Whether the deployment runs on MongoDB Atlas.
    atlas: bool,
    /// Set once reading the oplog has been denied. Retrying would only fill the server's log.
    oplog_denied: Arc<AtomicBool>,
}

/// The current topology of a deployment, as reported by `hello`.
pub struct Topology {
    /// The addresses of the secondaries that serve reads. Hidden members are not reported.
    pub secondaries: Vec<String>,
    /// Whether the server is the mongos router of a sharded cluster.
    pub sharded: bool,
    /// The current oplog position, or `None` for a standalone server.
    pub operation_time: Option<bson::Timestamp>,
    /// Whether the deployment runs on MongoDB Atlas, which may move old documents to an Online
    /// Archive that cannot be erased from.
    pub atlas: bool,
}

/// Awaits a driver operation with a timeout, and converts its error.
pub async fn with_timeout<T>(
    timeout: Duration,
    operation: impl Future<Output = mongodb::error::Result<T>> + Send,
    action: &Action<'_>,
) -> Result<T, TargetError> {
    match tokio::time::timeout(timeout, operation).await {
        Ok(operation) => operation.map_err(|e| map_driver_error(&e, action)),
        Err(_) => {
            let message = format!(
                "failed to {action}: timed out after {}s waiting for MongoDB",
                timeout.as_secs_f32()
            );
            Err(TargetError::new(FailureReason::Timeout, message).mark_maybe_applied())
        }
    }
}

impl MongoClient {
    /// Returns the cached client if the credentials are unchanged, or else creates and caches a new
    /// one.
    pub async fn open(
        credentials_dir: &Path,
        settings: &TargetLogin,
        cache: &ClientCache,
        limits: &ConnectorLimits,
    ) -> Result<Self, TargetError> {
        let version = CredentialsVersion::read(credentials_dir);
        let mut cache = cache.lock().await;
        if let Some(mongo_client) = &*cache
            && mongo_client.version == version
        {
            return Ok(mongo_client.clone());
        }
        let url = read_secret(credentials_dir, files::URL)?;
        let ca_cert = read_target_ca(credentials_dir, settings)?;
        let certificate = settings
            .client_certificate
            .then(|| ClientCertificate::read(credentials_dir))
            .transpose()?;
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
            credentials_error(
                "failed to parse the MongoDB URL: expected mongodb://USER:PASSWORD@HOST/DATABASE, with special characters in the \
                 password percent-encoded",
            )
        })?;
        let login = MongoLogin::configure(&mut options, ca_cert, certificate.as_ref())?;
        options.app_name = Some("domicile-rights".into());
        options.connect_timeout = Some(limits.connect);
        options.server_selection_timeout = Some(limits.connect);
        options.selection_criteria = Some(ReadPreference::Primary.into());
        // The read and write concerns in the URL are meant for applications.
        (options.read_concern, options.write_concern) = (None, None);
        let atlas = options.hosts.iter().any(|host| is_atlas(&host.to_string()));
        // Polling needs one connection fewer per server than streaming.
        options.server_monitoring_mode = Some(ServerMonitoringMode::Poll);
        let client = Client::with_options(options)
            .map_err(|e| map_driver_error(&e, &Action::new(&login, "create the MongoDB client")))?;
        let database = client.default_database().ok_or_else(|| {
            credentials_error("the MongoDB URL has no database name: expected mongodb://USER:PASSWORD@HOST/DATABASE")
        })?;
        let mongo_client = Self {
            version,
            login: Arc::new(login),
            database,
            atlas,
            oplog_denied: Arc::default(),
        };
        *cache = Some(mongo_client.clone());
        Ok(mongo_client)
    }

    /// Runs `hello` and returns the topology. Fails if the server is not a writable primary.
    pub async fn topology(&self, limits: &ConnectorLimits) -> Result<Topology, TargetError> {
        let action = Action::new(&self.login, "run the hello command");
        let run_hello = || {
            let hello = self.database.run_command(doc! {"hello": 1}).into_future();
            with_timeout(limits.response, hello, &action)
        };
        let mut response = run_hello().await;
        // Retry once, because the server may have restarted since the pooled connection was last
        // used.
        if response
            .as_ref()
            .is_err_and(|f| f.reason == FailureReason::Unreachable && f.maybe_applied)
        {
            response = run_hello().await;
        }
        let topology = parse_hello(&response?)?;
        Ok(Topology {
            atlas: self.atlas,
            ..topology
        })
    }

    /// Returns the oplog window in days, or `None` if there is no oplog or the user may not read
    /// it.
    pub async fn oplog_window_days(
        &self,
        limits: &ConnectorLimits,
    ) -> Result<Option<u32>, TargetError> {
        if self.oplog_denied.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let oplog = self.database.client().database("local");
        let oplog = oplog.collection::<Document>("oplog.rs");
        let oldest = oplog
            .find_one(doc! {})
            .sort(doc! {"$natural": 1})
            .projection(doc! {"ts": 1})
            .into_future();
        let action = Action::new(&self.login, "read the oplog");
        let oldest = with_timeout(limits.response, oldest, &action).await;
        match oldest {
            Err(error) if error.reason == FailureReason::Refused => {
                self.oplog_denied.store(true, Ordering::Relaxed);
                Ok(None)
            }
            oldest => Ok(oldest?.and_then(|entry| days_since(entry.get_timestamp("ts").ok()?))),
        }
    }
}

/// Returns whether a `HOST:PORT` address belongs to MongoDB Atlas.
fn is_atlas(address: &str) -> bool {
    let host = address.split(':').next().unwrap_or_default();
    host.to_ascii_lowercase().ends_with(".mongodb.net")
}

/// Returns the number of days since `timestamp`, counting a partial day as a whole one.
fn days_since(timestamp: bson::Timestamp) -> Option<u32> {
    let seconds = Timestamp::now().as_second() - i64::from(timestamp.time);
    u32::try_from(seconds.max(0) / 86_400 + 1).ok()
}

fn parse_hello(hello: &Document) -> Result<Topology, TargetError> {
    if !hello.get_bool("isWritablePrimary").unwrap_or(false) {
        return Err(TargetError::new(
            FailureReason::Unreachable,
            "connected to a MongoDB member that is not the primary; use the URL of the whole replica set, without directConnection",
        ));
    }
    let own_address = hello.get_str("me").unwrap_or_default();
    let members = ["hosts", "passives"]
        .iter()
        .filter_map(|list| hello.get_array(list).ok());
    let members = members.flatten().filter_map(|member| member.as_str());
    Ok(Topology {
        secondaries: members
            .filter(|member| *member != own_address)
            .map(str::to_owned)
            .collect(),
        sharded: hello.get_str("msg").is_ok_and(|msg| msg == "isdbgrid"),
        operation_time: hello.get_timestamp("operationTime").ok(),
        atlas: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_secondaries_and_rejects_non_primary() {
        let hello = doc! {
            "isWritablePrimary": true, "me": "a:1", "hosts": ["a:1", "b:1"], "passives": ["c:1"], "arbiters": ["d:1"],
        };
        let topology = parse_hello(&hello).unwrap();
        assert_eq!(topology.secondaries, ["b:1", "c:1"]);
        assert!(!topology.sharded && topology.operation_time.is_none());
        for non_primary in [
            doc! {},
            doc! {"isWritablePrimary": false, "secondary": true},
        ] {
            assert!(parse_hello(&non_primary).is_err());
        }
    }
    #[test]
    fn detects_atlas_by_host_name() {
        assert!(is_atlas("shop-shard-00-00.ab1cd.mongodb.net:27017"));
        assert!(!is_atlas("mongodb.net.example.org:27017") && !is_atlas("10.0.0.1:27017"));
    }
}
