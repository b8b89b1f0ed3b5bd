//! A fake OpenSearch server whose responses tests can override, and into which they can inject
//! faults.
//!
//! The fake has one index, `orders`, in which the numeric field `id` identifies a document's data
//! subject. A search sees the documents that existed at the last refresh.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};

use domicile::api::rights_targets::IndexErasure;
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::opensearch::{rule, target};
use super::opensearch_faults::{FaultInjector, InjectedFault};
use super::redis::write_url;
use crate::servers::temp_dir;
use crate::subnet::Subnet;

/// An HTTP request that the fake received.
#[derive(Clone, Debug)]
pub struct RecordedRequest {
    /// The method and URI, such as `POST /orders/_search?…`.
    pub line: String,
    /// For a bulk request, an array of its lines.
    pub body: Value,
    pub authorization: String,
    /// The `X-Opaque-Id` header, which the response echoes so that the client can match the two.
    opaque_id: String,
}

/// A response: its status, its body, and the `X-Opaque-Id` of the request.
#[derive(Clone, Debug)]
pub struct FakeResponse(u16, String, String);

/// Returns a status and body to send instead of the default response, or `None` to keep the
/// default. With status 0, the fake never responds.
pub type ResponseOverride = fn(&RecordedRequest) -> Option<(u16, String)>;

#[derive(Default)]
pub struct FakeState {
    requests: Vec<RecordedRequest>,
    /// The number of documents for each subject ID.
    documents: BTreeMap<u64, u64>,
    /// The document counts as of the last refresh, which is what searches see.
    searchable: BTreeMap<u64, u64>,
    /// The remaining documents of each scroll, by scroll ID.
    scrolls: BTreeMap<String, Vec<Value>>,
    /// The subject whose documents cannot be deleted.
    undeletable: Option<u64>,
    /// How many more deletions fail with version conflicts.
    remaining_conflicts: u32,
    /// The length of each document's text, in bytes.
    document_length: usize,
    settings: Value,
    response_override: Option<ResponseOverride>,
    fault_injector: Option<FaultInjector>,
    /// The latest response for each method and path.
    previous_responses: BTreeMap<String, FakeResponse>,
}

/// A handle to a running fake server, with the credentials of a target that connects to it.
pub struct FakeOpenSearch {
    state: Arc<Mutex<FakeState>>,
    pub credentials: TempDir,
}

impl FakeOpenSearch {
    /// Starts a fake with one document for each of the given subjects.
    pub async fn start(subject_ids: &[u64]) -> Self {
        let documents: BTreeMap<u64, u64> = subject_ids.iter().map(|id| (*id, 1)).collect();
        let state = Arc::new(Mutex::new(FakeState {
            searchable: documents.clone(),
            documents,
            settings: json!({"index.uuid": "a"}),
            ..FakeState::default()
        }));
        static SUBNET: LazyLock<Subnet> = LazyLock::new(Subnet::new);
        let address = SUBNET.address(1);
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = state.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, shared.clone()));
            }
        });
        let credentials = temp_dir();
        let url = format!("http://worker:p%40ss@{address}:{port}/below/");
        write_url(credentials.path(), "search", &url);
        Self { state, credentials }
    }

    pub fn connector(&self, limits: ConnectorLimits) -> Box<dyn Connector> {
        self.connector_for_rule(rule("orders", &[("id", "customerId")]), limits)
    }

    pub fn connector_for_rule(
        &self,
        rule: IndexErasure,
        limits: ConnectorLimits,
    ) -> Box<dyn Connector> {
        let (no_tls_dir, credentials_dir) = (
            std::path::Path::new("/nonexistent"),
            self.credentials.path(),
        );
        build_connector(
            &target("search", &[rule]),
            no_tls_dir,
            credentials_dir,
            "x",
            limits,
        )
        .unwrap()
    }

    fn state(&self) -> MutexGuard<'_, FakeState> {
        self.state.lock().unwrap()
    }

    pub fn override_responses(&self, handler: ResponseOverride) {
        self.state().response_override = Some(handler);
    }

    pub fn make_undeletable(&self, subject_id: u64) {
        self.state().undeletable = Some(subject_id);
    }

    pub fn inject_conflicts(&self, times: u32) {
        self.state().remaining_conflicts = times;
    }

    pub fn set_index_setting(&self, setting: &str, value: &str) {
        self.state().settings[setting] = json!(value);
    }

    /// Gives a subject `count` documents of `length` bytes each. They are not searchable until the
    /// next refresh.
    pub fn insert_documents(&self, subject_id: u64, count: u64, length: usize) {
        let mut state = self.state();
        state.documents.insert(subject_id, count);
        state.document_length = length;
    }

    /// Sets the source of faults for later requests, or disables faults if `None`.
    pub fn set_fault_injector(&self, injector: Option<FaultInjector>) {
        self.state().fault_injector = injector;
    }

    pub fn remaining_subjects(&self) -> Vec<u64> {
        self.state().documents.keys().copied().collect()
    }

    /// Returns whether a recorded request has `text` in its method and URI.
    pub fn has_received(&self, text: &str) -> bool {
        self.state().requests.iter().any(|r| r.line.contains(text))
    }

    /// Returns the requests received since the previous call.
    pub fn take_requests(&self) -> Vec<RecordedRequest> {
        std::mem::take(&mut self.state().requests)
    }
}

