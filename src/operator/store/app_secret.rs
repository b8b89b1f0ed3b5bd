//! Builds and validates the Secret with which applications connect to a store: credentials, hosts
//! and connection URIs.
//!
//! This module is pure. It never generates a password and never includes one in a hash.

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;
use std::collections::BTreeMap;

use crate::common::manifests::hash;
use crate::common::store_database::remote_hosts;
use domicile_api::{PrivacyDataStore, names};
use domicile_rules::placement::SlotAssignment;

/// The content of the application Secret, except for the password and the CA bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppSecret {
    /// The name of the PostgreSQL role.
    pub username: String,
    pub database: String,
    /// The DNS names of the per-instance Services, with primary candidates first, followed by the
    /// hosts of instances in remote clusters.
    pub hosts: Vec<String>,
    /// The DNS name of the read-write Service, or an empty string for clients that cannot reach it.
    pub service: String,
    /// The path at which applications are expected to mount the Secret. The URIs refer to `ca.crt`
    /// in it.
    pub mount_path: String,
    /// The store's `spec.failover.detectionSeconds`, which shortens the clients' timeouts. `None`
    /// selects the longest timeouts.
    pub detection_seconds: Option<i32>,
}

pub const PASSWORD_KEY: &str = "password";

const REQUIRED_KEYS: [&str; 10] = [
    "username",
    PASSWORD_KEY,
    "database",
    "host",
    "port",
    "hosts",
    "uri",
    "database-url",
    "jdbc-uri",
    "ca.crt",
];

/// The keys whose URI embeds the password, with the delimiters before and after the password.
const URI_PASSWORD_DELIMITERS: [(&str, char, char); 3] = [
    ("uri", ':', '@'),
    ("database-url", ':', '@'),
    ("jdbc-uri", '=', '&'),
];

/// Why a password is unusable. The message never contains the password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    #[error(
        "the password in Secret {secret}, key {key}, is not valid UTF-8: set a different password"
    )]
    NotUtf8 { secret: String, key: String },
    #[error(
        "the password in Secret {secret}, key {key}, contains a NUL byte, at which PostgreSQL \
         would truncate it: set a different password"
    )]
    ContainsNul { secret: String, key: String },
    #[error("Secret {secret}, named in {field}, does not exist: create it")]
    SecretMissing { secret: String, field: &'static str },
    #[error(
        "Secret {secret}, named in {field}, has no password under the key {key}: add it, or \
         correct the key"
    )]
    KeyMissing {
        secret: String,
        field: &'static str,
        key: String,
    },
    #[error("Secret {secret} does not exist")]
    SharedSecretMissing { secret: String },
    /// The Secret that several Kubernetes clusters share has no seed to derive passwords from.
    #[error("Secret {secret} has no value of at least 32 characters under the key \"seed\"")]
    SeedMissing { secret: String },
}

/// Reads the password under `key`, without the trailing line breaks that `echo` and editors add.
/// Returns `None` if it is missing or empty.
pub fn read_password(secret: &Secret, key: &str) -> Result<Option<String>, PasswordError> {
    let Some(bytes) = secret.data.as_ref().and_then(|d| d.get(key)) else {
        return Ok(None);
    };
    let text = std::str::from_utf8(&bytes.0).map_err(|_| PasswordError::NotUtf8 {
        secret: secret.name_any(),
        key: key.to_owned(),
    })?;
    if text.contains('\0') {
        return Err(PasswordError::ContainsNul {
            secret: secret.name_any(),
            key: key.to_owned(),
        });
    }
    let password = text.trim_end_matches(['\r', '\n']);
    Ok((!password.is_empty()).then(|| password.to_owned()))
}

/// A problem with a user-supplied password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnusablePassword {
    /// Describes the problem without revealing the password.
    pub message: String,
    /// Whether the application Secret has another password that the store keeps using.
    pub has_fallback: bool,
}

impl UnusablePassword {
    /// Returns the problem with the application's password, if there is one.
    ///
    /// `referenced` is the password from the Secret that the store's spec references, if any.
    /// `existing` is the application Secret.
    #[must_use]
    pub fn detect(
        referenced: Option<&Result<String, PasswordError>>,
        existing: Option<&Secret>,
    ) -> Option<Self> {
        let current = existing.map_or(Ok(None), |s| read_password(s, PASSWORD_KEY));
        let (message, has_fallback) = match (referenced, current) {
            (Some(Ok(_)), _) | (None, Ok(_)) => return None,
            (Some(Err(error)), current) => (error.to_string(), current.is_ok_and(|p| p.is_some())),
            (None, Err(error)) => (error.to_string(), false),
        };
        Some(Self {
            message,
            has_fallback,
        })
    }
}

