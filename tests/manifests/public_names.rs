//! Golden test of all public names, without their descriptive text.
//!
//! `released/public-names.txt` has one name per line. A recorded name must still exist, and a new name must be recorded. Recording only
//! adds lines, so it cannot hide a removal or a rename.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use domicile::failover::Message;
use domicile::instance::multi_cluster::report::ClusterReport;
use regex::Regex;
use serde_json::Value;

use super::manual::{markdown_files_in, repo_root, rust_sources_in};
use super::packaging::read_repo_file;

const GOLDEN_FILE: &str = "tests/manifests/released/public-names.txt";
const RECORD_ENV_VAR: &str = "DOMICILE_RECORD_NAMES";

/// Subcommands that pods run, which `help` does not list.
const HIDDEN_COMMANDS: [&str; 11] = [
    "archive",
    "drill-client",
    "gateway",
    "install",
    "instance",
    "operator",
    "pooler",
    "portal",
    "restore",
    "watchdog",
    "worker",
];

type Names = BTreeSet<String>;

/// Returns the first capture group of every match.
fn captures(pattern: &str, text: &str) -> Vec<String> {
    let pattern = Regex::new(pattern).expect("a valid pattern");
    pattern
        .captures_iter(text)
        .map(|found| found[1].to_owned())
        .collect()
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Follows a `$ref`. The name of its target is that of a Rust type, and is not public.
fn resolve<'a>(value: &'a Value, document: &'a Value) -> &'a Value {
    value["$ref"].as_str().map_or(value, |reference| {
        let target = document.pointer(reference.trim_start_matches('#'));
        target.expect("a local reference")
    })
}

/// Adds the property paths and enum values of a JSON schema.
fn add_schema(names: &mut Names, path: &str, schema: &Value, document: &Value) {
    let schema = resolve(schema, document);
    names.extend(
        elements(&schema["enum"])
            .filter_map(Value::as_str)
            .map(|value| format!("{path} = {value}")),
    );
    for (name, property) in members(&schema["properties"]) {
        let path = format!("{path}.{name}");
        add_schema(names, &path, property, document);
        names.insert(path);
    }
    for (keyword, suffix) in [("items", "[]"), ("additionalProperties", "{}")] {
        if schema[keyword].is_object() {
            add_schema(
                names,
                &format!("{path}{suffix}"),
                &schema[keyword],
                document,
            );
        }
    }
    for keyword in ["allOf", "anyOf", "oneOf"] {
        for variant in elements(&schema[keyword]) {
            add_schema(names, path, variant, document);
        }
    }
}

fn add_crds(names: &mut Names) {
    for crd in super::api::crds() {
        let kind = crd["spec"]["names"]["kind"].as_str().expect("a kind");
        for version in elements(&crd["spec"]["versions"]) {
            let path = format!(
                "crd {kind}/{} ",
                version["name"].as_str().expect("a version")
            );
            add_schema(names, &path, &version["schema"]["openAPIV3Schema"], &crd);
        }
    }
}

fn add_openapi(names: &mut Names, api: &str, document: &Value) {
    for (route, operations) in members(&document["paths"]).chain(members(&document["webhooks"])) {
        for (method, operation) in
            members(operations).filter(|(_, value)| value["responses"].is_object())
        {
            let path = format!("{api} {} {route}", method.to_uppercase());
            for parameter in elements(&operation["parameters"]) {
                let parameter = resolve(parameter, document);
                let text = |key: &str| parameter[key].as_str().expect("a parameter");
                let path = format!("{path} {} {}", text("in"), text("name"));
                add_schema(names, &path, &parameter["schema"], document);
                names.insert(path);
            }
            let request = [("request", &operation["requestBody"])].into_iter();
            let responses =
                members(&operation["responses"]).map(|(status, body)| (status.as_str(), body));
            for (label, body) in request
                .chain(responses)
                .filter(|(_, body)| body.is_object())
            {
                names.insert(format!("{path} {label}"));
                for (media_type, content) in members(&resolve(body, document)["content"]) {
                    // All error responses share one schema, which is listed once.
                    let path = match media_type.as_str() {
                        "application/problem+json" => format!("{api} problem "),
                        _ => format!("{path} {label} "),
                    };
                    add_schema(names, &path, &content["schema"], document);
                }
            }
        }
    }
}

fn help(command: Option<&str>) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_domicile"))
        .arg("help")
        .args(command)
        .output();
    let output = output.expect("the binary runs");
    assert!(
        output.status.success(),
        "the command {command:?} was removed"
    );
    String::from_utf8(output.stdout).expect("help is UTF-8")
}

