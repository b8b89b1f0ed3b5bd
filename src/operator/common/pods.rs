//! Determines whether a pod is ready, and explains why not from the messages of the scheduler, the
//! kubelet and the container runtime.
//!
//! An explanation stays the same for as long as its cause does. The kubelet's own messages change
//! with every attempt, and each change would cause a status write. Performs no I/O.

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod, PodStatus};

/// The number of characters to keep from the end of a runtime message, where the cause is.
const MAX_MESSAGE_CHARS: usize = 300;
/// The reasons for which a container waits for its image. The kubelet reports the last one if CRI-O
/// rejects an ambiguous short name.
const IMAGE_PULL_ERRORS: [&str; 3] = ["ErrImagePull", "ImagePullBackOff", "ImageInspectError"];

/// Returns whether a pod exists, is ready and is not terminating.
#[must_use]
pub fn is_pod_ready(pod: Option<&Pod>) -> bool {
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

/// Returns whether a pod runs, but has not been ready since its containers started.
#[must_use]
pub fn awaits_first_readiness(pod: &Pod) -> bool {
    let conditions = pod
        .status
        .iter()
        .flat_map(|s| s.conditions.iter().flatten());
    let unready_since = conditions
        .filter(|c| c.type_ == "Ready" && c.status != "True")
        .find_map(|c| c.last_transition_time.as_ref());
    let containers = pod
        .status
        .iter()
        .flat_map(|s| s.container_statuses.iter().flatten());
    let mut starts =
        containers.filter_map(|c| c.state.as_ref()?.running.as_ref()?.started_at.as_ref());
    unready_since.is_some_and(|since| starts.any(|started_at| since <= started_at))
}

/// Returns the scheduler's message if it cannot place the pod.
#[must_use]
pub fn unschedulable_reason(pod: &Pod) -> Option<&str> {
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

/// Returns why a pod cannot be scheduled, or why one of its containers is not running.
#[must_use]
pub fn startup_error(pod: &Pod) -> Option<String> {
    match unschedulable_reason(pod) {
        Some(cause) => Some(format!("a pod cannot be scheduled: {cause}")),
        None => container_error(pod.status.as_ref()?),
    }
}

/// Returns whether the kubelet failed to pull one of the pod's images.
#[must_use]
pub fn has_image_pull_error(pod: &Pod) -> bool {
    let statuses = pod.status.iter();
    let lists = statuses.flat_map(|s| [&s.init_container_statuses, &s.container_statuses]);
    lists
        .flatten()
        .flatten()
        .filter_map(|c| c.state.as_ref()?.waiting.as_ref()?.reason.as_deref())
        .any(|reason| IMAGE_PULL_ERRORS.contains(&reason))
}

/// Returns why a container of the pod is not running. Ignores states that resolve by themselves.
#[must_use]
pub fn container_error(status: &PodStatus) -> Option<String> {
    let init_statuses = status.init_container_statuses.iter().flatten();
    init_statuses
        .chain(status.container_statuses.iter().flatten())
        .find_map(diagnose_container)
}

fn diagnose_container(container: &ContainerStatus) -> Option<String> {
    let state = container.state.as_ref()?;
    let name = &container.name;
    let Some(waiting) = &state.waiting else {
        // A failed container alternates between terminated and waiting. Report both in the same
        // way.
        let terminated = state.terminated.as_ref().filter(|t| t.exit_code != 0)?;
        return Some(describe_termination(name, terminated));
    };
    let message = waiting.message.as_deref().unwrap_or_default();
    match waiting.reason.as_deref()? {
        // `ErrImagePull` and `ImagePullBackOff` alternate every few seconds, and the second ends
        // with the message of the first.
        reason if IMAGE_PULL_ERRORS.contains(&reason) => {
            let (_, cause) = message
                .rsplit_once("ErrImagePull: ")
                .unwrap_or(("", message));
            let cause = if cause.starts_with("Back-off") || cause.is_empty() {
                String::new()
            } else {
                format!(": {}", truncate_start(cause))
            };
            Some(format!("failed to pull image {}{cause}", container.image))
        }
        reason @ ("CrashLoopBackOff" | "RunContainerError") => {
            let last = container.last_state.as_ref();
            Some(match last.and_then(|s| s.terminated.as_ref()) {
                Some(terminated) => describe_termination(name, terminated),
                None if reason == "RunContainerError" && !message.is_empty() => {
                    format!(
                        "failed to start container {name}: {}",
                        truncate_start(message)
                    )
                }
                None => format!("container {name} is waiting: {reason}"),
            })
        }
        reason @ ("CreateContainerConfigError" | "CreateContainerError" | "InvalidImageName") => {
            let cause = if message.is_empty() { reason } else { message };
            Some(format!(
                "failed to create container {name}: {}",
                truncate_start(cause)
            ))
        }
        _ => None,
    }
}

fn describe_termination(name: &str, terminated: &ContainerStateTerminated) -> String {
    let message = terminated
        .message
        .as_deref()
        .map(str::trim)
        .unwrap_or_default();
    let reason = terminated.reason.as_deref().unwrap_or_default();
    match reason {
        "StartError" | "ContainerCannotRun" if !message.is_empty() => {
            format!(
                "failed to start container {name}: {}",
                truncate_start(message)
            )
        }
        "OOMKilled" => {
            format!("container {name} ran out of memory (OOMKilled): raise resources.limits.memory")
        }
        _ => {
            let cause = if message.is_empty() {
                format!("; see `kubectl logs --previous -c {name}` for the cause")
            } else {
                format!(": {}", truncate_start(message))
            };
            format!(
                "container {name} exited with code {}{cause}",
                terminated.exit_code
            )
        }
    }
}

/// Keeps the end of a long message, because runtimes put their own context first and the cause
/// last.
fn truncate_start(message: &str) -> String {
    let message = message.trim();
    let count = message.chars().count();
    if count <= MAX_MESSAGE_CHARS {
        return message.to_owned();
    }
    let suffix: String = message.chars().skip(count - MAX_MESSAGE_CHARS).collect();
    format!("…{suffix}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn error_for(state: &serde_json::Value, last: &serde_json::Value) -> Option<String> {
        let status = json!({ "containerStatuses": [{
            "name": "postgres", "image": "postgres:17", "imageID": "", "ready": false, "restartCount": 1,
            "state": state, "lastState": last,
        }] });
        container_error(&serde_json::from_value(status).unwrap())
    }

    #[test]
    fn runtime_error_is_stable_across_restarts() {
        let cause = "failed to create containerd task: OCI runtime create failed: unable to set memory limit to 1";
        let terminated =
            json!({ "terminated": { "exitCode": 128, "reason": "StartError", "message": cause } });
        let back_off = json!({ "waiting": { "reason": "CrashLoopBackOff", "message": "back-off 20s restarting" } });
        let error = json!({ "waiting": { "reason": "RunContainerError", "message": cause } });
        for (state, last) in [
            (&back_off, &terminated),
            (&error, &terminated),
            (&terminated, &json!({})),
            (&error, &json!({})),
        ] {
            assert_eq!(
                error_for(state, last).unwrap(),
                format!("failed to start container postgres: {cause}")
            );
        }
    }

    #[test]
    fn reports_image_pull_error() {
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
                error_for(&state, &json!({})).unwrap(),
                format!("failed to pull image postgres:17: {cause}")
            );
        }
    }

    #[test]
    fn ignores_normal_container_states() {
        let creating = json!({ "waiting": { "reason": "ContainerCreating" } });
        let completed = json!({ "terminated": { "exitCode": 0, "reason": "Completed" } });
        for state in [creating, completed, json!({ "running": {} })] {
            assert_eq!(error_for(&state, &json!({})), None);
        }
    }

    #[test]
    fn truncation_keeps_end_of_message() {
        let message = format!("{}the cause", "layer: ".repeat(100));
        let state =
            json!({ "waiting": { "reason": "CreateContainerConfigError", "message": message } });
        let error = error_for(&state, &json!({})).unwrap();
        assert!(
            error.ends_with("the cause") && error.chars().count() < 350,
            "{error}"
        );
    }
}
