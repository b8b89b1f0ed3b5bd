//! Runs the admission test corpus against a real API server.
//!
//! The corpus files define the requests and whether each must be rejected or admitted. Every
//! request is a dry run: the API server runs admission as usual but persists nothing, so the cases
//! are independent of each other.

mod cases;

use anyhow::{Context, Result};
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};

use crate::objects;
pub use cases::{Asks, Trial, read};

/// How the API server's response compares with the expectation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Right,
    /// The expected rejection or warning did not occur, or had a different message.
    Missed(String),
    /// A request that should be admitted was rejected.
    FalseAlarm(String),
}

impl Trial {
    /// Creates a request that is sent as the administrator and expected to be admitted.
    #[must_use]
    pub fn new(name: &str, method: &'static str, path: String, body: Value) -> Self {
        Self {
            name: name.to_owned(),
            method,
            path,
            body,
            asks: None,
            refused: None,
            warned: None,
            first: true,
        }
    }
}

/// Sends a request as a dry run and compares the response with the expectation.
pub async fn run(client: &Client, trial: &Trial) -> Result<Outcome> {
    let (code, message, warnings) = send(client, trial, true).await?;
    Ok(judge(trial, code, &message, &warnings))
}

/// Sends a request and returns the status code, the message and the warnings.
pub async fn send(client: &Client, trial: &Trial, dry: bool) -> Result<(u16, String, String)> {
    let mut query = vec!["fieldManager=corpus"];
    if dry {
        query.push("dryRun=All");
    }
    if trial.method != "DELETE" {
        query.push("fieldValidation=Strict");
    }
    let mut request = http::Request::builder()
        .method(trial.method)
        .uri(format!("{}?{}", trial.path, query.join("&")))
        .header(
            "Content-Type",
            match trial.method {
                "PATCH" => "application/merge-patch+json",
                _ => "application/json",
            },
        );
    if let Some(asks) = &trial.asks {
        request = request.header("Impersonate-User", &asks.user);
        for group in &asks.groups {
            request = request.header("Impersonate-Group", group);
        }
    }
    let body = if trial.body.is_null() {
        if trial.method == "DELETE" && dry {
            // A DELETE request takes its options from the body.
            let options = json!({ "apiVersion": "v1", "kind": "DeleteOptions", "dryRun": ["All"] });
            serde_json::to_vec(&options)?
        } else {
            Vec::new()
        }
    } else {
        serde_json::to_vec(&trial.body)?
    };
    let request = request.body(Body::from(body)).context("a request")?;
    let response = client
        .send(request)
        .await
        .with_context(|| trial.name.clone())?;
    let code = response.status().as_u16();
    let warnings: Vec<String> = response
        .headers()
        .get_all("Warning")
        .iter()
        .map(|w| String::from_utf8_lossy(w.as_bytes()).into_owned())
        .collect();
    let answer = response.into_body().collect_bytes().await?;
    let answer: Value = serde_json::from_slice(&answer).unwrap_or_default();
    let message = answer["message"].as_str().unwrap_or_default().to_owned();
    Ok((code, message, warnings.join("; ")))
}

fn judge(trial: &Trial, code: u16, message: &str, warnings: &str) -> Outcome {
    let accepted = (200..300).contains(&code);
    match &trial.refused {
        Some(_) if accepted => Outcome::Missed("accepted".to_owned()),
        Some(words) if !message.contains(words.as_str()) => {
            Outcome::Missed(format!("refused for another reason ({code}): {message}"))
        }
        Some(_) => Outcome::Right,
        None if !accepted => Outcome::FalseAlarm(format!("refused ({code}): {message}")),
        None => match &trial.warned {
            // The Warning header wraps the text in quotes, so match a substring.
            Some(words) if !warnings.contains(words.as_str()) => {
                Outcome::Missed(format!("not warned of: {warnings}"))
            }
            _ => Outcome::Right,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::cases::{Group, case_trials};
    use super::*;

    fn all() -> Vec<Trial> {
        read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../corpus/residency")).unwrap()
    }

    /// Enforces the project's coverage target, and catches a file that is no longer loaded.
    #[test]
    fn there_are_enough_of_both() {
        let trials = all();
        let refused = trials.iter().filter(|t| t.refused.is_some()).count();
        let lawful = trials.len() - refused;
        assert!(
            refused >= 140 && lawful >= 100,
            "{refused} rejected, {lawful} admitted"
        );
    }

    #[test]
    fn no_case_is_there_twice() {
        let trials = all();
        let names: BTreeSet<&String> = trials.iter().map(|t| &t.name).collect();
        let requests: BTreeSet<String> = trials
            .iter()
            .map(|t| format!("{} {} {} {:?}", t.method, t.path, t.body, t.asks))
            .collect();
        assert_eq!((names.len(), requests.len()), (trials.len(), trials.len()));
    }

    /// A message as short as "forbidden" would match any rejection.
    #[test]
    fn every_refusal_gives_its_reason() {
        for trial in all() {
            if let Some(words) = &trial.refused {
                assert!(words.split(' ').count() >= 3, "{}: {words}", trial.name);
            }
        }
    }

    #[test]
    fn a_case_says_one_thing_and_leaves_no_gap() {
        let read = |text: &str| {
            let group: Group = serde_yaml::from_str(text).unwrap();
            case_trials(&group, &group.cases[0])
        };
        let text = "
channel: c
about: a
bases: {pod: {apiVersion: v1, kind: Pod, metadata: {name: x, namespace: $NS}}}
cases:
- name: in $NS
  create: pod
  with: [{NS: a}, {NS: b}]
  refused: pod of $NS
";
        let trials = read(text).unwrap();
        assert_eq!(trials.len(), 2);
        assert_eq!(trials[1].path, "/api/v1/namespaces/b/pods");
        assert_eq!(trials[1].refused.as_deref(), Some("pod of b"));
        assert!(read(&text.replace("[{NS: a}, {NS: b}]", "[]")).is_err());
        assert!(read(&text.replace("create: pod", "delete: /x\n  create: pod")).is_err());
        assert!(read(&text.replace("create: pod", "create: pods")).is_err());
    }

    #[test]
    fn the_judge_knows_a_miss_from_a_false_alarm() {
        let group: Group = serde_yaml::from_str(
            "{channel: c, about: a, cases: [{name: n, delete: /x, refused: not here at all}, {name: m, delete: /y, warned: careful with it}]}",
        )
        .unwrap();
        let trial = |n: usize| case_trials(&group, &group.cases[n]).unwrap().remove(0);
        let missed = |o: Outcome| matches!(o, Outcome::Missed(_));
        assert!(missed(judge(&trial(0), 200, "", "")));
        assert!(missed(judge(&trial(0), 403, "for another reason", "")));
        assert_eq!(
            judge(&trial(0), 403, "x is not here at all", ""),
            Outcome::Right
        );
        assert!(missed(judge(&trial(1), 200, "", "")));
        assert_eq!(
            judge(&trial(1), 200, "", "299 - \"careful with it\""),
            Outcome::Right
        );
        assert!(matches!(
            judge(&trial(1), 403, "no", ""),
            Outcome::FalseAlarm(_)
        ));
    }
}
