//! Opens and reuses the Redis connector's connections, with the URL and CA certificate from the
//! mounted credentials, and reads the server's `INFO`.
//!
//! Errors never contain the URL, which holds the password.

use jiff::Timestamp;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, RedisResult, TlsCertificates};

use super::RedisConnector;
use super::error::{classify_error, connect_timeout};
use super::server_info::ServerInfo;
use domicile_erasure::credentials::read_url_and_ca;
use domicile_shared::target_error::{FailureReason, TargetError};

/// A Redis connection and what is known about its user's permissions.
pub struct Connection {
    pub multiplexed: MultiplexedConnection,
    /// Whether the URL names an ACL user, whose permissions were granted deliberately. The default
    /// user may run every command.
    pub has_acl_user: bool,
    /// Set once `CONFIG GET` has failed. Retrying would only fill the server's ACL log.
    config_denied: bool,
}

impl RedisConnector {
    /// Opens a new connection with the current credentials.
    pub(super) async fn connect(&self) -> Result<Connection, TargetError> {
        let (url, ca) = read_url_and_ca(&self.credentials)?;
        let credentials_failure =
            |message: &str| TargetError::new(FailureReason::Credentials, message);
        let url = url.trim();
        let tls = url.starts_with("rediss://") || url.starts_with("valkeys://");
        if !tls && !url.starts_with("redis://") && !url.starts_with("valkey://") {
            return Err(credentials_failure(
                "the Redis URL must start with redis://, rediss://, valkey:// or valkeys://",
            ));
        }
        if url.contains("#insecure") {
            return Err(credentials_failure(
                "the Redis URL contains #insecure, which is not supported; remove it and add the server's CA certificate as ca.crt to \
                 the Secret that holds the URL",
            ));
        }
        let client = if tls {
            let certificates = TlsCertificates {
                client_tls: None,
                root_cert: ca,
            };
            Client::build_with_tls(url, certificates)
        } else {
            Client::open(url)
        };
        let client = client.map_err(|_| {
            credentials_failure(
                "failed to parse the Redis URL or its ca.crt: expected redis://USER:PASSWORD@HOST:PORT/DB, with special characters in \
                 the password percent-encoded",
            )
        })?;
        let user = client.get_connection_info().redis_settings().username();
        let has_acl_user = user.is_some_and(|user| !user.is_empty() && user != "default");
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(self.limits.connect))
            .set_response_timeout(Some(self.limits.response));
        let connecting = client.get_multiplexed_async_connection_with_config(&config);
        match tokio::time::timeout(self.limits.connect, Box::pin(connecting)).await {
            Ok(Ok(multiplexed)) => Ok(Connection {
                multiplexed,
                has_acl_user,
                config_denied: false,
            }),
            Ok(Err(e)) => Err(match classify_error(&e, "connect") {
                // A generic error before any command was sent means that the server is not
                // accepting connections.
                f if e.code() == Some("ERR") => {
                    TargetError::new(FailureReason::Unreachable, f.detail)
                }
                f if f.reason == FailureReason::Timeout => connect_timeout(self.limits.connect),
                f if f.reason == FailureReason::Protocol && !tls => credentials_failure(
                    "failed to parse the Redis server's response; if the server requires TLS on this port, use a rediss:// URL",
                ),
                f => f,
            }),
            Err(_) => Err(connect_timeout(self.limits.connect)),
        }
    }

    /// Takes the connection out of the cache `slot`, or opens a new one, and reads the server's
    /// info. The caller puts the connection back when it is done.
    pub(super) async fn take_connection(
        &self,
        slot: &mut Option<Connection>,
    ) -> Result<(Connection, ServerInfo), TargetError> {
        let mut cached = slot.take();
        loop {
            let fresh = cached.is_none();
            let mut connection = match cached.take() {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            match connection.server_info().await {
                Ok(server) => return Ok((connection, server?)),
                // The cached connection is stale, so reconnect.
                Err(e) if !fresh && !e.is_timeout() => {}
                Err(e) => return Err(classify_error(&e, "run INFO")),
            }
        }
    }
}

impl Connection {
    /// Runs `INFO`. The inner error means that the server is not a supported primary.
    pub async fn server_info(&mut self) -> RedisResult<Result<ServerInfo, TargetError>> {
        let info = redis::cmd("INFO");
        let text: String = info.query_async(&mut self.multiplexed).await?;
        Ok(ServerInfo::parse(&text, Timestamp::now()))
    }

    /// Returns whether `appendfsync` is `always`. Returns `false` if the user may not read the
    /// setting.
    pub async fn fsyncs_always(&mut self) -> bool {
        if self.config_denied {
            return false;
        }
        let mut command = redis::cmd("CONFIG");
        command.arg("GET").arg("appendfsync");
        let reply: RedisResult<Vec<String>> = command.query_async(&mut self.multiplexed).await;
        self.config_denied = reply.is_err();
        reply.is_ok_and(|setting| setting.last().is_some_and(|value| value == "always"))
    }
}
