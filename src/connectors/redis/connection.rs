//! Opens the Redis connector's connections, with the URL and CA certificate from the mounted
//! credentials, and reads a server's state.
//!
//! Errors never contain the URL, which holds the password.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use redis::aio::MultiplexedConnection;
use redis::io::AsyncDNSResolver;
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ConnectionInfo, FromRedisValue, RedisError,
    RedisFuture, RedisResult, TlsCertificates,
};

use super::error::{classify_connect_error, classify_error};
use super::server_info::ServerInfo;
use super::topology::{NodeAddress, Topology};
use domicile_api::rights_targets::{TargetLogin, files};
use domicile_cloud::tls::{CA_FROM_REMEDY, tls_failure};
use domicile_erasure::connector::ConnectorLimits;
use domicile_erasure::credentials::{CredentialsVersion, read_secret, read_target_ca};
use domicile_shared::root_cas::extended_bundle;
use domicile_shared::target_error::{FailureReason, TargetError};

const DEFAULT_USER: &str = "default";

/// The target's address, and the login and TLS settings that apply to all of its nodes.
pub struct ConnectionSettings {
    info: ConnectionInfo,
    version: Arc<CredentialsVersion>,
    tls: bool,
    is_declared_managed: bool,
    limits: ConnectorLimits,
}

/// A Redis connection and what is known about its user's permissions.
pub struct Connection {
    pub multiplexed: MultiplexedConnection,
    pub user: String,
    pub credentials: Arc<CredentialsVersion>,
    /// Names the user, and the node of a cluster, in errors.
    context: String,
    /// Set once `CONFIG GET` has failed. Retrying would only fill the server's ACL log.
    config_denied: bool,
    is_declared_managed: bool,
}

impl ConnectionSettings {
    pub fn read(
        credentials: &Path,
        login: &TargetLogin,
        is_declared_managed: bool,
        limits: ConnectorLimits,
    ) -> Result<Self, TargetError> {
        let version = Arc::new(CredentialsVersion::read(credentials));
        let url = read_secret(credentials, files::URL)?;
        let ca = read_target_ca(credentials, login)?;
        let credentials_failure =
            |message: &str| TargetError::new(FailureReason::Credentials, message);
        let url = url.trim();
        let tls = url.starts_with("rediss://") || url.starts_with("valkeys://");
        if !tls && !url.starts_with("redis://") && !url.starts_with("valkey://") {
            return Err(credentials_failure(
                "the Redis URL must start with redis://, rediss://, valkey:// or valkeys://",
            ));
        }
        if login.ca && !tls {
            return Err(credentials_failure(
                "the target sets caFrom, but its URL turns off TLS; use a rediss:// URL or remove caFrom",
            ));
        }
        if url.contains("#insecure") {
            return Err(credentials_failure(
                "the Redis URL contains #insecure, which is not supported; remove it and set caFrom to the server's CA certificate",
            ));
        }
        let client = if tls {
            let certificates = TlsCertificates {
                client_tls: None,
                root_cert: ca.or_else(extended_bundle),
            };
            Client::build_with_tls(url, certificates)
        } else {
            Client::open(url)
        };
        let client = client.map_err(|_| {
            credentials_failure(
                "failed to parse the Redis URL or the CA in caFrom: expected redis://USER:PASSWORD@HOST:PORT/DB, with special characters in \
                 the password percent-encoded",
            )
        })?;
        let info = client.get_connection_info().clone();
        Ok(Self {
            info,
            version,
            tls,
            is_declared_managed,
            limits,
        })
    }

    /// Connects to a node of the cluster, or to the URL's address if `node` is `None`.
    pub async fn connect(&self, node: Option<&NodeAddress>) -> Result<Connection, TargetError> {
        let login = self.info.redis_settings();
        // Without a password the driver does not log in, and the name may be a misplaced password.
        let user = login
            .password()
            .and(login.username())
            .unwrap_or(DEFAULT_USER);
        let context = match node {
            Some(node) => format!("as user {user} (cluster node {node})"),
            None => format!("as user {user}"),
        };
        let result = Box::pin(self.open(node)).await;
        Ok(Connection {
            multiplexed: result
                .map_err(|e| classify_connect_error(&e, &context, self.tls, self.limits.connect))?,
            user: user.to_owned(),
            credentials: Arc::clone(&self.version),
            context,
            config_denied: false,
            is_declared_managed: self.is_declared_managed,
        })
    }

    async fn open(&self, node: Option<&NodeAddress>) -> RedisResult<MultiplexedConnection> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(self.limits.connect))
            .set_response_timeout(Some(self.limits.response));
        let Some(node) = node.filter(|node| !node.host.is_empty()) else {
            return self.open_at(self.info.addr().clone(), &config).await;
        };
        let mut address = self.info.addr().clone();
        if let ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } =
            &mut address
        {
            (*host, *port) = (node.host.clone(), node.port);
        }
        match self.open_at(address, &config).await {
            // Many clusters announce IP addresses, but have a certificate only for the URL's host.
            Err(error) if tls_failure(&error, CA_FROM_REMEDY).is_some() => {
                let config = config.set_dns_resolver(NodeResolver(node.clone()));
                self.open_at(self.info.addr().clone(), &config).await
            }
            result => result,
        }
    }

    async fn open_at(
        &self,
        address: ConnectionAddr,
        config: &AsyncConnectionConfig,
    ) -> RedisResult<MultiplexedConnection> {
        let client = Client::open(self.info.clone().set_addr(address))?;
        client
            .get_multiplexed_async_connection_with_config(config)
            .await
    }
}

/// Directs a connection to one node, whichever host name its certificate is verified against.
struct NodeResolver(NodeAddress);

impl AsyncDNSResolver for NodeResolver {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        _: &'b str,
        _: u16,
    ) -> RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        Box::pin(async move {
            let addresses = tokio::net::lookup_host((self.0.host.clone(), self.0.port)).await?;
            Ok(Box::new(addresses) as Box<dyn Iterator<Item = SocketAddr> + Send>)
        })
    }
}

impl Connection {
    /// Returns whether the URL names an ACL user, whose permissions were granted deliberately. The
    /// default user may run every command.
    pub fn has_acl_user(&self) -> bool {
        self.user != DEFAULT_USER
    }

    /// Converts an error to a failure with the message "failed to `operation` as user ...".
    pub fn classify_error(&self, error: &RedisError, operation: &str) -> TargetError {
        classify_error(error, &format!("{operation} {}", self.context))
    }

    pub async fn query<T: FromRedisValue>(
        &mut self,
        command: &Cmd,
        operation: &str,
    ) -> Result<T, TargetError> {
        let reply = command.query_async(&mut self.multiplexed).await;
        reply.map_err(|e| self.classify_error(&e, operation))
    }

    pub async fn read_info(&mut self) -> Result<String, TargetError> {
        self.query(&redis::cmd("INFO"), "run INFO").await
    }

    /// Fails if the server is not a primary.
    pub async fn read_server_info(&mut self) -> Result<ServerInfo, TargetError> {
        let info = self.read_info().await?;
        ServerInfo::parse(&info, Timestamp::now(), self.is_declared_managed)
    }

    pub async fn read_topology(&mut self) -> Result<Topology, TargetError> {
        let nodes: String = self
            .query(redis::cmd("CLUSTER").arg("NODES"), "run CLUSTER NODES")
            .await?;
        Topology::parse(&nodes)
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
