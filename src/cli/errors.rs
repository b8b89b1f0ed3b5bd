//! Turns errors from the Kubernetes client and the kubeconfig into one-line messages that give the
//! cause and the remedy.
//!
//! The only state is the API server URL, which is recorded so that connection errors can name it.

use std::error::Error as StdError;
use std::io::ErrorKind;
use std::sync::OnceLock;

use kube::client::AuthError;
use kube::config::KubeconfigError;
use kube::core::Status;
use kube::{Api, Error};
use serde::de::DeserializeOwned;

static SERVER: OnceLock<String> = OnceLock::new();

/// Records the API server URL for use in connection errors.
pub(super) fn asks(server: String) {
    // A process uses only one API server, so the first value wins.
    let _ = SERVER.set(server);
}

/// Gets an object, or `None` if it does not exist. Unlike `Api::get_opt`, this fails if the CRD is
/// not installed.
pub(super) async fn find<K>(api: &Api<K>, name: &str) -> kube::Result<Option<K>>
where
    K: Clone + DeserializeOwned + std::fmt::Debug,
{
    match api.get(name).await {
        Ok(found) => Ok(Some(found)),
        Err(Error::Api(status)) if status.reason == "NotFound" => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the name that `input` is most likely a misspelling of, if any is close enough.
#[must_use]
pub(super) fn nearest<'a>(typed: &str, names: &'a [String]) -> Option<&'a str> {
    let typed = typed.to_lowercase();
    // Allow one edit, plus one for every four characters.
    let most = 1 + typed.len() / 4;
    let slips = names
        .iter()
        .map(|name| (strsim::damerau_levenshtein(&typed, name), name));
    let (slips, name) = slips.min()?;
    (slips <= most.min(3)).then_some(name)
}

