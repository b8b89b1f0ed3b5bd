//! Opens a connection to a PostgreSQL target with its current credentials.

use std::collections::BTreeMap;
use std::path::Path;

use tokio_postgres::config::{SslMode, TargetSessionAttrs};

use super::connection::TargetConnection;
use super::{ConnectionSource, PostgreSqlConnector, error};
use crate::credentials::{read_secret, read_target_ca, scan_url_file};
use crate::rds_iam::{RdsLogin, UrlLogin};
use domicile_api::authentication::AwsIam;
use domicile_api::rights_targets::files;
use domicile_shared::postgres::{ConnectError, LoginTokens, PgConnector, Session};
use domicile_shared::target_error::TargetError;

/// The login of the content scan, in place of the worker's.
#[derive(Clone, Copy)]
pub(super) struct ScanLogin<'a> {
    pub role: &'a str,
    pub server: TargetSessionAttrs,
}

impl PostgreSqlConnector {
    pub(super) async fn connect(
        &self,
        application_name: &str,
    ) -> Result<TargetConnection, TargetError> {
        self.connect_as(application_name, None).await
    }

    pub(super) async fn connect_as(
        &self,
        application_name: &str,
        scan: Option<ScanLogin<'_>>,
    ) -> Result<TargetConnection, TargetError> {
        // Read the credentials on every connect, because certificates and passwords are rotated at
        // run time.
        let credentials = self.read_credentials_version();
        let address = match &self.source {
            ConnectionSource::Store {
                database,
                role,
                tls_dir,
                target_tls_dir,
            } => {
                let target_tls_dir = Some(target_tls_dir)
                    .filter(|target_tls_dir| target_tls_dir.join("tls.crt").exists());
                PgConnector::for_store(
                    database,
                    scan.map_or(role, |scan| scan.role),
                    target_tls_dir.unwrap_or(tls_dir),
                    application_name,
                )
            }
            ConnectionSource::Url { dir, login } => {
                let (url, ca) = (
                    read_secret(dir, scan.map_or(files::URL, |_| scan_url_file(dir)))?,
                    read_target_ca(dir, login)?,
                );
                match PgConnector::from_url(&url, ca.as_deref(), application_name) {
                    Ok(address)
                        if login.ca && address.config().get_ssl_mode() == SslMode::Disable =>
                    {
                        let message = "the target sets caFrom, but its URL turns off TLS; remove either caFrom or sslmode=disable";
                        Err(ConnectError::Setup(message.into()))
                    }
                    result => result,
                }
            }
            ConnectionSource::Socket(socket) => Ok(PgConnector::from_socket(
                &socket.dir,
                socket.port,
                &socket.database,
                &socket.role,
                application_name,
            )),
            ConnectionSource::Inspection(address) => {
                let result = address.connect_primary(self.limits.connect).await;
                let session = result.map_err(|e| error::from_connect_error(&e))?;
                return Ok(TargetConnection::new(session, credentials, false));
            }
        };
        let address = address.map_err(|e| error::from_connect_error(&e))?;
        let address =
            address.with_server(scan.map_or(TargetSessionAttrs::ReadWrite, |scan| scan.server));
        let session = if let ConnectionSource::Url { dir, login } = &self.source
            && let Some(iam) = &login.aws_iam
        {
            self.connect_with_iam(address, dir, iam).await?
        } else {
            let result = address.connect_primary(self.limits.connect).await;
            result.map_err(|e| error::from_connect_error(&e))?
        };
        // A generic plan of the catalog queries assumes a few tables, and is ten times slower for
        // hundreds of tenants.
        let use_prepared =
            !matches!(self.source, ConnectionSource::Url { .. }) && !self.has_patterns();
        Ok(TargetConnection::new(session, credentials, use_prepared))
    }

    /// Connects with a new IAM token for each host.
    async fn connect_with_iam(
        &self,
        address: PgConnector,
        dir: &Path,
        iam: &AwsIam,
    ) -> Result<Session, TargetError> {
        let config = address.config();
        let url = UrlLogin {
            user: config.get_user().unwrap_or_default(),
            has_password: config.get_password().is_some_and(|p| !p.is_empty()),
            verifies_host_name: config.get_ssl_mode() == SslMode::Require,
        };
        let login = RdsLogin::new(dir, iam, url)?;
        let mut by_endpoint = BTreeMap::new();
        for endpoint in address.endpoints() {
            let token = login.create_token(&endpoint).await?;
            by_endpoint.insert(endpoint, token);
        }
        let address = address.with_tokens(LoginTokens {
            by_endpoint,
            remedy: login.describe_remedy("has the role rds_iam"),
        });
        let result = address.connect_primary(self.limits.connect).await;
        if let Err(ConnectError::Credentials(_)) = result {
            login.discard_credentials();
        }
        result.map_err(|e| error::from_connect_error(&e))
    }
}
