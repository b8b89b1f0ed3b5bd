//! Determines whether a pod is ready, and explains why not from the messages of the scheduler, the
//! kubelet and the container runtime.
//!
//! An explanation stays the same for as long as its cause does. The kubelet's own messages change
//! with every attempt, and each change would cause a status write. Performs no I/O.

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod, PodStatus};

/// The number of characters to keep from the end of a runtime message, where the cause is.
const SHOWN: usize = 300;

/// Returns whether a pod exists, is ready and is not terminating.
#[must_use]
pub fn pod_ready(pod: Option<&Pod>) -> bool {
    pod.is_some_and(|pod| {
        let conditions = pod
            .status
            .as_ref()
            .and_then(|s| s.conditions.as_deref())
            .unwrap_or_default();
        pod.metadata.deletion_timestamp.is_none()
            && conditions
                .iter()
                .any(|c| c.type_ == "Ready" && c.status == "True")
    })
}

/// Returns the scheduler's message if it cannot place the pod.
#[must_use]
pub fn unscheduled(pod: &Pod) -> Option<&str> {
    let conditions = pod.status.iter().flat_map(|s| &s.conditions).flatten();
    let condition = conditions
        .into_iter()
        .find(|c| c.type_ == "PodScheduled" && c.status == "False")?;
    Some(
        condition
            .message
            .as_deref()
            .unwrap_or("the scheduler reported no reason"),
    )
}

/// Returns why a container of the pod is not running. Ignores states that resolve by themselves.
#[must_use]
pub fn container_trouble(status: &PodStatus) -> Option<String> {
    let all = status.init_container_statuses.iter().flatten();
    all.chain(status.container_statuses.iter().flatten())
        .find_map(of_container)
}

fn of_container(container: &ContainerStatus) -> Option<String> {
    let state = container.state.as_ref()?;
    let name = &container.name;
    let Some(waiting) = &state.waiting else {
        // A failed container alternates between terminated and waiting. Report both in the same
        // way.
        let ended = state.terminated.as_ref().filter(|t| t.exit_code != 0)?;
        return Some(end(name, ended));
    };
    let said = waiting.message.as_deref().unwrap_or_default();
    match waiting.reason.as_deref()? {
        // These two alternate every few seconds, and the second ends with the message of the first.
        "ErrImagePull" | "ImagePullBackOff" => {
            let (_, why) = said.rsplit_once("ErrImagePull: ").unwrap_or(("", said));
            let why = if why.starts_with("Back-off") || why.is_empty() {
                String::new()
            } else {
                format!(": {}", shown(why))
            };
            Some(format!("failed to pull image {}{why}", container.image))
        }
        reason @ ("CrashLoopBackOff" | "RunContainerError") => {
            let last = container.last_state.as_ref();
            Some(match last.and_then(|s| s.terminated.as_ref()) {
                Some(ended) => end(name, ended),
                None if reason == "RunContainerError" && !said.is_empty() => {
                    format!("failed to start container {name}: {}", shown(said))
                }
                None => format!("container {name} is waiting: {reason}"),
            })
        }
        reason @ ("CreateContainerConfigError" | "CreateContainerError" | "InvalidImageName") => {
            let why = if said.is_empty() { reason } else { said };
            Some(format!("failed to create container {name}: {}", shown(why)))
        }
        _ => None,
    }
}

fn end(name: &str, ended: &ContainerStateTerminated) -> String {
    let said = ended.message.as_deref().map(str::trim).unwrap_or_default();
    let reason = ended.reason.as_deref().unwrap_or_default();
    match reason {
        "StartError" | "ContainerCannotRun" if !said.is_empty() => {
            format!("failed to start container {name}: {}", shown(said))
        }
        "OOMKilled" => {
            format!("container {name} ran out of memory (OOMKilled): raise resources.limits.memory")
        }
        _ => {
            let why = if said.is_empty() {
                format!("; see `kubectl logs --previous -c {name}` for the cause")
            } else {
                format!(": {}", shown(said))
            };
            format!("container {name} exited with code {}{why}", ended.exit_code)
        }
    }
}

/// Keeps the end of a long message, because runtimes put their own context first and the cause
/// last.
fn shown(message: &str) -> String {
    let message = message.trim();
    let count = message.chars().count();
    if count <= SHOWN {
        return message.to_owned();
    }
    let end: String = message.chars().skip(count - SHOWN).collect();
    format!("…{end}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn trouble(state: &serde_json::Value, last: &serde_json::Value) -> Option<String> {
        let status = json!({ "containerStatuses": [{
            "name": "postgres", "image": "postgres:17", "imageID": "", "ready": false, "restartCount": 1,
            "state": state, "lastState": last,
        }] });
        container_trouble(&serde_json::from_value(status).unwrap())
    }

    #[test]
    fn the_runtimes_own_reason_is_said_and_stays_the_same_between_attempts() {
        let cause = "failed to create containerd task: OCI runtime create failed: unable to set memory limit to 1";
        let ended =
            json!({ "terminated": { "exitCode": 128, "reason": "StartError", "message": cause } });
        let back_off = json!({ "waiting": { "reason": "CrashLoopBackOff", "message": "back-off 20s restarting" } });
        let error = json!({ "waiting": { "reason": "RunContainerError", "message": cause } });
        for (state, last) in [
            (&back_off, &ended),
            (&error, &ended),
            (&ended, &json!({})),
            (&error, &json!({})),
        ] {
            assert_eq!(
                trouble(state, last).unwrap(),
                format!("failed to start container postgres: {cause}")
            );
        }
    }

    #[test]
    fn why_an_image_is_not_pulled() {
        let cause = "failed to resolve reference \"postgres:17\": not found";
        for (reason, message) in [
            ("ErrImagePull", cause.to_owned()),
            (
                "ImagePullBackOff",
                format!("Back-off pulling image \"postgres:17\": ErrImagePull: {cause}"),
            ),
        ] {
            let state = json!({ "waiting": { "reason": reason, "message": message } });
            assert_eq!(
                trouble(&state, &json!({})).unwrap(),
                format!("failed to pull image postgres:17: {cause}")
            );
        }
    }

    #[test]
    fn what_is_only_a_matter_of_time_is_no_trouble() {
        let creating = json!({ "waiting": { "reason": "ContainerCreating" } });
        let done = json!({ "terminated": { "exitCode": 0, "reason": "Completed" } });
        for state in [creating, done, json!({ "running": {} })] {
            assert_eq!(trouble(&state, &json!({})), None);
        }
    }

    #[test]
    fn a_long_message_keeps_its_end() {
        let message = format!("{}the cause", "layer: ".repeat(100));
        let state =
            json!({ "waiting": { "reason": "CreateContainerConfigError", "message": message } });
        let said = trouble(&state, &json!({})).unwrap();
        assert!(
            said.ends_with("the cause") && said.chars().count() < 350,
            "{said}"
        );
    }
}
