//! A fake OpenSearch server whose responses tests can override, and into which they can inject
//! faults.
//!
//! The fake has one index, `orders`, in which the numeric field `id` identifies a document's data
//! subject. A search sees the documents that existed at the last refresh.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};

use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::opensearch::{rule, target};
use super::opensearch_mishaps::{Mishap, Mishaps};
use super::redis::write_url;
use crate::servers::folder;
use crate::subnet::Subnet;

/// An HTTP request that the fake received.
#[derive(Clone, Debug)]
pub struct Asked {
    /// The method and URI, such as `POST /orders/_search?…`.
    pub line: String,
    pub body: Value,
    pub authorization: String,
    /// The `X-Opaque-Id` header, which the response echoes so that the client can match the two.
    name: String,
}

/// A response: its status, its body, and the `X-Opaque-Id` of the request.
#[derive(Clone, Debug)]
pub struct Answer(u16, String, String);

/// Returns a status and body to send instead of the default response, or `None` to keep the
/// default. With status 0, the fake never responds.
pub type Odd = fn(&Asked) -> Option<(u16, String)>;

#[derive(Default)]
pub struct State {
    asked: Vec<Asked>,
    /// The number of documents for each subject ID.
    documents: BTreeMap<u64, u64>,
    /// The document counts as of the last refresh, which is what searches see.
    searchable: BTreeMap<u64, u64>,
    /// The remaining documents of each scroll, by scroll ID.
    portions: BTreeMap<String, Vec<Value>>,
    /// The subject whose documents cannot be deleted. A deletion aborts at this subject.
    stuck: Option<u64>,
    /// How many more deletions fail with version conflicts.
    conflicts: u32,
    /// The length of each document's text, in bytes.
    length: usize,
    settings: Value,
    odd: Option<Odd>,
    mishaps: Option<Mishaps>,
    /// The latest response for each method and path.
    former: BTreeMap<String, Answer>,
}

/// A handle to a running fake server, with the credentials of a target that connects to it.
pub struct Fake {
    state: Arc<Mutex<State>>,
    pub credentials: TempDir,
}

impl Fake {
    /// Starts a fake with one document for each of the given subjects.
    pub async fn with(people: &[u64]) -> Self {
        let documents: BTreeMap<u64, u64> = people.iter().map(|person| (*person, 1)).collect();
        let state = Arc::new(Mutex::new(State {
            searchable: documents.clone(),
            documents,
            settings: json!({"index.uuid": "a"}),
            ..State::default()
        }));
        static SUBNET: LazyLock<Subnet> = LazyLock::new(Subnet::new);
        let address = SUBNET.at(1);
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = state.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, shared.clone()));
            }
        });
        let credentials = folder();
        let url = format!("http://worker:p%40ss@{address}:{port}/below/");
        write_url(credentials.path(), "search", &url);
        Self { state, credentials }
    }

    pub fn connector(&self, limits: ConnectorLimits) -> Box<dyn Connector> {
        let rules = [rule("orders", &[("id", "customerId")])];
        let (none, folder) = (
            std::path::Path::new("/nonexistent"),
            self.credentials.path(),
        );
        build_connector(&target("search", &rules), none, folder, "x", limits).unwrap()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn answers(&self, odd: Odd) {
        self.state().odd = Some(odd);
    }

    pub fn sticks(&self, person: u64) {
        self.state().stuck = Some(person);
    }

    pub fn conflicts(&self, times: u32) {
        self.state().conflicts = times;
    }

    pub fn set(&self, setting: &str, value: &str) {
        self.state().settings[setting] = json!(value);
    }

    /// Gives a subject `count` documents of `length` bytes each. They are not searchable until the
    /// next refresh.
    pub fn plant(&self, person: u64, count: u64, length: usize) {
        let mut state = self.state();
        state.documents.insert(person, count);
        state.length = length;
    }

    /// Sets the source of faults for later requests, or disables faults if `None`.
    pub fn suffers(&self, mishaps: Option<Mishaps>) {
        self.state().mishaps = mishaps;
    }

    pub fn left(&self) -> Vec<u64> {
        self.state().documents.keys().copied().collect()
    }

    /// Returns the requests received since the previous call.
    pub fn asked(&self) -> Vec<Asked> {
        std::mem::take(&mut self.state().asked)
    }
}