/// Returns whether the application Secret has all its keys and its URIs contain its password. If
/// the store references a password, the Secret must also match `referenced`.
#[must_use]
pub fn is_consistent(secret: &Secret, referenced: Option<&str>) -> bool {
    let text = |key: &str| {
        let bytes = secret.data.as_ref().and_then(|d| d.get(key))?;
        std::str::from_utf8(&bytes.0).ok()
    };
    let Ok(Some(password)) = read_password(secret, PASSWORD_KEY) else {
        return false;
    };
    // The role name is immutable, so a manually edited `username` would name no role.
    let user = text("username").map(|name| format!("postgresql://{name}:"));
    let same_user = text("uri")
        .zip(user)
        .is_some_and(|(uri, user)| uri.starts_with(&user));
    let embeds_password = |(key, before, after): (&str, char, char)| {
        let part = format!("{before}{}{after}", percent_encode(&password));
        text(key).is_some_and(|uri| uri.contains(&part))
    };
    REQUIRED_KEYS.iter().all(|key| text(key).is_some())
        && text(PASSWORD_KEY) == Some(password.as_str())
        && referenced.is_none_or(|referenced| referenced == password)
        && same_user
        && URI_PASSWORD_DELIMITERS.into_iter().all(embeds_password)
}

/// All characters except the unreserved ones of RFC 3986, section 2.3.
const URI_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

pub(super) fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, URI_ENCODE_SET).to_string()
}

/// The time limit per host in libpq, in seconds. It includes the login, which can take a second on
/// a busy or distant server, and libpq before 17 accepts no lower value. `load_balance_hosts` is
/// omitted because libpq before 16 rejects it.
const URI_OPTIONS: &str = "connect_timeout=2";
/// Linux never abandons a TCP handshake sooner than this.
const MIN_TCP_TIMEOUT_MS: i32 = 1000;
const MAX_TCP_TIMEOUT_MS: i32 = 3000;
/// The time that a client spends outside its two waits: the first retransmission, and its logins.
const RECONNECT_OVERHEAD_MS: i32 = 300;
/// Selects the primary in libpq, which uses the last occurrence of the option and supports
/// `primary` only since version 14.
const TARGET_READ_WRITE: &str = "target_session_attrs=read-write";
/// Selects the primary in postgres.js, which uses the first occurrence of the option. Its version 3
/// accepts a standby as `read-write`.
const TARGET_PRIMARY: &str = "target_session_attrs=primary";
/// Primary selection and keepalives for pgJDBC. The driver caches each host's role for
/// `hostRecheckSeconds` (10 by default) and does not try other hosts as primary during that time.
const JDBC_OPTIONS: &str = "targetServerType=primary&tcpKeepAlive=true&hostRecheckSeconds=1";

impl AppSecret {
    /// Returns the desired content for the instances in `placed`. `may_be_primary` returns whether
    /// the residency policy permits a primary in the given region.
    #[must_use]
    pub fn new(
        store: &PrivacyDataStore,
        placed: &[SlotAssignment],
        may_be_primary: impl Fn(&str) -> bool,
    ) -> Self {
        let name = store.name_any();
        let namespace = store.namespace().unwrap_or_default();
        let mut ordered: Vec<&SlotAssignment> = placed.iter().collect();
        ordered.sort_by_key(|p| (!may_be_primary(&p.region), p.slot));
        Self {
            username: store.spec.database.owner.clone(),
            database: store.spec.database.name.clone(),
            hosts: ordered
                .iter()
                .map(|p| format!("{}.{namespace}.svc", names::instance(&name, p.slot)))
                .chain(remote_hosts(store))
                .collect(),
            service: format!("{}.{namespace}.svc", names::rw(&name)),
            mount_path: format!("/etc/domicile/{name}"),
            detection_seconds: Some(store.spec.failover.detection_seconds),
        }
    }

    /// Returns how long a client waits for a host that acknowledges no packets, in milliseconds.
    ///
    /// If the primary's node is lost, a client waits twice: on its open connection, and when it
    /// tries that host again. Both waits should end just after the failover: a client that is early
    /// waits a third time. A client with a single host gains nothing by giving up early.
    fn tcp_timeout_ms(&self) -> i32 {
        let Some(seconds) = self.detection_seconds.filter(|_| self.hosts.len() > 1) else {
            return MAX_TCP_TIMEOUT_MS;
        };
        let half_detection = seconds.saturating_mul(500);
        (half_detection - RECONNECT_OVERHEAD_MS / 2).clamp(MIN_TCP_TIMEOUT_MS, MAX_TCP_TIMEOUT_MS)
    }

    /// Hashes the content without the password, together with the fingerprint of the CA bundle.
    #[must_use]
    pub fn hash(&self, ca_fingerprint: &str) -> String {
        hash(&json!([self.data("", ""), ca_fingerprint]))
    }

