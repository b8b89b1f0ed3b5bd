//! Turns errors from the Kubernetes client and the kubeconfig into the one-line messages that the
//! CLI prints, which give the cause and the remedy.
//!
//! The only state is the API server URL, which is recorded so that connection errors can name it.

use std::error::Error as StdError;
use std::io::ErrorKind;
use std::sync::OnceLock;

use kube::client::AuthError;
use kube::config::KubeconfigError;
use kube::core::Status;
use kube::{Api, Error};
use serde::Serialize;
use serde::de::DeserializeOwned;

static API_SERVER_URL: OnceLock<String> = OnceLock::new();

/// The reason why part of a command's output is unavailable. The command prints it in place of that
/// part and continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{0}")]
#[serde(transparent)]
pub struct FetchError(String);

impl FetchError {
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

impl From<Error> for FetchError {
    fn from(error: Error) -> Self {
        Self(format_kube_error(&error))
    }
}

/// Records the API server URL for use in connection errors.
pub(super) fn set_api_server_url(url: String) {
    // A process uses only one API server, so the first value wins.
    let _ = API_SERVER_URL.set(url);
}

/// Gets an object, or `None` if it does not exist. Unlike `Api::get_opt`, this fails if the CRD is
/// not installed.
pub(super) async fn get_optional<K>(api: &Api<K>, name: &str) -> kube::Result<Option<K>>
where
    K: Clone + DeserializeOwned + std::fmt::Debug,
{
    match api.get(name).await {
        Ok(object) => Ok(Some(object)),
        Err(Error::Api(status)) if status.reason == "NotFound" => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the name that `input` is most likely a misspelling of, if any is close enough.
#[must_use]
pub(super) fn closest_match<'a>(input: &str, names: &'a [String]) -> Option<&'a str> {
    let input = input.to_lowercase();
    // Allow one edit, plus one for every four characters.
    let max_distance = 1 + input.len() / 4;
    let distance = names
        .iter()
        .map(|name| (strsim::damerau_levenshtein(&input, name), name));
    let (distance, name) = distance.min()?;
    (distance <= max_distance.min(3)).then_some(name)
}

/// Formats an error chain as one line, without repeating any cause.
#[must_use]
pub fn format_error(error: &anyhow::Error) -> String {
    let causes: Vec<&(dyn StdError + 'static)> = error.chain().collect();
    let recognized = causes
        .iter()
        .enumerate()
        .find_map(|(i, cause)| Some((i, describe_known_error(*cause)?)));
    let mut parts: Vec<String> = Vec::new();
    match recognized {
        Some((i, message)) => {
            // Drop outer errors that only repeat the library's text for this cause.
            let repeated = causes.get(i).map(ToString::to_string).unwrap_or_default();
            let outer = causes.iter().take(i).map(ToString::to_string);
            parts.extend(outer.filter(|text| !text.contains(&repeated)));
            parts.push(message);
        }
        None => {
            for cause in causes {
                let text = cause.to_string();
                if !parts.iter().any(|s| s.contains(&text)) {
                    parts.push(text);
                }
            }
        }
    }
    parts.join(": ")
}

fn describe_known_error(cause: &(dyn StdError + 'static)) -> Option<String> {
    if let Some(error) = cause.downcast_ref::<Error>() {
        return describe_client_error(error);
    }
    cause
        .downcast_ref::<KubeconfigError>()
        .and_then(describe_kubeconfig_error)
}

/// Formats an error response from the API server, or a failure to reach it.
#[must_use]
pub fn format_kube_error(error: &Error) -> String {
    describe_client_error(error).unwrap_or_else(|| error.to_string())
}

fn describe_client_error(error: &Error) -> Option<String> {
    match error {
        Error::Api(status) => Some(describe_api_status(status)),
        Error::Auth(auth_error) => Some(describe_auth_error(auth_error)),
        Error::Service(_) | Error::HyperError(_) => {
            let mut cause: &(dyn StdError + 'static) = error;
            while let Some(next) = cause.source() {
                if let Some(auth_error) = next.downcast_ref::<AuthError>() {
                    return Some(describe_auth_error(auth_error));
                }
                cause = next;
            }
            let location = API_SERVER_URL
                .get()
                .map(|s| format!(" at {s}"))
                .unwrap_or_default();
            Some(format!(
                "failed to connect to the API server{location} ({cause}); check the kubeconfig context and that the cluster is running"
            ))
        }
        _ => None,
    }
}

fn describe_auth_error(error: &AuthError) -> String {
    format!("failed to obtain credentials from the kubeconfig: {error}")
}

fn describe_api_status(status: &Status) -> String {
    let message = status.message.trim();
    match status.code {
        401 => {
            "the API server rejected your credentials; they may have expired, so log in again"
                .to_owned()
        }
        403 => describe_rbac_denial(message).unwrap_or_else(|| format!("the API server rejected the request: {message}")),
        // A 404 without the reason `NotFound` means that the API path itself is unknown.
        404 if status.reason != "NotFound" => {
            "the Domicile CRDs are not installed in this cluster; check the kubeconfig context, or install the Helm chart or the CRDs"
                .to_owned()
        }
        404 => message.to_owned(),
        // The pod proxy returns this for a pod that is not scheduled yet.
        400 if message == "address not allowed" => "the pod has no IP address yet".to_owned(),
        429 | 500.. => format!("the API server failed to process the request: {message}"),
        _ => format!("the API server rejected the request: {message}"),
    }
}

/// Rewrites an RBAC denial so that it names the user, the action and a ClusterRole that grants it.
/// Returns `None` for other messages.
pub(super) fn describe_rbac_denial(message: &str) -> Option<String> {
    let between = |before: &str, after: &str| {
        let (_, rest) = message.split_once(before)?;
        Some(rest.split_once(after)?.0)
    };
    let user = between("User \"", "\"")?;
    let verb = between("\" cannot ", " resource")?;
    let resource = between("resource \"", "\"")?;
    let scope = between("in the namespace \"", "\"").map_or_else(
        || "at the cluster scope".to_owned(),
        |n| format!("in namespace {n}"),
    );
    let is_read = ["get", "list", "watch"].contains(&verb);
    let action = match (is_read, resource) {
        (true, "pods/proxy") => "proxy to",
        (true, _) => "read",
        (false, "pods/exec") => "exec into",
        (false, _) if verb == "create" => "create",
        (false, _) if verb.starts_with("delete") => "delete",
        (false, _) => "update",
    };
    let resource_name = match resource {
        "privacydatastores" => "PrivacyDataStores",
        "rightsworkflows" => "RightsWorkflows",
        "residencypolicies" => "ResidencyPolicies",
        "regions" => "Regions",
        "failoverdrills" => "FailoverDrills",
        "configmaps" => "ConfigMaps",
        "pods/proxy" | "pods/exec" => "pods",
        other => other,
    };
    let role = match resource {
        "regions" | "residencypolicies" if is_read => "domicile-policies-view",
        "pods/proxy" => "domicile-status",
        "nodes" | "namespaces" => "cluster-admin",
        _ if is_read => "view",
        "failoverdrills" => "domicile-drills",
        _ => "edit",
    };
    Some(format!(
        "user {user} is not allowed to {action} {resource_name} {scope}; the ClusterRole {role} grants this permission"
    ))
}

fn describe_kubeconfig_error(error: &KubeconfigError) -> Option<String> {
    Some(match error {
        KubeconfigError::ReadConfig(error, path) if error.kind() == ErrorKind::NotFound => format!(
            "kubeconfig {} not found; specify a different file with --kubeconfig or $KUBECONFIG",
            path.display()
        ),
        KubeconfigError::ReadConfig(error, path) => {
            format!("failed to read kubeconfig {}: {error}", path.display())
        }
        KubeconfigError::CurrentContextNotSet => {
            "the kubeconfig has no current context; select one with --context or `kubectl config use-context`".to_owned()
        }
        KubeconfigError::LoadContext(name) => format!(
            "context {name} not found in the kubeconfig; run `kubectl config get-contexts` to list the available contexts"
        ),
        KubeconfigError::LoadClusterOfContext(name) => {
            format!("the selected context refers to cluster {name}, which is not defined in the kubeconfig")
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context as _;
    use std::path::PathBuf;

    fn api_error(code: u16, reason: &str, message: &str) -> Error {
        Error::Api(Status::failure(message, reason).with_code(code).boxed())
    }

    #[test]
    fn rbac_denial_names_user_action_and_role() {
        let denial = |verb: &str, resource: &str, scope: &str| {
            let message = format!(
                "{resource}.domicile.dev \"books\" is forbidden: User \"system:serviceaccount:shelf:newcomer\" cannot \
                 {verb} resource \"{resource}\" in API group \"domicile.dev\" {scope}"
            );
            format_kube_error(&api_error(403, "Forbidden", &message))
        };
        let in_namespace = "in the namespace \"shelf\"";
        assert_eq!(
            denial("get", "privacydatastores", in_namespace),
            "user system:serviceaccount:shelf:newcomer is not allowed to read PrivacyDataStores in namespace shelf; the ClusterRole \
             view grants this permission"
        );
        assert!(
            denial("patch", "privacydatastores", in_namespace).contains("not allowed to update")
        );
        assert!(denial("patch", "privacydatastores", in_namespace).contains("ClusterRole edit "));
        let cluster_scoped = denial("list", "residencypolicies", "at the cluster scope");
        assert!(
            cluster_scoped.contains("at the cluster scope; the ClusterRole domicile-policies-view"),
            "{cluster_scoped}"
        );
    }

    #[test]
    fn admission_policy_message_is_preserved() {
        let message = "ValidatingAdmissionPolicy 'domicile-protection' denied request: say why";
        assert_eq!(
            format_kube_error(&api_error(403, "Forbidden", message)),
            format!("the API server rejected the request: {message}")
        );
    }

    #[test]
    fn distinguishes_missing_crd_from_missing_object() {
        let missing_crd = format_kube_error(&api_error(
            404,
            "Failed to parse error data",
            "404 page not found",
        ));
        assert!(
            missing_crd.starts_with("the Domicile CRDs are not installed"),
            "{missing_crd}"
        );
        let missing_pod = "pods \"books-1\" not found";
        assert_eq!(
            format_kube_error(&api_error(404, "NotFound", missing_pod)),
            missing_pod
        );
    }

    #[test]
    fn explains_pod_without_ip_address() {
        let message = format_kube_error(&api_error(400, "BadRequest", "address not allowed"));
        assert_eq!(message, "the pod has no IP address yet");
    }

    #[test]
    fn suggests_closest_name() {
        let names = ["books", "consumers", "orders"].map(str::to_owned);
        for (input, expected) in [
            ("consumer", Some("consumers")),
            ("Consumesr", Some("consumers")),
            ("boks", Some("books")),
            ("readers", None),
            ("c", None),
        ] {
            assert_eq!(closest_match(input, &names), expected, "{input}");
        }
        assert_eq!(closest_match("books", &[]), None);
    }

    #[test]
    fn error_chain_does_not_repeat_causes() {
        let missing = std::io::Error::from(ErrorKind::NotFound);
        let path = PathBuf::from("/no/such/file");
        let error = anyhow::Error::new(KubeconfigError::ReadConfig(missing, path));
        assert_eq!(
            format_error(&error),
            "kubeconfig /no/such/file not found; specify a different file with --kubeconfig or $KUBECONFIG"
        );
        let unauthorized: kube::Result<()> = Err(api_error(401, "Unauthorized", "Unauthorized"));
        let error = unauthorized.context("reading Regions").unwrap_err();
        assert_eq!(
            format_error(&error),
            "reading Regions: the API server rejected your credentials; they may have expired, so log in again"
        );
        let plain = std::fs::read("/no/such/file").context("can't read /no/such/file");
        assert_eq!(
            format_error(&plain.unwrap_err()),
            "can't read /no/such/file: No such file or directory (os error 2)"
        );
    }

    #[test]
    fn connection_failure_is_not_reported_as_rejection() {
        let refused = std::io::Error::new(ErrorKind::ConnectionRefused, "Connection refused");
        let message = format_kube_error(&Error::Service(Box::new(refused)));
        assert!(
            message.starts_with("failed to connect to the API server")
                && message.contains("(Connection refused)"),
            "{message}"
        );
    }
}