/// Formats an error chain as one line, without repeating any cause.
#[must_use]
pub fn words(error: &anyhow::Error) -> String {
    let causes: Vec<&(dyn StdError + 'static)> = error.chain().collect();
    let found = causes
        .iter()
        .enumerate()
        .find_map(|(i, cause)| Some((i, known(*cause)?)));
    let mut said: Vec<String> = Vec::new();
    match found {
        Some((i, sentence)) => {
            // Drop outer errors that only repeat the library's text for this cause.
            let repeated = causes.get(i).map(ToString::to_string).unwrap_or_default();
            let before = causes.iter().take(i).map(ToString::to_string);
            said.extend(before.filter(|text| !text.contains(&repeated)));
            said.push(sentence);
        }
        None => {
            for cause in causes {
                let text = cause.to_string();
                if !said.iter().any(|s| s.contains(&text)) {
                    said.push(text);
                }
            }
        }
    }
    said.join(": ")
}

fn known(cause: &(dyn StdError + 'static)) -> Option<String> {
    if let Some(error) = cause.downcast_ref::<Error>() {
        return of_client(error);
    }
    cause
        .downcast_ref::<KubeconfigError>()
        .and_then(of_kubeconfig)
}

/// Formats an error response from the API server, or a failure to reach it.
#[must_use]
pub fn of(error: &Error) -> String {
    of_client(error).unwrap_or_else(|| error.to_string())
}

fn of_client(error: &Error) -> Option<String> {
    match error {
        Error::Api(status) => Some(of_status(status)),
        Error::Auth(why) => Some(no_credentials(why)),
        Error::Service(_) | Error::HyperError(_) => {
            let mut cause: &(dyn StdError + 'static) = error;
            while let Some(next) = cause.source() {
                if let Some(why) = next.downcast_ref::<AuthError>() {
                    return Some(no_credentials(why));
                }
                cause = next;
            }
            let at = SERVER.get().map(|s| format!(" at {s}")).unwrap_or_default();
            Some(format!(
                "failed to connect to the API server{at} ({cause}); check the kubeconfig context and that the cluster is running"
            ))
        }
        _ => None,
    }
}

fn no_credentials(why: &AuthError) -> String {
    format!("failed to obtain credentials from the kubeconfig: {why}")
}

fn of_status(status: &Status) -> String {
    let message = status.message.trim();
    match status.code {
        401 => {
            "the API server rejected your credentials; they may have expired, so log in again"
                .to_owned()
        }
        403 => forbidden(message).unwrap_or_else(|| format!("the API server rejected the request: {message}")),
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
pub(super) fn forbidden(message: &str) -> Option<String> {
    let part = |before: &str, after: &str| {
        let (_, rest) = message.split_once(before)?;
        Some(rest.split_once(after)?.0)
    };
    let user = part("User \"", "\"")?;
    let verb = part("\" cannot ", " resource")?;
    let resource = part("resource \"", "\"")?;
    let place = part("in the namespace \"", "\"").map_or_else(
        || "at the cluster scope".to_owned(),
        |n| format!("in namespace {n}"),
    );
    let reads = ["get", "list", "watch"].contains(&verb);
    let doing = match (reads, resource) {
        (true, "pods/proxy") => "proxy to",
        (true, _) => "read",
        (false, "pods/exec") => "exec into",
        (false, _) if verb == "create" => "create",
        (false, _) if verb.starts_with("delete") => "delete",
        (false, _) => "update",
    };
    let what = match resource {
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
        "regions" | "residencypolicies" if reads => "domicile-policies-view",
        "pods/proxy" => "domicile-status",
        "nodes" | "namespaces" => "cluster-admin",
        _ if reads => "view",
        "failoverdrills" => "domicile-drills",
        _ => "edit",
    };
    Some(format!(
        "user {user} is not allowed to {doing} {what} {place}; the ClusterRole {role} grants this permission"
    ))
}

fn of_kubeconfig(error: &KubeconfigError) -> Option<String> {
    Some(match error {
        KubeconfigError::ReadConfig(why, path) if why.kind() == ErrorKind::NotFound => format!(
            "kubeconfig {} not found; specify a different file with --kubeconfig or $KUBECONFIG",
            path.display()
        ),
        KubeconfigError::ReadConfig(why, path) => {
            format!("failed to read kubeconfig {}: {why}", path.display())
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

    fn status(code: u16, reason: &str, message: &str) -> Error {
        Error::Api(Status::failure(message, reason).with_code(code).boxed())
    }

    #[test]
    fn a_refusal_names_who_what_and_the_role() {
        let refusal = |verb: &str, resource: &str, place: &str| {
            let message = format!(
                "{resource}.domicile.dev \"books\" is forbidden: User \"system:serviceaccount:shelf:newcomer\" cannot \
                 {verb} resource \"{resource}\" in API group \"domicile.dev\" {place}"
            );
            of(&status(403, "Forbidden", &message))
        };
        let here = "in the namespace \"shelf\"";
        assert_eq!(
            refusal("get", "privacydatastores", here),
            "user system:serviceaccount:shelf:newcomer is not allowed to read PrivacyDataStores in namespace shelf; the ClusterRole \
             view grants this permission"
        );
        assert!(refusal("patch", "privacydatastores", here).contains("not allowed to update"));
        assert!(refusal("patch", "privacydatastores", here).contains("ClusterRole edit "));
        let all = refusal("list", "residencypolicies", "at the cluster scope");
        assert!(
            all.contains("at the cluster scope; the ClusterRole domicile-policies-view"),
            "{all}"
        );
    }

    #[test]
    fn what_an_admission_policy_says_is_passed_on() {
        let why = "ValidatingAdmissionPolicy 'domicile-protection' denied request: say why";
        assert_eq!(
            of(&status(403, "Forbidden", why)),
            format!("the API server rejected the request: {why}")
        );
    }

    #[test]
    fn a_kind_that_is_not_installed_is_no_object_that_is_not_there() {
        let kind = of(&status(
            404,
            "Failed to parse error data",
            "404 page not found",
        ));
        assert!(
            kind.starts_with("the Domicile CRDs are not installed"),
            "{kind}"
        );
        let pod = "pods \"books-1\" not found";
        assert_eq!(of(&status(404, "NotFound", pod)), pod);
    }

    #[test]
    fn a_pod_without_an_address_is_said_to_have_none() {
        let said = of(&status(400, "BadRequest", "address not allowed"));
        assert_eq!(said, "the pod has no IP address yet");
    }

    #[test]
    fn a_name_that_is_nearly_right_is_recognised() {
        let names = ["books", "consumers", "orders"].map(str::to_owned);
        for (typed, meant) in [
            ("consumer", Some("consumers")),
            ("Consumesr", Some("consumers")),
            ("boks", Some("books")),
            ("readers", None),
            ("c", None),
        ] {
            assert_eq!(nearest(typed, &names), meant, "{typed}");
        }
        assert_eq!(nearest("books", &[]), None);
    }

    #[test]
    fn each_thing_is_said_once() {
        let missing = std::io::Error::from(ErrorKind::NotFound);
        let path = PathBuf::from("/no/such/file");
        let error = anyhow::Error::new(KubeconfigError::ReadConfig(missing, path));
        assert_eq!(
            words(&error),
            "kubeconfig /no/such/file not found; specify a different file with --kubeconfig or $KUBECONFIG"
        );
        let refused: kube::Result<()> = Err(status(401, "Unauthorized", "Unauthorized"));
        let error = refused.context("reading Regions").unwrap_err();
        assert_eq!(
            words(&error),
            "reading Regions: the API server rejected your credentials; they may have expired, so log in again"
        );
        let plain = std::fs::read("/no/such/file").context("can't read /no/such/file");
        assert_eq!(
            words(&plain.unwrap_err()),
            "can't read /no/such/file: No such file or directory (os error 2)"
        );
    }

    #[test]
    fn a_server_that_nobody_hears_is_not_one_that_refuses() {
        let refused = std::io::Error::new(ErrorKind::ConnectionRefused, "Connection refused");
        let said = of(&Error::Service(Box::new(refused)));
        assert!(
            said.starts_with("failed to connect to the API server")
                && said.contains("(Connection refused)"),
            "{said}"
        );
    }
}