/// Serves the requests of one connection in order.
async fn serve(mut client: TcpStream, state: Arc<Mutex<FakeState>>) -> Option<()> {
    let mut buffer = Vec::new();
    loop {
        let request = read_request(&mut client, &mut buffer).await?;
        let fault = state
            .lock()
            .unwrap()
            .fault_injector
            .as_mut()
            .and_then(FaultInjector::next_fault);
        if fault == Some(InjectedFault::RequestDropped) {
            return None;
        }
        if fault == Some(InjectedFault::RequestDelayed) {
            // Process the request only after the client has disconnected.
            while client.read_buf(&mut buffer).await.ok()? > 0 {}
        }
        let response = state.lock().unwrap().respond(&request, fault);
        let FakeResponse(status, body, opaque_id) = &response;
        if *status == 0 || fault == Some(InjectedFault::ResponseDropped) {
            // Never respond, and wait for the client to disconnect.
            while client.read_buf(&mut buffer).await.ok()? > 0 {}
            return None;
        }
        let mut bytes = format!(
            "HTTP/1.1 {status} Some\r\nX-Opaque-Id: {opaque_id}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        match fault {
            Some(InjectedFault::ResponseTruncated) => bytes.truncate(bytes.len() / 2),
            Some(InjectedFault::ResponseDuplicated) => bytes = bytes.repeat(2),
            _ => {}
        }
        client.write_all(bytes.as_bytes()).await.ok()?;
        if fault == Some(InjectedFault::ResponseTruncated) {
            return None;
        }
    }
}

/// Reads the next request. Returns `None` if the client has disconnected.
async fn read_request(client: &mut TcpStream, buffer: &mut Vec<u8>) -> Option<RecordedRequest> {
    let head_end = loop {
        if let Some(head_end) = buffer.windows(4).position(|w| w == b"\r\n\r\n") {
            break head_end + 4;
        }
        if client.read_buf(buffer).await.ok()? == 0 {
            return None;
        }
    };
    let head = String::from_utf8(buffer[..head_end].to_vec()).unwrap();
    let header = |name: &str| {
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        let entry = headers.find(|(key, _)| key.eq_ignore_ascii_case(name));
        entry.map_or(String::new(), |(_, value)| value.to_owned())
    };
    let length: usize = header("content-length").parse().unwrap_or(0);
    while buffer.len() < head_end + length {
        if client.read_buf(buffer).await.ok()? == 0 {
            return None;
        }
    }
    let text = std::str::from_utf8(&buffer[head_end..head_end + length]).unwrap();
    let parse = |json: &str| serde_json::from_str::<Value>(json).unwrap_or_default();
    let body = if text.ends_with('\n') {
        text.lines().map(parse).collect()
    } else {
        parse(text)
    };
    buffer.drain(..head_end + length);
    let line = head.lines().next().unwrap();
    Some(RecordedRequest {
        line: line.strip_suffix(" HTTP/1.1").unwrap().to_owned(),
        body,
        authorization: header("authorization"),
        opaque_id: header("x-opaque-id"),
    })
}

