//! Builds the TLS server configuration of the gateway and the desk, and reloads it when the
//! certificate files change.
//!
//! A renewed certificate is served without a restart. A partial update, such as a new certificate
//! with the old key, is never applied: the previous configuration stays in effect.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig};
use tokio::sync::watch;
use tracing::{info, warn};

/// How often the files are checked for changes. The kubelet itself takes up to a minute to update a
/// mounted Secret.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The locations of a server's certificate files.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    /// Directory with the default `tls.crt` and `tls.key`.
    pub serving_dir: PathBuf,
    /// The CA bundle for verifying client certificates.
    pub client_ca: Option<PathBuf>,
    /// A host name, and the directory with the certificate for clients that request that name by
    /// SNI. While that certificate is missing or invalid, they get the default certificate.
    pub sni_host: Option<(String, PathBuf)>,
}

/// The contents of the files, which are compared to detect changes.
#[derive(Clone, PartialEq, Eq)]
struct TlsFileContents {
    serving: PemPair,
    client_ca: Option<Vec<u8>>,
    sni_host: Option<PemPair>,
}

/// A PEM-encoded certificate chain and its private key.
#[derive(Clone, PartialEq, Eq)]
struct PemPair {
    cert: Vec<u8>,
    key: Vec<u8>,
}

fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))
}

impl PemPair {
    fn read(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            cert: read_file(&dir.join("tls.crt"))?,
            key: read_file(&dir.join("tls.key"))?,
        })
    }

    /// Parses the pair and checks that the key matches the certificate. `dir` is used only in error
    /// messages.
    fn to_certified_key(&self, dir: &Path) -> anyhow::Result<Arc<CertifiedKey>> {
        let location = dir.display();
        let chain: Vec<_> = CertificateDer::pem_slice_iter(&self.cert)
            .collect::<Result<_, _>>()
            .ok()
            .filter(|c: &Vec<_>| !c.is_empty())
            .with_context(|| format!("{location}/tls.crt does not contain a PEM certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(&self.key)
            .ok()
            .with_context(|| format!("{location}/tls.key does not contain a PEM private key"))?;
        let certified = CertifiedKey::from_der(chain, key, &ring::default_provider());
        let certified = certified.with_context(|| {
            format!("the certificate and the private key in {location} do not match")
        })?;
        Ok(Arc::new(certified))
    }
}

/// Selects the server certificate by SNI.
#[derive(Debug)]
struct SniResolver {
    default_cert: Arc<CertifiedKey>,
    /// A host name, and the certificate for clients that request it.
    sni_host: Option<(String, Arc<CertifiedKey>)>,
}

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host_cert = self.sni_host.as_ref().filter(|(host, _)| {
            let server_name = hello.server_name();
            server_name.is_some_and(|name| name.eq_ignore_ascii_case(host))
        });
        Some(
            host_cert
                .map_or(&self.default_cert, |(_, host_cert)| host_cert)
                .clone(),
        )
    }
}

impl TlsFiles {
    fn read(&self) -> anyhow::Result<TlsFileContents> {
        Ok(TlsFileContents {
            serving: PemPair::read(&self.serving_dir)?,
            client_ca: self.client_ca.as_deref().map(read_file).transpose()?,
            sni_host: self
                .sni_host
                .as_ref()
                .and_then(|(_, dir)| PemPair::read(dir).ok()),
        })
    }