/// Serves the requests of one connection in order.
async fn serve(mut client: TcpStream, state: Arc<Mutex<State>>) -> Option<()> {
    let mut read = Vec::new();
    loop {
        let asked = question(&mut client, &mut read).await?;
        let mishap = state
            .lock()
            .unwrap()
            .mishaps
            .as_mut()
            .and_then(Mishaps::next);
        if mishap == Some(Mishap::Lost) {
            return None;
        }
        if mishap == Some(Mishap::Late) {
            // Process the request only after the client has disconnected.
            while client.read_buf(&mut read).await.ok()? > 0 {}
        }
        let answer = state.lock().unwrap().answer(&asked, mishap);
        let Answer(status, text, name) = &answer;
        if *status == 0 || mishap == Some(Mishap::Unanswered) {
            // Never respond, and wait for the client to disconnect.
            while client.read_buf(&mut read).await.ok()? > 0 {}
            return None;
        }
        let mut bytes = format!(
            "HTTP/1.1 {status} Some\r\nX-Opaque-Id: {name}\r\nContent-Length: {}\r\n\r\n{text}",
            text.len()
        );
        match mishap {
            Some(Mishap::Cut) => bytes.truncate(bytes.len() / 2),
            Some(Mishap::Doubled) => bytes = bytes.repeat(2),
            _ => {}
        }
        client.write_all(bytes.as_bytes()).await.ok()?;
        if mishap == Some(Mishap::Cut) {
            return None;
        }
    }
}

/// Reads the next request. Returns `None` if the client has disconnected.
async fn question(client: &mut TcpStream, read: &mut Vec<u8>) -> Option<Asked> {
    let end = loop {
        if let Some(end) = read.windows(4).position(|w| w == b"\r\n\r\n") {
            break end + 4;
        }
        if client.read_buf(read).await.ok()? == 0 {
            return None;
        }
    };
    let head = String::from_utf8(read[..end].to_vec()).unwrap();
    let header = |name: &str| {
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        let found = headers.find(|(other, _)| other.eq_ignore_ascii_case(name));
        found.map_or(String::new(), |(_, value)| value.to_owned())
    };
    let length: usize = header("content-length").parse().unwrap_or(0);
    while read.len() < end + length {
        if client.read_buf(read).await.ok()? == 0 {
            return None;
        }
    }
    let body = serde_json::from_slice(&read[end..end + length]).unwrap_or_default();
    read.drain(..end + length);
    let line = head.lines().next().unwrap();
    Some(Asked {
        line: line.strip_suffix(" HTTP/1.1").unwrap().to_owned(),
        body,
        authorization: header("authorization"),
        name: header("x-opaque-id"),
    })
}

/// Returns the subject IDs that a per-subject query matches.
fn people(query: &Value) -> Vec<u64> {
    let ids = query.pointer("/bool/filter/0/terms/id");
    let ids = ids.and_then(Value::as_array).into_iter().flatten();
    ids.filter_map(Value::as_u64).collect()
}

