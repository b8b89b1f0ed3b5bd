//! Builds the mutual TLS configuration with which the operator and the drill client authenticate
//! each other. The drill client is the load generator of a failover drill.
//!
//! Both sides present the certificate issued for this run of the drill, and accept no other.
//! Trusting the CA is not enough, because it also signs the certificates of the PostgreSQL
//! instances and of the gateways (the API servers for privacy requests). TLS session resumption is
//! disabled.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use rustls::client::Resumption;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use domicile_shared::postgres::tls_client_config;

/// The PEM contents of a run's Secret. Does not implement `Debug`, which would print the key.
#[derive(Clone, Copy)]
pub struct RunCertificate<'a> {
    /// The store's CA bundle.
    pub ca: &'a [u8],
    pub cert: &'a [u8],
    pub key: &'a [u8],
}

impl RunCertificate<'_> {
    /// Returns the leaf certificate, which the peer must present.
    pub fn leaf(&self) -> anyhow::Result<CertificateDer<'static>> {
        let mut chain = CertificateDer::pem_slice_iter(self.cert);
        let first = chain.next().context("tls.crt contains no certificate")?;
        first.context("tls.crt is not valid PEM")
    }

    /// Returns the TLS configuration for connecting with the run's certificate.
    pub fn client_tls_config(&self) -> anyhow::Result<Arc<ClientConfig>> {
        let pair = (self.cert, self.key);
        let mut config = tls_client_config(Some(self.ca), Some(pair))?;
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    /// Returns the TLS configuration of the drill client's command port.
    pub fn server_tls_config(&self) -> anyhow::Result<Arc<ServerConfig>> {
        let mut roots = RootCertStore::empty();
        for root in CertificateDer::pem_slice_iter(self.ca) {
            roots
                .add(root.context("failed to parse ca.crt")?)
                .context("invalid CA certificate in ca.crt")?;
        }
        ensure!(!roots.is_empty(), "ca.crt contains no certificate");
        let chain = CertificateDer::pem_slice_iter(self.cert)
            .collect::<Result<Vec<_>, _>>()
            .context("failed to parse tls.crt")?;
        let key = PrivateKeyDer::from_pem_slice(self.key).context("failed to parse tls.key")?;
        let provider = Arc::new(ring::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
                .build()?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .context("tls.key does not match tls.crt")?;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }
}
