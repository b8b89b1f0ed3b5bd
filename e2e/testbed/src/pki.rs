//! Generates the test bed's CAs, component certificates and kubeconfigs.
//!
//! Existing credentials are kept, because running components depend on them.

use crate::layout::write_atomically;
use crate::topology::{Cluster, KUBERNETES_SERVICE};
use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use serde_json::json;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

/// The PKI directory of one cluster, and the address of its API server.
#[derive(Clone, Debug)]
pub struct Pki {
    dir: PathBuf,
    server: String,
    cluster: Cluster,
}

struct Identity<'a> {
    file_stem: &'a str,
    user: &'a str,
    group: Option<&'a str>,
    dns_names: Vec<String>,
    addresses: Vec<Ipv4Addr>,
}

impl<'a> Identity<'a> {
    fn client(file: &'a str, user: &'a str, group: Option<&'a str>) -> Self {
        Self {
            file_stem: file,
            user,
            group,
            dns_names: Vec::new(),
            addresses: Vec::new(),
        }
    }
}

/// The client identity that aggregated API servers trust to assert the requesting user.
pub const FRONT_PROXY: &str = "front-proxy-client";
/// The Kubernetes superuser group.
const MASTERS: &str = "system:masters";

impl Pki {
    /// `server` is the API server's address as `host:port`.
    #[must_use]
    pub fn new(dir: PathBuf, server: &str, cluster: Cluster) -> Self {
        Self {
            dir,
            server: server.to_owned(),
            cluster,
        }
    }

    /// Returns the certificate path of a component or of a CA (`ca`, `front-proxy-ca`).
    #[must_use]
    pub fn certificate(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.crt"))
    }

    /// Returns the key path of a component, of a CA, or of `service-accounts`.
    #[must_use]
    pub fn key(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.key"))
    }

    /// Returns the path of the public key that verifies ServiceAccount tokens.
    #[must_use]
    pub fn service_account_public_key(&self) -> PathBuf {
        self.dir.join("service-accounts.pub")
    }

    /// Returns the kubeconfig path of a component, or of `admin`.
    #[must_use]
    pub fn kubeconfig(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.kubeconfig"))
    }

    /// Generates the missing keys, certificates and kubeconfigs.
    pub fn ensure(&self) -> Result<()> {
        fs::create_dir_all(&self.dir)
            .with_context(|| format!("failed to create {}", self.dir.display()))?;
        let issuer = self.ensure_ca("ca", "domicile-testbed-ca")?;
        let front_proxy = self.ensure_ca("front-proxy-ca", "domicile-testbed-front-proxy-ca")?;
        self.ensure_service_account_key()?;
        let cluster_names = [
            "kubernetes",
            "kubernetes.default",
            "kubernetes.default.svc",
            "kubernetes.default.svc.cluster.local",
            "localhost",
        ];
        let mut identities = vec![
            Identity {
                file_stem: "apiserver",
                user: "kube-apiserver",
                group: None,
                dns_names: cluster_names.map(str::to_owned).to_vec(),
                addresses: vec![
                    Ipv4Addr::LOCALHOST,
                    KUBERNETES_SERVICE,
                    self.cluster.control_plane(),
                ],
            },
            Identity::client("admin", "admin", Some(MASTERS)),
            Identity::client(
                "kubelet-client",
                "kube-apiserver-kubelet-client",
                Some(MASTERS),
            ),
            Identity::client("controller-manager", "system:kube-controller-manager", None),
            Identity::client("scheduler", "system:kube-scheduler", None),
            Identity::client("proxy", "system:kube-proxy", None),
        ];
        let nodes = self.cluster.nodes();
        let users: Vec<_> = nodes
            .map(|n| {
                (
                    format!("node-{}", n.name),
                    format!("system:node:{}", n.name),
                    n,
                )
            })
            .collect();
        for (file, user, node) in &users {
            identities.push(Identity {
                file_stem: file,
                user,
                group: Some("system:nodes"),
                dns_names: vec![node.name.to_owned()],
                addresses: vec![node.address()],
            });
        }
        for identity in identities {
            self.issue(&issuer, &identity)?;
        }
        // A certificate from this CA can assert any user identity, so the CA signs nothing else.
        self.issue(
            &front_proxy,
            &Identity::client(FRONT_PROXY, FRONT_PROXY, None),
        )
    }

