//! Mutual TLS between the instance managers of a store (one replicated PostgreSQL cluster), with
//! certificates from the store's CA.
//!
//! A peer is identified by the instance name in its certificate. Session resumption is disabled,
//! because it would admit a peer whose certificate is no longer trusted.

use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use rustls::client::Resumption;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::sync::watch;
use tracing::{info, warn};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use domicile_api::{names, pooling};
use domicile_shared::tls::Certificate;

/// The ALPN identifier of the peer protocol. A new protocol version needs a new identifier.
const ALPN_PROTOCOL: &[u8] = b"domicile-peers/1";

/// The TLS client and server configurations for the current certificate.
#[derive(Debug)]
pub(super) struct PeerIdentity {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    /// Increases with each new certificate.
    pub(super) generation: u64,
}

/// The parsed contents of a certificate Secret.
struct ParsedCertificate {
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

fn parse_certificate(certificate: &Certificate) -> anyhow::Result<ParsedCertificate> {
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(certificate.ca()) {
        roots.add(root.context("ca.crt")?).context("ca.crt")?;
    }
    ensure!(!roots.is_empty(), "ca.crt contains no certificate");
    let chain = CertificateDer::pem_slice_iter(certificate.cert())
        .collect::<Result<Vec<_>, _>>()
        .context("tls.crt")?;
    let key = PrivateKeyDer::from_pem_slice(certificate.key()).context("tls.key")?;
    Ok(ParsedCertificate {
        roots: Arc::new(roots),
        chain,
        key,
    })
}

/// Builds a TLS client configuration that authenticates with this instance's certificate and
/// verifies the server's name against the store's CA.
pub(crate) fn tls_client_config(certificate: &Certificate) -> anyhow::Result<ClientConfig> {
    build_client_config(&parse_certificate(certificate)?)
}

fn build_client_config(parsed: &ParsedCertificate) -> anyhow::Result<ClientConfig> {
    let mut client = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(parsed.roots.clone())
        .with_client_auth_cert(parsed.chain.clone(), parsed.key.clone_key())?;
    client.resumption = Resumption::disabled();
    Ok(client)
}

impl PeerIdentity {
    fn new(certificate: &Certificate, generation: u64) -> anyhow::Result<Self> {
        let parsed = parse_certificate(certificate)?;
        let mut client = build_client_config(&parsed)?;
        client.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
        let ParsedCertificate { roots, chain, key } = parsed;
        let provider = Arc::new(ring::default_provider());

        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build()?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        server.alpn_protocols = vec![ALPN_PROTOCOL.to_vec(), pooling::ALPN_PROTOCOL.to_vec()];

        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
            generation,
        })
    }
}

/// Publishes a new identity whenever the certificate changes. If the new certificate is invalid,
/// the previous identity stays in use.
pub(super) async fn watch_certificate(
    mut certificate: watch::Receiver<Option<Certificate>>,
    identity_tx: watch::Sender<Option<Arc<PeerIdentity>>>,
) {
    let mut previous = None;
    let mut generation = 0;
    loop {
        let current = certificate.borrow_and_update().clone();
        if let Some(current) = current
            && previous.as_ref() != Some(&current)
        {
            generation += 1;
            match PeerIdentity::new(&current, generation) {
                Ok(identity) => {
                    info!(
                        generation,
                        "loaded a new TLS certificate for connections between instances"
                    );
                    identity_tx.send_replace(Some(Arc::new(identity)));
                }
                Err(e) => {
                    warn!(
                        error = format!("{e:#}"),
                        "failed to load the TLS certificate for connections between instances from its Secret"
                    );
                }
            }
            previous = Some(current);
        }
        if certificate.changed().await.is_err() {
            // The sender is gone, so keep the current identity indefinitely.
            std::future::pending::<()>().await;
        }
    }
}

fn parse_client_certificate<'a>(
    chain: Option<&'a [CertificateDer<'_>]>,
) -> anyhow::Result<X509Certificate<'a>> {
    let certificate = chain
        .and_then(<[_]>::first)
        .context("the client presented no certificate")?;
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
        .map_err(|_| anyhow!("failed to parse the client certificate"))?;
    Ok(parsed)
}

fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    certificate
        .subject()
        .iter_common_name()
        .next()?
        .as_str()
        .ok()
}

/// Checks that a client certificate that the TLS handshake has verified belongs to this store's
/// poolers. The store's CA also issues certificates to other clients.
pub(super) fn ensure_pooler(
    store: &str,
    chain: Option<&[CertificateDer<'_>]>,
) -> anyhow::Result<()> {
    let (parsed, pooler) = (parse_client_certificate(chain)?, names::pooler(store));
    ensure!(
        common_name(&parsed) == Some(pooler.as_str()),
        "the client requested the pooler protocol, but its certificate is not for {pooler}"
    );
    Ok(())
}

/// Returns the instance name in a client certificate that the TLS handshake has verified. Fails if
/// the certificate does not belong to another instance of this store.
pub(super) fn client_instance_name(
    store: &str,
    local_name: &str,
    chain: Option<&[CertificateDer<'_>]>,
) -> anyhow::Result<String> {
    let parsed = parse_client_certificate(chain)?;
    let subject = common_name(&parsed);
    let alt_names = parsed.subject_alternative_name().ok().flatten();
    let mut instance_names = alt_names
        .iter()
        .flat_map(|san| &san.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) if names::slot(store, name).is_some() => Some(*name),
            _ => None,
        });
    // Reject a certificate that names more than one instance.
    match (instance_names.next(), instance_names.next()) {
        (Some(name), None) if name == local_name => {
            bail!("the client presented this instance's own certificate")
        }
        (Some(name), None) if subject == Some(name) => Ok(name.to_owned()),
        _ => Err(anyhow!(
            "the client certificate is for {:?}, which is not an instance of {store}",
            subject
                .unwrap_or_default()
                .chars()
                .take(64)
                .collect::<String>()
        )),
    }
}
