//! Validates the operator's proxy, CA and cloud endpoint variables, and passes them on to the pods
//! that connect to external systems.

use std::collections::BTreeMap;

use anyhow::ensure;
use domicile_cloud::environment::NETWORK_VARIABLES;
use domicile_cloud::proxy::ProxySettings;
use domicile_shared::root_cas::EXTRA_CA_VARIABLE;
use hyper::Uri;
use serde_json::Value;

use super::manifests::set_env;
use super::proxy_secret::ProxySecret;

const URL_VARIABLES: [&str; 4] = [
    "AWS_ENDPOINT_URL_STS",
    "AZURE_AUTHORITY_HOST",
    "AZURE_RESOURCE_MANAGER_ENDPOINT",
    "CLOUDSDK_AUTH_TOKEN_HOST",
];
/// Azure's webhook injects this default. Passing it on would restart every store when the operator
/// gets an identity.
const INJECTED_DEFAULT: (&str, &str) =
    ("AZURE_AUTHORITY_HOST", "https://login.microsoftonline.com");

/// The network variables that are set.
#[derive(Clone, Default)]
pub struct NetworkEnv {
    /// The variables without credentials, in a fixed order.
    variables: Vec<(&'static str, String)>,
    pub proxy_secret: ProxySecret,
}

impl std::fmt::Debug for NetworkEnv {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list()
            .entries(self.variables.iter().map(|(name, _)| name))
            .finish()
    }
}

impl NetworkEnv {
    /// Reads the process environment. Fails on an invalid value, so that no pod is replaced for it.
    pub fn from_env() -> anyhow::Result<Self> {
        ProxySettings::from_env()?;
        Self::parse(|name| std::env::var(name).ok())
    }

    pub(crate) fn parse(read: impl Fn(&str) -> Option<String>) -> anyhow::Result<Self> {
        let (mut variables, mut secret_urls) = (Vec::new(), BTreeMap::new());
        let mut proxy_values = BTreeMap::new();
        for name in NETWORK_VARIABLES {
            let value = read(name).unwrap_or_default();
            let is_proxy = name.to_ascii_uppercase().ends_with("_PROXY");
            if is_proxy {
                proxy_values.insert(name.to_owned(), value.clone().into_bytes());
            }
            if value.trim().is_empty() || (name, value.trim_end_matches('/')) == INJECTED_DEFAULT {
                continue;
            }
            ensure!(
                name != EXTRA_CA_VARIABLE || is_certificate_bundle(&value),
                "failed to parse {name} (chart value extraCACerts): it must contain only PEM-encoded certificates"
            );
            ensure!(
                !URL_VARIABLES.contains(&name) || is_http_url(&value),
                "failed to parse {name}: use the form https://HOST"
            );
            if is_proxy && value.contains('@') {
                secret_urls.insert(name.to_owned(), value.into_bytes());
            } else {
                variables.push((name, value));
            }
        }
        Ok(Self {
            variables,
            proxy_secret: ProxySecret::new(secret_urls, proxy_values),
        })
    }

    /// Sets the variables in a container. `proxy_secret` names the Secret with the proxy's
    /// credentials.
    pub fn apply(&self, container: &mut Value, proxy_secret: &str) {
        for (name, value) in &self.variables {
            set_env(container, name, value);
        }
        self.proxy_secret.apply(container, proxy_secret);
    }
}

fn is_http_url(text: &str) -> bool {
    text.parse::<Uri>()
        .is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")))
}

/// Rejects any other PEM block, because a private key would be copied into every pod spec.
fn is_certificate_bundle(text: &str) -> bool {
    let is_certificate = |block: &pem::Pem| {
        block.tag() == "CERTIFICATE"
            && x509_parser::parse_x509_certificate(block.contents()).is_ok()
    };
    pem::parse_many(text)
        .is_ok_and(|blocks| !blocks.is_empty() && blocks.iter().all(is_certificate))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn container_env(name: &str, value: &str) -> anyhow::Result<Value> {
        let mut container = json!({});
        NetworkEnv::parse(|other| (other == name).then(|| value.to_owned()))?
            .apply(&mut container, "s");
        Ok(container["env"].take())
    }

    #[test]
    fn passes_on_network_settings_but_no_identity() {
        assert_eq!(
            container_env("HTTPS_PROXY", "http://proxy.example/$$").unwrap(),
            json!([{ "name": "HTTPS_PROXY", "value": "http://proxy.example/$$$$" }])
        );
        for (name, value) in [
            ("AWS_ROLE_ARN", "operator"),
            ("NO_PROXY", ""),
            INJECTED_DEFAULT,
        ] {
            assert_eq!(container_env(name, value).unwrap(), Value::Null, "{name}");
        }
    }

    #[test]
    fn proxy_secret_keeps_the_keys_that_older_pods_refer_to() {
        let read = |name: &str| match name {
            "HTTPS_PROXY" => Some("u:hunter2@proxy.example".to_owned()),
            "HTTP_PROXY" => Some("proxy.example".to_owned()),
            _ => None,
        };
        let content = NetworkEnv::parse(read).unwrap().proxy_secret.content();
        assert_eq!(content["HTTP_PROXY"], b"proxy.example", "password removed");
        assert!(content["http_proxy"].is_empty(), "URL removed");
    }

    #[test]
    fn rejects_invalid_certificates_and_urls() {
        let generated = rcgen::generate_simple_self_signed(Vec::new()).unwrap();
        let certificate = generated.cert.pem();
        assert!(container_env(EXTRA_CA_VARIABLE, &certificate.repeat(2)).is_ok());
        let with_key = certificate + &generated.signing_key.serialize_pem();
        for (name, value) in [
            (EXTRA_CA_VARIABLE, with_key.as_str()),
            (EXTRA_CA_VARIABLE, "/etc/ssl/ca.pem"),
            ("AWS_ENDPOINT_URL_STS", "sts.example"),
        ] {
            assert!(
                container_env(name, value)
                    .unwrap_err()
                    .to_string()
                    .contains(name)
            );
        }
    }
}
