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
pub const LOOK: Duration = Duration::from_secs(5);

/// The locations of a server's certificate files.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    /// Directory with the default `tls.crt` and `tls.key`.
    pub serving: PathBuf,
    /// The CA bundle for verifying client certificates.
    pub client_ca: Option<PathBuf>,
    /// A host name, and the directory with the certificate for clients that request that name by
    /// SNI. While that certificate is missing or invalid, they get the default certificate.
    pub own: Option<(String, PathBuf)>,
}

/// The contents of the files, which are compared to detect changes.
#[derive(Clone, PartialEq, Eq)]
struct Content {
    serving: PemPair,
    client_ca: Option<Vec<u8>>,
    own: Option<PemPair>,
}

/// A PEM-encoded certificate chain and its private key.
#[derive(Clone, PartialEq, Eq)]
struct PemPair {
    cert: Vec<u8>,
    key: Vec<u8>,
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))
}

impl PemPair {
    fn read(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            cert: read(&dir.join("tls.crt"))?,
            key: read(&dir.join("tls.key"))?,
        })
    }

    /// Parses the pair and checks that the key matches the certificate. `dir` is used only in error
    /// messages.
    fn certified(&self, dir: &Path) -> anyhow::Result<Arc<CertifiedKey>> {
        let at = dir.display();
        let chain: Vec<_> = CertificateDer::pem_slice_iter(&self.cert)
            .collect::<Result<_, _>>()
            .ok()
            .filter(|c: &Vec<_>| !c.is_empty())
            .with_context(|| format!("{at}/tls.crt does not contain a PEM certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(&self.key)
            .ok()
            .with_context(|| format!("{at}/tls.key does not contain a PEM private key"))?;
        let certified = CertifiedKey::from_der(chain, key, &ring::default_provider());
        let certified = certified
            .with_context(|| format!("the certificate and the private key in {at} do not match"))?;
        Ok(Arc::new(certified))
    }
}

/// Selects the server certificate by SNI.
#[derive(Debug)]
struct ByHost {
    others: Arc<CertifiedKey>,
    own: Option<(String, Arc<CertifiedKey>)>,
}

impl ResolvesServerCert for ByHost {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let own = self.own.as_ref().filter(|(host, _)| {
            let asked = hello.server_name();
            asked.is_some_and(|name| name.eq_ignore_ascii_case(host))
        });
        Some(own.map_or(&self.others, |(_, own)| own).clone())
    }
}

impl TlsFiles {
    fn read(&self) -> anyhow::Result<Content> {
        Ok(Content {
            serving: PemPair::read(&self.serving)?,
            client_ca: self.client_ca.as_deref().map(read).transpose()?,
            own: self
                .own
                .as_ref()
                .and_then(|(_, dir)| PemPair::read(dir).ok()),
        })
    }

    fn configuration(&self, content: &Content) -> anyhow::Result<ServerConfig> {
        let others = content.serving.certified(&self.serving)?;
        let own = self.own.as_ref().and_then(|(host, dir)| {
            let certified = match &content.own {
                Some(pair) => pair.certified(dir),
                None => Err(anyhow::anyhow!("failed to read tls.crt and tls.key in {}", dir.display())),
            };
            match certified {
                Ok(own) => Some((host.clone(), own)),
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
        let builder = match &content.client_ca {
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
        let mut config = builder.with_cert_resolver(Arc::new(ByHost { others, own }));
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

/// Loads the TLS configuration, and keeps reloading it until all receivers are dropped. Fails if
/// the initial load fails.
pub fn follow(files: TlsFiles) -> anyhow::Result<watch::Receiver<Arc<ServerConfig>>> {
    let mut last = files.read()?;
    let (tx, rx) = watch::channel(Arc::new(files.configuration(&last)?));
    tokio::spawn(async move {
        loop {
            tokio::select! {
                () = tx.closed() => return,
                () = tokio::time::sleep(LOOK) => {}
            }
            let changed = files.read().and_then(|now| {
                if now == last {
                    return Ok(None);
                }
                let config = files.configuration(&now)?;
                Ok(Some((now, config)))
            });
            match changed {
                Ok(None) => {}
                Ok(Some((now, config))) => {
                    last = now;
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

    fn write(dir: &Path, cert: &str, key: &str) {
        std::fs::write(dir.join("tls.crt"), cert).unwrap();
        std::fs::write(dir.join("tls.key"), key).unwrap();
    }

    fn pair() -> (String, String) {
        let made =
            rcgen::generate_simple_self_signed(["gateway", HOST].map(str::to_owned)).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_taken_whole_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let files = TlsFiles {
            serving: dir.path().to_owned(),
            ..TlsFiles::default()
        };
        assert!(follow(files.clone()).is_err());
        let (one, two) = (pair(), pair());
        write(dir.path(), &one.0, &one.1);
        let mut config = follow(files).unwrap();
        // The new certificate with the old key.
        write(dir.path(), &two.0, &one.1);
        tokio::time::sleep(LOOK * 3).await;
        assert!(!config.has_changed().unwrap());
        write(dir.path(), &two.0, &two.1);
        config.changed().await.unwrap();
    }

    #[tokio::test]
    async fn an_authority_of_clients_must_be_one() {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = pair();
        write(dir.path(), &cert, &key);
        let ca = dir.path().join("ca.crt");
        let files = TlsFiles {
            serving: dir.path().to_owned(),
            client_ca: Some(ca.clone()),
            own: None,
        };
        assert!(follow(files.clone()).is_err());
        std::fs::write(&ca, "no certificate").unwrap();
        assert!(follow(files.clone()).is_err());
        std::fs::write(&ca, &cert).unwrap();
        assert!(follow(files).is_ok());
    }

    /// Returns whether the server presents `cert` to a client that requests `host` and trusts only
    /// that certificate.
    fn is_shown(config: &Arc<ServerConfig>, host: &'static str, cert: &str) -> bool {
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
        let mut wire = Vec::new();
        client.write_tls(&mut wire).unwrap();
        server.read_tls(&mut wire.as_slice()).unwrap();
        server.process_new_packets().unwrap();
        let mut wire = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut wire).unwrap();
        }
        client.read_tls(&mut wire.as_slice()).unwrap();
        client.process_new_packets().is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_has_its_own_certificate_once_that_is_there() {
        let (dir, own) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (serving, named) = (pair(), pair());
        write(dir.path(), &serving.0, &serving.1);
        let files = TlsFiles {
            serving: dir.path().to_owned(),
            client_ca: None,
            own: Some((HOST.to_owned(), own.path().to_owned())),
        };
        let mut config = follow(files).unwrap();
        assert!(is_shown(&config.borrow_and_update(), HOST, &serving.0));
        write(own.path(), &named.0, &named.1);
        config.changed().await.unwrap();
        let config = config.borrow().clone();
        assert!(is_shown(&config, HOST, &named.0));
        assert!(!is_shown(&config, HOST, &serving.0));
        assert!(is_shown(&config, "gateway", &serving.0));
    }
}