    fn ensure_ca(&self, file: &str, name: &str) -> Result<Issuer<'static, KeyPair>> {
        let (certificate, key) = (self.certificate(file), self.key(file));
        if !certificate.exists() || !key.exists() {
            let pair = KeyPair::generate().context("failed to generate the CA key")?;
            let mut params = certificate_params(name, None);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages = vec![
                KeyUsagePurpose::KeyCertSign,
                KeyUsagePurpose::CrlSign,
                KeyUsagePurpose::DigitalSignature,
            ];
            let signed = params
                .self_signed(&pair)
                .context("failed to sign the CA certificate")?;
            write_secret(&key, &pair.serialize_pem())?;
            write_atomically(&certificate, signed.pem().as_bytes())?;
        }
        let pair =
            KeyPair::from_pem(&fs::read_to_string(&key)?).context("failed to read the CA key")?;
        Issuer::from_ca_cert_pem(&fs::read_to_string(&certificate)?, pair)
            .context("failed to read the CA certificate")
    }

    fn ensure_service_account_key(&self) -> Result<()> {
        let key = self.key("service-accounts");
        if !key.exists() || !self.service_account_public_key().exists() {
            let pair =
                KeyPair::generate().context("failed to generate the ServiceAccount signing key")?;
            write_atomically(
                &self.service_account_public_key(),
                pair.public_key_pem().as_bytes(),
            )?;
            write_secret(&key, &pair.serialize_pem())?;
        }
        Ok(())
    }

    fn issue(&self, issuer: &Issuer<'_, KeyPair>, identity: &Identity<'_>) -> Result<()> {
        let (certificate, key) = (
            self.certificate(identity.file_stem),
            self.key(identity.file_stem),
        );
        let kubeconfig = self.kubeconfig(identity.file_stem);
        if certificate.exists() && key.exists() && kubeconfig.exists() {
            return Ok(());
        }
        let pair = KeyPair::generate()
            .with_context(|| format!("failed to generate the key for {}", identity.file_stem))?;
        let mut params = certificate_params(identity.user, identity.group);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        for name in &identity.dns_names {
            params
                .subject_alt_names
                .push(SanType::DnsName(name.as_str().try_into()?));
        }
        params.subject_alt_names.extend(
            identity
                .addresses
                .iter()
                .map(|a| SanType::IpAddress(IpAddr::V4(*a))),
        );
        let signed = params.signed_by(&pair, issuer).with_context(|| {
            format!("failed to sign the certificate for {}", identity.file_stem)
        })?;
        write_secret(&key, &pair.serialize_pem())?;
        write_atomically(&certificate, signed.pem().as_bytes())?;

        // JSON is valid YAML. Credentials are referenced by path, except in the administrator's
        // kubeconfig, which users copy.
        let (cluster, user) = if identity.file_stem == "admin" {
            use base64::{Engine, engine::general_purpose::STANDARD};
            let read = |p: PathBuf| {
                fs::read(&p)
                    .map(|b| STANDARD.encode(b))
                    .with_context(|| format!("failed to read {}", p.display()))
            };
            (
                json!({"server": format!("https://{}", self.server), "certificate-authority-data": read(self.certificate("ca"))?}),
                json!({"client-certificate-data": read(certificate)?, "client-key-data": read(key)?}),
            )
        } else {
            (
                json!({"server": format!("https://{}", self.server), "certificate-authority": self.certificate("ca")}),
                json!({"client-certificate": certificate, "client-key": key}),
            )
        };
        let content = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "testbed",
            "clusters": [{"name": "testbed", "cluster": cluster}],
            "users": [{"name": identity.file_stem, "user": user}],
            "contexts": [{"name": "testbed", "context": {"cluster": "testbed", "user": identity.file_stem}}],
        });
        write_secret(&kubeconfig, &serde_json::to_string_pretty(&content)?)
    }
}

fn certificate_params(common_name: &str, organization: Option<&str>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    if let Some(o) = organization {
        params.distinguished_name.push(DnType::OrganizationName, o);
    }
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(2040, 1, 1);
    params
}

fn write_secret(path: &Path, content: &str) -> Result<()> {
    use std::os::unix::fs::PermissionsExt;
    write_atomically(path, content.as_bytes())?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))
        .with_context(|| format!("failed to restrict the permissions of {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ensure_is_idempotent() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::new(
            dir.path().to_owned(),
            "198.18.0.10:6443",
            Cluster::ALL_REGIONS,
        );
        pki.ensure().unwrap();
        let read = |p: PathBuf| fs::read_to_string(p).unwrap();
        let before = (
            read(pki.key("ca")),
            read(pki.certificate("node-w1")),
            read(pki.kubeconfig("admin")),
        );
        pki.ensure().unwrap();
        assert_eq!(
            before,
            (
                read(pki.key("ca")),
                read(pki.certificate("node-w1")),
                read(pki.kubeconfig("admin"))
            )
        );
        assert!(before.2.contains("198.18.0.10:6443"));
        let config = kube::config::Kubeconfig::read_from(pki.kubeconfig("admin")).unwrap();
        assert_eq!(config.current_context.as_deref(), Some("testbed"));
    }
}