    /// Returns the Secret's keys and values.
    #[must_use]
    pub fn data(&self, password: &str, ca: &str) -> BTreeMap<String, String> {
        let port = names::POSTGRES_PORT;
        let hosts = self
            .hosts
            .iter()
            .map(|h| format!("{h}:{port}"))
            .collect::<Vec<_>>()
            .join(",");
        let (user, database, service) = (&self.username, &self.database, &self.service);
        let encoded_password = percent_encode(password);
        let tls_options = format!("sslmode=verify-full&sslrootcert={}/ca.crt", self.mount_path);
        // A single host needs no primary selection, and some URI parsers reject a repeated option.
        let target = if self.hosts.len() > 1 {
            format!("{TARGET_PRIMARY}&{TARGET_READ_WRITE}")
        } else {
            TARGET_READ_WRITE.to_owned()
        };
        let tcp_timeout_ms = self.tcp_timeout_ms();
        // pgJDBC takes whole seconds. Unlike libpq's timeout, this one does not interrupt a login.
        let jdbc_timeout = ((tcp_timeout_ms + RECONNECT_OVERHEAD_MS / 2) / 1000).min(2);
        // Recent versions of pgJDBC share that timeout among all hosts. A lost node or the login
        // to a standby can use it up, so the first host must usually be the primary.
        let jdbc_hosts = if self.hosts.len() > 1 && !service.is_empty() {
            format!("{service}:{port},{hosts}")
        } else {
            hosts.clone()
        };
        let pairs = [
            ("username", user.clone()),
            (PASSWORD_KEY, password.to_owned()),
            ("database", database.clone()),
            ("host", service.clone()),
            ("port", port.to_string()),
            (
                "uri",
                format!(
                    "postgresql://{user}:{encoded_password}@{hosts}/{database}?{target}&{URI_OPTIONS}&tcp_user_timeout={tcp_timeout_ms}&{tls_options}"
                ),
            ),
            (
                "database-url",
                format!(
                    "postgresql://{user}:{encoded_password}@{service}:{port}/{database}?{tls_options}"
                ),
            ),
            (
                "jdbc-uri",
                format!(
                    "jdbc:postgresql://{jdbc_hosts}/{database}?user={user}&password={encoded_password}&{JDBC_OPTIONS}&connectTimeout={jdbc_timeout}&{tls_options}"
                ),
            ),
            ("hosts", hosts),
            ("ca.crt", ca.to_owned()),
        ];
        pairs.into_iter().map(|(k, v)| (k.to_owned(), v)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;
    use percent_encoding::percent_decode_str;
    use proptest::prelude::*;

    fn app_secret(hosts: &[&str]) -> AppSecret {
        AppSecret {
            username: "app".into(),
            database: "app".into(),
            hosts: hosts.iter().map(|h| (*h).to_owned()).collect(),
            service: "s-rw.ns.svc".into(),
            mount_path: "/etc/domicile/s".into(),
            detection_seconds: Some(3),
        }
    }

    fn secret(data: BTreeMap<String, String>) -> Secret {
        let bytes = data
            .into_iter()
            .map(|(k, v)| (k, ByteString(v.into_bytes())));
        let mut secret = Secret {
            data: Some(bytes.collect()),
            ..Secret::default()
        };
        secret.metadata.name = Some("s-app".into());
        secret
    }

    fn secret_with_password(password: &[u8]) -> Secret {
        let mut secret = secret(app_secret(&["s-1.ns.svc"]).data("pw", "CA"));
        let data = secret.data.as_mut().unwrap();
        data.insert(PASSWORD_KEY.into(), ByteString(password.to_vec()));
        secret
    }

    #[test]
    fn renders_connection_uri_for_each_driver() {
        let data = app_secret(&["s-1.ns.svc", "s-2.ns.svc"]).data("S3cure/p@ss#1", "CA");
        let tls = "sslmode=verify-full&sslrootcert=/etc/domicile/s/ca.crt";
        assert_eq!(
            data["uri"],
            format!(
                "postgresql://app:S3cure%2Fp%40ss%231@s-1.ns.svc:5432,s-2.ns.svc:5432/app?target_session_attrs=primary\
                 &target_session_attrs=read-write&connect_timeout=2&tcp_user_timeout=1350&{tls}"
            )
        );
        assert_eq!(
            data["database-url"],
            format!("postgresql://app:S3cure%2Fp%40ss%231@s-rw.ns.svc:5432/app?{tls}")
        );
        assert_eq!(
            data["jdbc-uri"],
            format!(
                "jdbc:postgresql://s-rw.ns.svc:5432,s-1.ns.svc:5432,s-2.ns.svc:5432/app?user=app&password=S3cure%2Fp%40ss%231\
                 &targetServerType=primary&tcpKeepAlive=true&hostRecheckSeconds=1&connectTimeout=1&{tls}"
            )
        );
        assert_eq!(data["password"], "S3cure/p@ss#1");
        let single_host = app_secret(&["s-1.ns.svc"]).data("pw", "CA");
        assert!(
            single_host["uri"].contains("/app?target_session_attrs=read-write&connect_timeout")
        );
        assert_eq!(data.len(), REQUIRED_KEYS.len());
    }

    #[test]
    fn client_timeouts_follow_detection_timeout_if_there_is_another_host() {
        for (hosts, detection_seconds, libpq, jdbc) in [
            (&["a", "b"][..], Some(1), 1000, 1),
            (&["a", "b"], Some(4), 1850, 2),
            (&["a", "b"], Some(300), 3000, 2),
            (&["a", "b"], None, 3000, 2),
            (&["a"], Some(1), 3000, 2),
        ] {
            let secret = AppSecret {
                detection_seconds,
                ..app_secret(hosts)
            };
            let data = secret.data("pw", "CA");
            assert!(data["uri"].contains(&format!("&tcp_user_timeout={libpq}&")));
            assert!(data["jdbc-uri"].contains(&format!("&connectTimeout={jdbc}&")));
        }
    }

    #[test]
    fn detects_manually_changed_credentials() {
        assert!(is_consistent(&secret_with_password(b"pw"), None));
        // With a trailing newline from `echo`, the URIs are correct, but a client that reads the
        // key directly fails to authenticate.
        assert!(!is_consistent(&secret_with_password(b"pw\n"), None));
        assert!(!is_consistent(&secret_with_password(b"other"), None));
        assert!(!is_consistent(&secret_with_password(b""), None));
        assert!(!is_consistent(&secret_with_password(b"pw"), Some("named")));
        assert!(is_consistent(&secret_with_password(b"pw"), Some("pw")));
        // A prefix of the password in the URIs.
        assert!(!is_consistent(&secret_with_password(b"p"), None));
        let mut renamed = secret_with_password(b"pw");
        let data = renamed.data.as_mut().unwrap();
        data.insert("username".into(), ByteString(b"other".to_vec()));
        assert!(!is_consistent(&renamed, None));
        assert_eq!(
            read_password(&secret_with_password(b"pw\r\n"), PASSWORD_KEY),
            Ok(Some("pw".into()))
        );
        assert_eq!(
            read_password(&secret_with_password(b"\n"), PASSWORD_KEY),
            Ok(None)
        );
        assert_eq!(
            read_password(&secret_with_password(b"pw"), "none"),
            Ok(None)
        );
    }

    #[test]
    fn reports_invalid_password_without_replacing_it() {
        for bytes in [&b"p\xffw"[..], b"p\0w"] {
            let secret = secret_with_password(bytes);
            let unusable = UnusablePassword::detect(None, Some(&secret)).unwrap();
            assert!(!unusable.has_fallback);
            assert!(unusable.message.contains("Secret s-app, key password"));
        }
        let missing = Err(PasswordError::SharedSecretMissing {
            secret: "shared".into(),
        });
        for (existing, has_fallback) in [
            (Some(secret_with_password(b"pw")), true),
            (Some(secret_with_password(b"p\0w")), false),
            (None, false),
        ] {
            let unusable = UnusablePassword::detect(Some(&missing), existing.as_ref()).unwrap();
            assert_eq!(unusable.has_fallback, has_fallback);
        }
        assert_eq!(
            UnusablePassword::detect(None, Some(&secret_with_password(b"pw"))),
            None
        );
        assert_eq!(
            UnusablePassword::detect(Some(&Ok("new".into())), None),
            None
        );
    }

    proptest! {
        /// Every password survives a round trip through each URI and cannot be mistaken for another
        /// URI component.
        #[test]
        fn any_password_round_trips_through_uris(password in "\\PC{1,40}") {
            let data = app_secret(&["s-1.ns.svc", "s-2.ns.svc"]).data(&password, "CA");
            for (key, before, after) in [
                ("uri", "postgresql://app:", "@s-1.ns.svc"),
                ("database-url", "postgresql://app:", "@s-rw.ns.svc"),
                ("jdbc-uri", "user=app&password=", "&"),
            ] {
                let (_, rest) = data[key].split_once(before).unwrap();
                let (embedded, _) = rest.split_once(after).unwrap();
                prop_assert!(embedded.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._~%".contains(&b)));
                prop_assert_eq!(percent_decode_str(embedded).decode_utf8().unwrap(), password.as_str());
            }
            prop_assert!(is_consistent(&secret(data), None));
        }
    }
}
