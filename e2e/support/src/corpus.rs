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

pub use cases::{AdmissionCase, Impersonation, load_admission_cases};

/// How the API server's response compares with the expectation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdmissionOutcome {
    AsExpected,
    /// The expected rejection or warning did not occur, or had a different message.
    Missed(String),
    /// A request that should be admitted was rejected.
    FalsePositive(String),
}

impl AdmissionCase {
    /// Creates a request that is sent as the administrator and expected to be admitted.
    #[must_use]
    pub fn new(name: &str, method: &'static str, path: String, body: Value) -> Self {
        Self {
            name: name.to_owned(),
            method,
            path,
            body,
            identity: None,
            expected_rejection: None,
            expected_warning: None,
            is_first_variant: true,
        }
    }
}

/// Sends a request as a dry run and compares the response with the expectation.
pub async fn run(client: &Client, request_case: &AdmissionCase) -> Result<AdmissionOutcome> {
    let (code, message, warnings) = send(client, request_case, true).await?;
    Ok(evaluate(request_case, code, &message, &warnings))
}

/// Sends a request and returns the status code, the message and the warnings.
pub async fn send(
    client: &Client,
    request_case: &AdmissionCase,
    dry_run: bool,
) -> Result<(u16, String, String)> {
    let mut query = vec!["fieldManager=corpus"];
    if dry_run {
        query.push("dryRun=All");
    }
    if request_case.method != "DELETE" {
        query.push("fieldValidation=Strict");
    }
    let mut request = http::Request::builder()
        .method(request_case.method)
        .uri(format!("{}?{}", request_case.path, query.join("&")))
        .header(
            "Content-Type",
            match request_case.method {
                "PATCH" => "application/merge-patch+json",
                _ => "application/json",
            },
        );
    if let Some(identity) = &request_case.identity {
        request = request.header("Impersonate-User", &identity.user);
        for group in &identity.groups {
            request = request.header("Impersonate-Group", group);
        }
    }
    let body = if request_case.body.is_null() {
        if request_case.method == "DELETE" && dry_run {
            // A DELETE request takes its options from the body.
            let options = json!({ "apiVersion": "v1", "kind": "DeleteOptions", "dryRun": ["All"] });
            serde_json::to_vec(&options)?
        } else {
            Vec::new()
        }
    } else {
        serde_json::to_vec(&request_case.body)?
    };
    let request = request
        .body(Body::from(body))
        .context("failed to build the request")?;
    let response = client
        .send(request)
        .await
        .with_context(|| request_case.name.clone())?;
    let code = response.status().as_u16();
    let warnings: Vec<String> = response
        .headers()
        .get_all("Warning")
        .iter()
        .map(|w| String::from_utf8_lossy(w.as_bytes()).into_owned())
        .collect();
    let status = response.into_body().collect_bytes().await?;
    let status: Value = serde_json::from_slice(&status).unwrap_or_default();
    let message = status["message"].as_str().unwrap_or_default().to_owned();
    Ok((code, message, warnings.join("; ")))
}

fn evaluate(
    request_case: &AdmissionCase,
    code: u16,
    message: &str,
    warnings: &str,
) -> AdmissionOutcome {
    let accepted = (200..300).contains(&code);
    match &request_case.expected_rejection {
        Some(_) if accepted => AdmissionOutcome::Missed("accepted".to_owned()),
        Some(expected) if !message.contains(expected.as_str()) => {
            AdmissionOutcome::Missed(format!("refused for another reason ({code}): {message}"))
        }
        Some(_) => AdmissionOutcome::AsExpected,
        None if !accepted => {
            AdmissionOutcome::FalsePositive(format!("refused ({code}): {message}"))
        }
        None => match &request_case.expected_warning {
            // The Warning header wraps the text in quotes, so match a substring.
            Some(expected) if !warnings.contains(expected.as_str()) => {
                AdmissionOutcome::Missed(format!("the expected warning is missing: {warnings}"))
            }
            _ => AdmissionOutcome::AsExpected,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::cases::{CaseFile, expand_case};
    use super::*;

    fn load_corpus() -> Vec<AdmissionCase> {
        load_admission_cases(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/corpus/residency"),
        )
        .unwrap()
    }

    /// Enforces the project's coverage target, and catches a file that is no longer loaded.
    #[test]
    fn corpus_has_enough_rejected_and_admitted_requests() {
        let requests = load_corpus();
        let rejected = requests
            .iter()
            .filter(|t| t.expected_rejection.is_some())
            .count();
        let admitted = requests.len() - rejected;
        assert!(
            rejected >= 140 && admitted >= 100,
            "{rejected} rejected, {admitted} admitted"
        );
    }

    #[test]
    fn corpus_has_no_duplicates() {
        let corpus = load_corpus();
        let names: BTreeSet<&String> = corpus.iter().map(|t| &t.name).collect();
        let requests: BTreeSet<String> = corpus
            .iter()
            .map(|t| format!("{} {} {} {:?}", t.method, t.path, t.body, t.identity))
            .collect();
        assert_eq!((names.len(), requests.len()), (corpus.len(), corpus.len()));
    }

    /// A message as short as "forbidden" would match any rejection.
    #[test]
    fn expected_rejection_messages_are_specific() {
        for request_case in load_corpus() {
            if let Some(expected) = &request_case.expected_rejection {
                assert!(
                    expected.split(' ').count() >= 3,
                    "{}: {expected}",
                    request_case.name
                );
            }
        }
    }

    #[test]
    fn expands_variables_and_rejects_malformed_cases() {
        let parse = |text: &str| {
            let group: CaseFile = serde_yaml::from_str(text).unwrap();
            expand_case(&group, &group.cases[0])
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
        let requests = parse(text).unwrap();
        assert_eq!(requests.len(), 2);
        assert_eq!(requests[1].path, "/api/v1/namespaces/b/pods");
        assert_eq!(requests[1].expected_rejection.as_deref(), Some("pod of b"));
        assert!(parse(&text.replace("[{NS: a}, {NS: b}]", "[]")).is_err());
        assert!(parse(&text.replace("create: pod", "delete: /x\n  create: pod")).is_err());
        assert!(parse(&text.replace("create: pod", "create: pods")).is_err());
    }

    #[test]
    fn distinguishes_misses_from_false_positives() {
        let group: CaseFile = serde_yaml::from_str(
            "{channel: c, about: a, cases: [{name: n, delete: /x, refused: not here at all}, {name: m, delete: /y, warned: careful with it}]}",
        )
        .unwrap();
        let request_case = |n: usize| expand_case(&group, &group.cases[n]).unwrap().remove(0);
        let is_missed = |o: AdmissionOutcome| matches!(o, AdmissionOutcome::Missed(_));
        assert!(is_missed(evaluate(&request_case(0), 200, "", "")));
        assert!(is_missed(evaluate(
            &request_case(0),
            403,
            "for another reason",
            ""
        )));
        assert_eq!(
            evaluate(&request_case(0), 403, "x is not here at all", ""),
            AdmissionOutcome::AsExpected
        );
        assert!(is_missed(evaluate(&request_case(1), 200, "", "")));
        assert_eq!(
            evaluate(&request_case(1), 200, "", "299 - \"careful with it\""),
            AdmissionOutcome::AsExpected
        );
        assert!(matches!(
            evaluate(&request_case(1), 403, "no", ""),
            AdmissionOutcome::FalsePositive(_)
        ));
    }
}