    fn build_config(&self, contents: &TlsFileContents) -> anyhow::Result<ServerConfig> {
        let default_cert = contents.serving.to_certified_key(&self.serving_dir)?;
        let sni_host = self.sni_host.as_ref().and_then(|(host, dir)| {
            let certified = match &contents.sni_host {
                Some(pair) => pair.to_certified_key(dir),
                None => Err(anyhow::anyhow!("failed to read tls.crt and tls.key in {}", dir.display())),
            };
            match certified {
                Ok(sni_host) => Some((host.clone(), sni_host)),
                Err(e) => {
                    warn!(
                        %host,
                        error = format!("{e:#}"),
                        "failed to load the certificate for this host; serving the workflow's default certificate instead"
                    );
                    None
                }
            }
        });
        let provider = Arc::new(ring::default_provider());
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?;
        let builder = match &contents.client_ca {
            None => builder.with_no_client_auth(),
            Some(pem) => {
                let mut roots = RootCertStore::empty();
                for cert in CertificateDer::pem_slice_iter(pem) {
                    roots.add(cert.ok().context("the client CA file is not valid PEM")?)?;
                }
                // Client certificates are optional, because a client may use a bearer token
                // instead.
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
                        .allow_unauthenticated()
                        .build()
                        .context("failed to load the client CA certificates")?;
                builder.with_client_cert_verifier(verifier)
            }
        };
        let mut config = builder.with_cert_resolver(Arc::new(SniResolver {
            default_cert,
            sni_host,
        }));
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

/// Loads the TLS configuration, and keeps reloading it until all receivers are dropped. Fails if
/// the initial load fails.
pub fn load_and_watch(files: TlsFiles) -> anyhow::Result<watch::Receiver<Arc<ServerConfig>>> {
    let mut last = files.read()?;
    let (tx, rx) = watch::channel(Arc::new(files.build_config(&last)?));
    tokio::spawn(async move {
        loop {
            tokio::select! {
                () = tx.closed() => return,
                () = tokio::time::sleep(RELOAD_INTERVAL) => {}
            }
            let changed = files.read().and_then(|current| {
                if current == last {
                    return Ok(None);
                }
                let config = files.build_config(&current)?;
                Ok(Some((current, config)))
            });
            match changed {
                Ok(None) => {}
                Ok(Some((current, config))) => {
                    last = current;
                    tx.send_replace(Arc::new(config));
                    info!("reloaded the TLS certificate");
                }
                // This can also happen while the kubelet is updating the volume.
                Err(e) => warn!(
                    error = format!("{e:#}"),
                    "failed to reload the TLS certificate; keeping the current one"
                ),
            }
        }
    });
    Ok(rx)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "desk.example";

    fn write_pair(dir: &Path, cert: &str, key: &str) {
        std::fs::write(dir.join("tls.crt"), cert).unwrap();
        std::fs::write(dir.join("tls.key"), key).unwrap();
    }

    fn self_signed_pair() -> (String, String) {
        let generated =
            rcgen::generate_simple_self_signed(["gateway", HOST].map(str::to_owned)).unwrap();
        (generated.cert.pem(), generated.signing_key.serialize_pem())
    }

    #[tokio::test(start_paused = true)]
    async fn ignores_mismatched_pair_until_update_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let files = TlsFiles {
            serving_dir: dir.path().to_owned(),
            ..TlsFiles::default()
        };
        assert!(load_and_watch(files.clone()).is_err());
        let (first, second) = (self_signed_pair(), self_signed_pair());
        write_pair(dir.path(), &first.0, &first.1);
        let mut config = load_and_watch(files).unwrap();
        // The new certificate with the old key.
        write_pair(dir.path(), &second.0, &first.1);
        tokio::time::sleep(RELOAD_INTERVAL * 3).await;
        assert!(!config.has_changed().unwrap());
        write_pair(dir.path(), &second.0, &second.1);
        config.changed().await.unwrap();
    }

    #[tokio::test]
    async fn rejects_missing_or_invalid_client_ca() {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = self_signed_pair();
        write_pair(dir.path(), &cert, &key);
        let ca = dir.path().join("ca.crt");
        let files = TlsFiles {
            serving_dir: dir.path().to_owned(),
            client_ca: Some(ca.clone()),
            sni_host: None,
        };
        assert!(load_and_watch(files.clone()).is_err());
        std::fs::write(&ca, "no certificate").unwrap();
        assert!(load_and_watch(files.clone()).is_err());
        std::fs::write(&ca, &cert).unwrap();
        assert!(load_and_watch(files).is_ok());
    }

    /// Returns whether the server presents `cert` to a client that requests `host` and trusts only
    /// that certificate.
    fn serves_certificate(config: &Arc<ServerConfig>, host: &'static str, cert: &str) -> bool {
        let mut roots = RootCertStore::empty();
        let cert = CertificateDer::from_pem_slice(cert.as_bytes()).unwrap();
        roots.add(cert).unwrap();
        let client = rustls::ClientConfig::builder_with_provider(ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = host.try_into().unwrap();
        let mut client = rustls::ClientConnection::new(client.into(), name).unwrap();
        let mut server = rustls::ServerConnection::new(config.clone()).unwrap();
        let mut buffer = Vec::new();
        client.write_tls(&mut buffer).unwrap();
        server.read_tls(&mut buffer.as_slice()).unwrap();
        server.process_new_packets().unwrap();
        let mut buffer = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut buffer).unwrap();
        }
        client.read_tls(&mut buffer.as_slice()).unwrap();
        client.process_new_packets().is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn serves_sni_certificate_once_it_exists() {
        let (dir, host_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (serving, host_pair) = (self_signed_pair(), self_signed_pair());
        write_pair(dir.path(), &serving.0, &serving.1);
        let files = TlsFiles {
            serving_dir: dir.path().to_owned(),
            client_ca: None,
            sni_host: Some((HOST.to_owned(), host_dir.path().to_owned())),
        };
        let mut config = load_and_watch(files).unwrap();
        assert!(serves_certificate(
            &config.borrow_and_update(),
            HOST,
            &serving.0
        ));
        write_pair(host_dir.path(), &host_pair.0, &host_pair.1);
        config.changed().await.unwrap();
        let config = config.borrow().clone();
        assert!(serves_certificate(&config, HOST, &host_pair.0));
        assert!(!serves_certificate(&config, HOST, &serving.0));
        assert!(serves_certificate(&config, "gateway", &serving.0));
    }
}