fn add_commands(names: &mut Names) {
    let mut commands = captures(r"(?m)^  ([a-z][a-z-]*)(?:  |$)", &help(None));
    commands.retain(|command| command != "help");
    commands.extend(captures(r"\[alias(?:es)?: ([a-z-]+)\]", &help(None)));
    commands.extend(HIDDEN_COMMANDS.map(str::to_owned));
    for command in commands {
        let help = help(Some(&command));
        names.insert(format!("command {command}"));
        for pattern in [
            r"(?m)^  (-\w)\b",
            r"(?m)^  (?:-\w,|   ) (--[a-z0-9-]+)",
            r"\[(env: \w+)",
            r"\[alias(?:es)?: (--[a-z-]+)\]",
        ] {
            let options = captures(pattern, &help).into_iter();
            let options = options.filter(|option| option != "-h" && option != "--help");
            names.extend(options.map(|option| format!("command {command} {option}")));
        }
    }
}

/// Many metrics are only served while they have samples. A metric therefore counts if the manual lists it and the code registers it; unit
/// tests next to each registry check that the manual lists everything that is served.
fn add_metrics(names: &mut Names) {
    let sources = rust_sources_in(&repo_root().join("src"))
        .into_iter()
        .map(|(_, code)| code);
    let registries: String = sources
        .filter(|code| code.contains("prometheus_client"))
        .collect();
    let literals = BTreeSet::from_iter(captures(r#""([a-z_]+)""#, &registries));
    let manual: String = markdown_files_in("docs")
        .iter()
        .map(|page| read_repo_file(&page.to_string_lossy()))
        .collect();
    for metric in captures(r"`((?:domicile|rights)_[a-z_]+)", &manual) {
        let prefixes = [
            "domicile_",
            "domicile_instance_",
            "domicile_pooler_",
            "rights_",
            "rights_portal_",
        ];
        let mut stems = prefixes
            .iter()
            .filter_map(|prefix| metric.strip_prefix(prefix))
            .flat_map(|name| {
                let suffixes = [
                    "",
                    "_total",
                    "_seconds",
                    "_bytes",
                    "_seconds_total",
                    "_bytes_total",
                ];
                suffixes
                    .into_iter()
                    .filter_map(move |suffix| name.strip_suffix(suffix))
            });
        if stems.any(|stem| literals.contains(stem)) {
            names.insert(format!("metric {metric}"));
        }
    }
}

fn add_chart(names: &mut Names) {
    let schema = serde_json::from_str(&read_repo_file("charts/domicile/values.schema.json"))
        .expect("valid JSON");
    add_schema(names, "chart-value ", &schema, &schema);
    let mut rules = read_repo_file("charts/domicile/templates/prometheusrule.yaml");
    for file in
        std::fs::read_dir(repo_root().join("charts/domicile/files/alerts")).expect("a directory")
    {
        rules += &std::fs::read_to_string(file.expect("a file").path()).expect("a text file");
    }
    names.extend(
        captures(r"- alert: (\w+)", &rules)
            .iter()
            .map(|alert| format!("alert {alert}")),
    );
}

/// Adds names that exist only as string literals in the code.
fn add_literals(names: &mut Names) {
    let constant = r#"pub const \w+: &str =\s+"([^"]+)";"#;
    let module = |file: &str, name: &str| {
        captures(
            &format!(r"(?s)pub mod {name} \{{(.*?)\n\}}"),
            &read_repo_file(file),
        )
        .concat()
    };
    let conditions = "src/api/conditions.rs";
    let desk = rust_sources_in(&repo_root().join("src/desk"))
        .into_iter()
        .map(|(_, code)| code);
    for (kind, pattern, code) in [
        (
            "condition",
            &*format!("(?m)^{constant}"),
            read_repo_file(conditions),
        ),
        ("reason", constant, module(conditions, "reasons")),
        ("event", constant, module(conditions, "event_reasons")),
        (
            "failover-reason",
            constant,
            module("src/api/privacy_data_store/status.rs", "failover_reasons"),
        ),
        (
            "label-or-annotation",
            constant,
            read_repo_file("src/api/labels.rs"),
        ),
        ("desk-route", r#"\.route\(\s*"([^"]+)""#, desk.collect()),
    ] {
        names.extend(
            captures(pattern, &code)
                .iter()
                .map(|name| format!("{kind} {name}")),
        );
    }
}

fn add_json_keys(names: &mut Names, path: &str, value: &Value) {
    for (key, member) in members(value) {
        let path = format!("{path}.{key}");
        add_json_keys(names, &path, member);
        names.insert(path);
    }
    for element in elements(value) {
        add_json_keys(names, &format!("{path}[]"), element);
    }
}

/// Decodes one sample of each message that released instances send, and adds the keys with which the current code encodes it.
fn add_peer_messages(names: &mut Names) {
    for sample in read_repo_file("tests/manifests/released/peer-messages.jsonl").lines() {
        let encoded = match ClusterReport::decode(sample.as_bytes()) {
            Some(cluster_status) => cluster_status.encode(),
            None => {
                let message: Message<String> = serde_json::from_str(sample)
                    .unwrap_or_else(|error| panic!("failed to decode {sample}: {error}"));
                serde_json::to_vec(&message)
            }
        };
        let encoded = serde_json::from_slice(&encoded.expect("it encodes")).expect("valid JSON");
        add_json_keys(names, "peer-message ", &encoded);
    }
}

fn current_names() -> Names {
    let mut names = Names::new();
    let gateway =
        serde_json::to_value(domicile::gateway::api::openapi_document()).expect("valid JSON");
    add_openapi(&mut names, "gateway", &gateway);
    let webhook =
        serde_yaml::from_str(&read_repo_file("docs/webhook/openapi.yaml")).expect("valid YAML");
    add_openapi(&mut names, "webhook", &webhook);
    add_crds(&mut names);
    add_commands(&mut names);
    add_metrics(&mut names);
    add_chart(&mut names);
    add_literals(&mut names);
    add_peer_messages(&mut names);
    names
}

/// Compares `current` with the golden file. With `record`, adds the new names to the file first.
fn compare(file: &Path, current: &Names, record: bool) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(file).expect("the golden file is readable");
    let mut recorded: Names = text.lines().map(str::to_owned).collect();
    let lines = |names: &Names| {
        names
            .iter()
            .map(|name| format!("{name}\n"))
            .collect::<String>()
    };
    if record {
        recorded.extend(current.iter().cloned());
        std::fs::write(file, lines(&recorded)).expect("the golden file is writable");
    }
    let (removed, added) = (&recorded - current, current - &recorded);
    anyhow::ensure!(
        removed.is_empty(),
        "public names were removed or renamed; restore them:\n{}",
        lines(&removed)
    );
    anyhow::ensure!(
        added.is_empty(),
        "record these new public names with `{RECORD_ENV_VAR}=1 scripts/cargo test --test manifests -- public_names`:\n{}",
        lines(&added)
    );
    Ok(())
}

#[test]
fn public_names_match_golden_file() {
    // The scripts build in a copy of the checkout, which the next build overwrites.
    let checkout =
        std::env::var_os("CHECKOUT").map_or_else(|| repo_root().to_owned(), PathBuf::from);
    let record = std::env::var_os(RECORD_ENV_VAR).is_some();
    if let Err(error) = compare(&checkout.join(GOLDEN_FILE), &current_names(), record) {
        panic!("{error}");
    }
}

#[test]
fn recording_adds_names_and_does_not_hide_a_rename() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let compare = |names: &[&str], record| {
        compare(
            file.path(),
            &names.iter().map(|name| (*name).to_owned()).collect(),
            record,
        )
    };
    assert!(
        compare(&["alert A"], false)
            .is_err_and(|error| error.to_string().starts_with("record these"))
    );
    compare(&["alert A"], true).expect("the name is recorded");
    compare(&["alert A"], false).expect("the name is recorded");
    for record in [true, false] {
        assert!(
            compare(&["alert B"], record)
                .is_err_and(|error| error.to_string().ends_with("restore them:\nalert A\n"))
        );
    }
}