impl State {
    /// Builds the response to a request, applying `fault` if there is one.
    fn answer(&mut self, asked: &Asked, mishap: Option<Mishap>) -> Answer {
        let named = |(status, text)| Answer(status, text, asked.name.clone());
        let path = asked.line.split('?').next().unwrap().to_owned();
        let answer = match mishap {
            Some(Mishap::Busy) => return named((503, r#"{"error": "busy"}"#.into())),
            Some(Mishap::Page) => return named((200, "<html>Welcome</html>".into())),
            Some(Mishap::Empty) => return named((200, "{}".into())),
            // Replay the previous response for the same path.
            Some(Mishap::Former) => match self.former.get(&path) {
                Some(former) => return former.clone(),
                None => named(self.usual(asked)),
            },
            // Report a successful deletion without deleting anything.
            Some(Mishap::Lie) if path.ends_with("_delete_by_query") => {
                let done = json!({"timed_out": false, "version_conflicts": 0, "failures": []});
                return named((200, done.to_string()));
            }
            Some(Mishap::Partly) if path.ends_with("_refresh") => {
                let shards = json!({"_shards": {"total": 2, "successful": 1, "failed": 1}});
                return named((200, shards.to_string()));
            }
            // Only half of the shards respond, and they report no matches.
            Some(Mishap::Partly) => {
                let (status, text) = self.usual(asked);
                let text = text.replace("\"successful\":2", "\"successful\":1");
                let counts = regex::Regex::new("\"doc_count\":[0-9]+").unwrap();
                let text = counts.replace_all(&text, "\"doc_count\":0");
                named((status, text.into_owned()))
            }
            _ => named(self.usual(asked)),
        };
        self.former.insert(path, answer.clone());
        answer
    }

    fn usual(&mut self, asked: &Asked) -> (u16, String) {
        self.asked.push(asked.clone());
        if let Some(answer) = self.odd.and_then(|odd| odd(asked)) {
            return answer;
        }
        let (path, options) = asked.line.split_once('?').unwrap_or((&asked.line, ""));
        let shards = json!({"total": 2, "successful": 2, "failed": 0});
        let answer = match path.rsplit('/').next().unwrap() {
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
            "_search" if options.contains("scroll=") => self.begin(&asked.body),
            "_search" if asked.body.get("aggs").is_none() => json!({"hits": {"hits": []}}),
            "scroll" => {
                let search = asked.body["scroll_id"].as_str().unwrap_or_default();
                self.portion(search)
            }
            "_search" => {
                let filters = asked.body.pointer("/aggs/people/filters/filters").unwrap();
                let count = |filter: &Value| -> u64 {
                    let people = people(filter);
                    people.iter().filter_map(|p| self.searchable.get(p)).sum()
                };
                let buckets = filters.as_array().unwrap().iter().map(count);
                let buckets: Vec<Value> = buckets.map(|n| json!({"doc_count": n})).collect();
                json!({"timed_out": false, "_shards": shards, "aggregations": {"people": {"buckets": buckets}}})
            }
            "_delete_by_query" => return self.delete(&asked.body),
            "_tasks" => {
                // A delayed deletion request has no task yet.
                let is_deletion = |a: &&Asked| a.line.contains("_delete_by_query");
                let name = self.asked.iter().rfind(is_deletion).map(|a| &a.name);
                json!({"nodes": {"n": {"tasks": {"n:7": {"headers": {"X-Opaque-Id": name}}}}}})
            }
            _ => json!({}),
        };
        (200, answer.to_string())
    }

    /// Opens a scroll over the queried subjects' documents and returns its first page.
    fn begin(&mut self, body: &Value) -> Value {
        let text = "x".repeat(self.length);
        let own = people(&body["query"]).into_iter().flat_map(|person| {
            let count = self.searchable.get(&person).copied().unwrap_or(0);
            (0..count).map(move |number| (person, number))
        });
        let documents = own.map(|(person, number)| {
            let id = format!("{person}-{number}");
            json!({"_index": "orders", "_id": id, "_source": {"id": person, "text": text}})
        });
        let size = usize::try_from(body["size"].as_u64().unwrap()).unwrap();
        let documents: Vec<Value> = documents.collect();
        let search = format!("{size}/{}", documents.len());
        self.portions.insert(search.clone(), documents);
        self.portion(&search)
    }

    /// Returns the next page of a scroll. The scroll ID encodes the page size and the total number
    /// of documents.
    fn portion(&mut self, search: &str) -> Value {
        let (size, all) = search.split_once('/').unwrap_or(("0", "0"));
        let (size, all): (usize, u64) = (size.parse().unwrap(), all.parse().unwrap());
        let left = self.portions.entry(search.to_owned()).or_default();
        let now: Vec<Value> = left.drain(..size.min(left.len())).collect();
        let shards = json!({"total": 2, "successful": 2, "failed": 0});
        json!({"_scroll_id": search, "timed_out": false, "_shards": shards,
               "hits": {"total": {"value": all, "relation": "eq"}, "hits": now}})
    }

    fn delete(&mut self, body: &Value) -> (u16, String) {
        let each = body.pointer("/query/bool/should").and_then(Value::as_array);
        let people: Vec<u64> = each.into_iter().flatten().flat_map(people).collect();
        let mut answer = json!({"timed_out": false, "version_conflicts": 0, "failures": []});
        if self.conflicts > 0 {
            self.conflicts -= 1;
            answer["version_conflicts"] = json!(people.len());
            return (200, answer.to_string());
        }
        for person in people {
            if self.stuck == Some(person) {
                let cause = json!({"type": "security_exception", "reason": format!("no {person}")});
                answer["failures"] = json!([{"id": "1", "status": 403, "cause": cause}]);
                return (403, answer.to_string());
            }
            // Delete only the documents that a search sees.
            let found = self.searchable.get(&person).copied().unwrap_or(0);
            let left = self.documents.entry(person).or_default();
            *left = left.saturating_sub(found);
        }
        self.documents.retain(|_, left| *left > 0);
        (200, answer.to_string())
    }
}
