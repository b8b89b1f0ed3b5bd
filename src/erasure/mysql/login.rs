//! Logs in to a MySQL server with the password in the target's URL or with an IAM token.

use std::path::PathBuf;
use std::time::Duration;

use mysql_async::{Conn, Error, Opts, OptsBuilder};

use super::error::{ACCESS_DENIED, map_login_error};
use super::url::parse_url;
use crate::credentials::{read_secret, read_target_ca};
use crate::rds_iam::{RdsLogin, UrlLogin};
use domicile_api::rights_targets::{TargetLogin, files};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Does not implement `Debug`, which would print the password.
#[derive(Clone)]
pub struct MySqlAddress {
    pub url: String,
    pub ca: Option<Vec<u8>>,
}

#[derive(Clone)]
pub struct MySqlLogin {
    /// Replaces the URL and the CA in `credentials_dir`.
    pub address: Option<MySqlAddress>,
    /// The directory with `url` and the target's other credentials.
    pub credentials_dir: PathBuf,
    pub settings: TargetLogin,
}

impl MySqlLogin {
    /// Connects with the current credentials. Also returns the URL's database.
    pub async fn connect(
        &self,
        timeout: Duration,
        program_name: &str,
    ) -> Result<(Conn, String), TargetError> {
        let (url, ca_cert) = match self.address.clone() {
            Some(address) => (address.url, address.ca),
            None => (
                read_secret(&self.credentials_dir, files::URL)?,
                read_target_ca(&self.credentials_dir, &self.settings)?,
            ),
        };
        let (options, database) = parse_url(&url, ca_cert, program_name)?;
        let Some(iam) = &self.settings.aws_iam else {
            let remedy = "check the user name and password in the target's URL";
            return Ok((log_in(options, timeout, remedy).await?, database));
        };
        let url = UrlLogin {
            user: options.user().unwrap_or_default(),
            has_password: options.pass().is_some_and(|password| !password.is_empty()),
            verifies_host_name: options
                .ssl_opts()
                .is_some_and(|tls| !tls.skip_domain_validation()),
        };
        let login = RdsLogin::new(&self.credentials_dir, iam, url)?;
        let endpoint = format!("{}:{}", options.ip_or_hostname(), options.tcp_port());
        let token = login.create_token(&endpoint).await?;
        let options = OptsBuilder::from_opts(options)
            .pass(Some(token))
            .enable_cleartext_plugin(true);
        let remedy = login.describe_remedy("is identified with AWSAuthenticationPlugin");
        let result = log_in(options.into(), timeout, &remedy).await;
        if result
            .as_ref()
            .is_err_and(|e| e.reason == FailureReason::Credentials)
        {
            login.discard_credentials();
        }
        Ok((result?, database))
    }
}

async fn log_in(options: Opts, timeout: Duration, remedy: &str) -> Result<Conn, TargetError> {
    let connecting = async {
        match Conn::new(options.clone()).await {
            // The driver strips a trailing zero byte from MariaDB's random ed25519 challenge, so
            // that one in 256 logins with the correct password is rejected.
            Err(Error::Server(error))
                if error.code == ACCESS_DENIED && !options.enable_cleartext_plugin() =>
            {
                Conn::new(options.clone()).await
            }
            result => result,
        }
    };
    let result = tokio::time::timeout(timeout, connecting)
        .await
        .map_err(|_| {
            let message = format!("failed to connect to MySQL: timed out after {timeout:?}");
            TargetError::new(FailureReason::Unreachable, message)
        })?;
    result.map_err(|e| map_login_error(&e, options.user().unwrap_or_default(), remedy))
}
