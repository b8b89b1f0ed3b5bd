//! Parses the URL of a MySQL target into the driver's connection options.
//!
//! TLS with full verification is the default, unless the URL sets `ssl-mode`. Errors never contain
//! any part of the URL.

use std::borrow::Cow;

use mysql_async::{Opts, OptsBuilder, SslOpts};
use percent_encoding::percent_decode_str;
use reqwest::Url;

use domicile_shared::root_cas::extended_bundle;
use domicile_shared::target_error::{FailureReason, TargetError};

const DEFAULT_PORT: u16 = 3306;

/// Returns the connection options, and the default database for unqualified table names. `name` is
/// sent as the connection attribute `program_name`.
pub fn parse_url(
    url: &str,
    ca_cert: Option<Vec<u8>>,
    name: &str,
) -> Result<(Opts, String), TargetError> {
    let credentials_error = |message: &str| TargetError::new(FailureReason::Credentials, message);
    let format_error = "failed to parse the target's URL: expected mysql://USER:PASSWORD@HOST/DATABASE, with special characters in the password \
                percent-encoded (%XX)";
    let url = Url::parse(url.trim()).map_err(|_| credentials_error(format_error))?;
    let decoded = |text: &str| {
        let decoded = percent_decode_str(text).decode_utf8().ok();
        decoded.map(Cow::into_owned)
    };
    let host = url.host_str().filter(|host| !host.is_empty());
    let database = decoded(url.path().trim_start_matches('/'));
    let (Some(host), Some(database), Some(user), Some(password), "mysql" | "mariadb") = (
        host,
        database,
        decoded(url.username()),
        decoded(url.password().unwrap_or_default()),
        url.scheme(),
    ) else {
        return Err(credentials_error(format_error));
    };
    let mut tls = Some(SslOpts::default());
    for (key, value) in url.query_pairs() {
        tls = match (key.as_ref(), value.to_ascii_uppercase().as_str()) {
            ("ssl-mode", "DISABLED") => None,
            ("ssl-mode", "VERIFY_CA") => {
                tls.map(|tls| tls.with_danger_skip_domain_validation(true))
            }
            ("ssl-mode", "VERIFY_IDENTITY") => tls,
            _ => {
                return Err(credentials_error(
                    "the target's URL has an unsupported query parameter: only ssl-mode=VERIFY_IDENTITY (the default), \
                     ssl-mode=VERIFY_CA and ssl-mode=DISABLED are supported",
                ));
            }
        };
    }
    if let Some(ca_cert) = ca_cert.or_else(extended_bundle) {
        tls = tls.map(|tls| {
            let tls = tls.with_root_certs(vec![ca_cert.into()]);
            tls.with_disable_built_in_roots(true)
        });
    }
    let options = OptsBuilder::default()
        .ip_or_hostname(host.trim_matches(['[', ']']))
        .tcp_port(url.port().unwrap_or(DEFAULT_PORT))
        .user(Some(user))
        .pass(Some(password))
        .db_name(Some(database.clone()).filter(|name| !name.is_empty()))
        .ssl_opts(tls)
        // Otherwise the driver queries the server's socket path, and switches to the Unix socket if
        // the server is local.
        .prefer_socket(false)
        // Count matched rows as affected, even if they already have the new value.
        .client_found_rows(true)
        .connect_attribute("program_name", name);
    Ok((options.into(), database))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_tls_unless_url_disables_it() {
        let parse = |url: &str| parse_url(url, None, "t");
        let (plain, database) = parse("mysql://u:p%40ss@h/shop?ssl-mode=disabled\n").unwrap();
        assert_eq!((plain.pass(), database.as_str()), (Some("p@ss"), "shop"));
        assert!(plain.ssl_opts().is_none());
        let (full, _) = parse("mysql://u:p@[::1]:3307/shop").unwrap();
        assert_eq!((full.ip_or_hostname(), full.tcp_port()), ("::1", 3307));
        assert!(!full.ssl_opts().unwrap().skip_domain_validation());
        let (verify_ca, _) = parse("mysql://u:p@h?ssl-mode=VERIFY_CA").unwrap();
        let tls = verify_ca.ssl_opts().unwrap();
        assert!(tls.skip_domain_validation() && !tls.accept_invalid_certs());
        for invalid in [
            "",
            "h",
            "postgresql://u:geheim@h/d",
            "mysql://",
            "mysql://u:geheim@h/d?ssl-mode=PREFERRED",
            "mysql://u:geheim@h/d?require_ssl=false",
        ] {
            let error = parse(invalid).err().unwrap();
            assert_eq!(error.reason, FailureReason::Credentials, "{invalid}");
            assert!(!error.detail.contains("geheim"));
        }
    }
}