/// Returns the subject IDs that a per-subject query matches.
fn queried_subject_ids(query: &Value) -> Vec<u64> {
    let ids = query.pointer("/bool/filter/0/terms/id");
    let ids = ids.and_then(Value::as_array).into_iter().flatten();
    ids.filter_map(Value::as_u64).collect()
}

impl FakeState {
    /// Builds the response to a request, applying `fault` if there is one.
    fn respond(&mut self, request: &RecordedRequest, fault: Option<InjectedFault>) -> FakeResponse {
        let with_opaque_id = |(status, body)| FakeResponse(status, body, request.opaque_id.clone());
        let path = request.line.split('?').next().unwrap().to_owned();
        let response = match fault {
            Some(InjectedFault::Overloaded) => {
                return with_opaque_id((503, r#"{"error": "busy"}"#.into()));
            }
            Some(InjectedFault::HtmlResponse) => {
                return with_opaque_id((200, "<html>Welcome</html>".into()));
            }
            Some(InjectedFault::EmptyResponse) => return with_opaque_id((200, "{}".into())),
            // Replay the previous response for the same path.
            Some(InjectedFault::ResponseReplayed) => match self.previous_responses.get(&path) {
                Some(previous) => return previous.clone(),
                None => with_opaque_id(self.default_response(request)),
            },
            // Report a successful deletion without deleting anything.
            Some(InjectedFault::FalseSuccess) if path.ends_with("_bulk") => {
                let success = json!({"items": [{"delete": {"status": 200}}]});
                return with_opaque_id((200, success.to_string()));
            }
            Some(InjectedFault::PartialShards) if path.ends_with("_refresh") => {
                let shards = json!({"_shards": {"total": 2, "successful": 1, "failed": 1}});
                return with_opaque_id((200, shards.to_string()));
            }
            // Only half of the shards respond, and they report no matches.
            Some(InjectedFault::PartialShards) => {
                let (status, body) = self.default_response(request);
                let body = body.replace("\"successful\":2", "\"successful\":1");
                let counts = regex::Regex::new("\"doc_count\":[0-9]+").unwrap();
                let body = counts.replace_all(&body, "\"doc_count\":0");
                with_opaque_id((status, body.into_owned()))
            }
            _ => with_opaque_id(self.default_response(request)),
        };
        self.previous_responses.insert(path, response.clone());
        response
    }

    fn default_response(&mut self, request: &RecordedRequest) -> (u16, String) {
        self.requests.push(request.clone());
        if let Some(response) = self.response_override.and_then(|handler| handler(request)) {
            return response;
        }
        let (path, query_string) = request.line.split_once('?').unwrap_or((&request.line, ""));
        let shards = json!({"total": 2, "successful": 2, "failed": 0});
        let response = match path.rsplit('/').next().unwrap() {
            _ if path.contains("/_settings/") => json!({"orders": {"settings": self.settings}}),
            "_mapping" => json!({"orders": {"mappings": {"properties": {"id": {"type": "long"}}}}}),
            "_alias" => json!({"orders": {"aliases": {}}}),
            "_refresh" => {
                self.searchable = self.documents.clone();
                json!({"_shards": shards})
            }
            "_flush" => json!({"_shards": shards}),
            // Only Amazon OpenSearch Service has cold storage.
            _ if path.contains("/_cold/") => return (400, r#"{"error": "no handler"}"#.into()),
            "_search" if query_string.contains("scroll=") => self.start_scroll(&request.body),
            "_search" if request.body["seq_no_primary_term"] == true => {
                json!({"hits": {"hits": self.search(&request.body["query"])}})
            }
            "_search" if request.body.get("aggs").is_none() => json!({"hits": {"hits": []}}),
            "scroll" => {
                let scroll_id = request.body["scroll_id"].as_str().unwrap_or_default();
                self.next_page(scroll_id)
            }
            "_search" => {
                let filters = request
                    .body
                    .pointer("/aggs/people/filters/filters")
                    .unwrap();
                let count = |filter: &Value| -> u64 {
                    let ids = queried_subject_ids(filter);
                    ids.iter().filter_map(|id| self.searchable.get(id)).sum()
                };
                let buckets = filters.as_array().unwrap().iter().map(count);
                let buckets: Vec<Value> = buckets
                    .map(|n| json!({"doc_count": n, "field0": {"value": n}}))
                    .collect();
                json!({"timed_out": false, "_shards": shards, "aggregations": {"people": {"buckets": buckets}}})
            }
            "_bulk" => self.delete(request.body.as_array().unwrap()),
            "_tasks" => {
                let mut requests = self.requests.iter();
                let opaque_id = requests
                    .rfind(|recorded| recorded.line.contains("_update_by_query"))
                    .map(|recorded| &recorded.opaque_id);
                json!({"nodes": {"n": {"tasks": {"n:7": {"headers": {"X-Opaque-Id": opaque_id}}}}}})
            }
            _ => json!({}),
        };
        (200, response.to_string())
    }

    /// Returns the hits for the queried subjects' documents.
    fn search(&self, query: &Value) -> Vec<Value> {
        let text = "x".repeat(self.document_length);
        let keys = queried_subject_ids(query)
            .into_iter()
            .flat_map(|subject_id| {
                let count = self.searchable.get(&subject_id).copied().unwrap_or(0);
                (0..count).map(move |number| (subject_id, number))
            });
        let documents = keys.map(|(subject_id, number)| {
            let id = format!("{subject_id}-{number}");
            json!({"_index": "orders", "_id": id, "_seq_no": number, "_primary_term": 1,
                   "_source": {"id": subject_id, "text": text}})
        });
        documents.collect()
    }

    /// Opens a scroll over the queried subjects' documents and returns its first page.
    fn start_scroll(&mut self, body: &Value) -> Value {
        let size = usize::try_from(body["size"].as_u64().unwrap()).unwrap();
        let documents = self.search(&body["query"]);
        let scroll_id = format!("{size}/{}", documents.len());
        self.scrolls.insert(scroll_id.clone(), documents);
        self.next_page(&scroll_id)
    }

    /// Returns the next page of a scroll. The scroll ID encodes the page size and the total number
    /// of documents.
    fn next_page(&mut self, scroll_id: &str) -> Value {
        let (size, total) = scroll_id.split_once('/').unwrap_or(("0", "0"));
        let (size, total): (usize, u64) = (size.parse().unwrap(), total.parse().unwrap());
        let remaining = self.scrolls.entry(scroll_id.to_owned()).or_default();
        let page: Vec<Value> = remaining.drain(..size.min(remaining.len())).collect();
        let shards = json!({"total": 2, "successful": 2, "failed": 0});
        json!({"_scroll_id": scroll_id, "timed_out": false, "_shards": shards,
               "hits": {"total": {"value": total, "relation": "eq"}, "hits": page}})
    }

    fn delete(&mut self, actions: &[Value]) -> Value {
        let is_conflict = self.remaining_conflicts > 0;
        self.remaining_conflicts = self.remaining_conflicts.saturating_sub(1);
        let mut items = Vec::new();
        for action in actions {
            let id = action["delete"]["_id"].as_str().unwrap();
            let subject_id = id.split('-').next().unwrap().parse::<u64>().ok();
            let remaining = subject_id.and_then(|id| self.documents.get_mut(&id));
            let result = match remaining.filter(|n| **n > 0 && !is_conflict) {
                None => {
                    json!({"status": 409, "error": {"type": "version_conflict_engine_exception"}})
                }
                Some(_) if self.undeletable == subject_id => {
                    json!({"status": 403, "error": {"type": "security_exception", "reason": format!("no {id}")}})
                }
                Some(remaining) => {
                    *remaining -= 1;
                    json!({"status": 200})
                }
            };
            items.push(json!({"delete": result}));
        }
        self.documents.retain(|_, remaining| *remaining > 0);
        json!({"items": items})
    }
}
