//! The Tower layer between the operator's kube client and the API server. It injects the faults and
//! the seeded bugs, checks the invariants at every write, and records the timeline.
//!
//! The layer is below the client's retry policy, so the operator handles a 429 as it does in
//! production. Requests run on the test's runtime, so a write that is in flight survives a crash.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::{Method, Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use kube::client::retry::RetryPolicy;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;
use tower::{BoxError, ServiceBuilder};

use super::faults::{Case, Fault};
use super::invariants;
use super::namespace::RunNamespace;
use super::request::ApiRequest;
use super::seeded_bugs::Defect;

/// More writes to one object than any scenario needs, even with retries.
const MAX_WRITES_PER_OBJECT: usize = 100;
/// How long a stale watch delivers nothing, on the operator's clock.
const WATCH_STALL: Duration = Duration::from_secs(3);

type ResponseBody = StreamBody<BoxStream<'static, Result<Frame<Bytes>>>>;

/// The plan and the record of the current scenario.
#[derive(Default)]
pub(super) struct ScenarioLog {
    /// The cases whose write has not occurred yet.
    pub(super) pending: Vec<Case>,
    pub(super) defect: Option<Defect>,
    pub(super) injected: usize,
    /// The writes that the operator attempted, in the notation of [`Case`].
    pub(super) writes: Vec<String>,
    /// How often each object was created.
    pub(super) creations: BTreeMap<String, usize>,
    pub(super) timeline: Vec<String>,
    occurrences: BTreeMap<String, usize>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RequestCounts {
    pub(super) started: usize,
    pub(super) finished: usize,
}

pub(super) struct FaultLayer {
    pub(super) namespace: RunNamespace,
    runtime: Handle,
    started_at: Instant,
    log: Mutex<ScenarioLog>,
    requests: Mutex<RequestCounts>,
    /// Carries a watch fault and the resource that is about to be written.
    watch_faults: broadcast::Sender<(Fault, String)>,
    /// The first violation of an invariant.
    pub(super) violation: tokio::sync::SetOnce<String>,
}

impl FaultLayer {
    pub(super) fn new(namespace: RunNamespace) -> Arc<Self> {
        Arc::new(Self {
            namespace,
            runtime: Handle::current(),
            started_at: Instant::now(),
            log: Mutex::default(),
            requests: Mutex::default(),
            watch_faults: broadcast::Sender::new(64),
            violation: tokio::sync::SetOnce::new(),
        })
    }

    pub(super) fn begin_scenario(&self, pending: Vec<Case>, defect: Option<Defect>) {
        *self.log() = ScenarioLog {
            pending,
            defect,
            ..ScenarioLog::default()
        };
    }

    pub(super) fn log(&self) -> MutexGuard<'_, ScenarioLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn requests(&self) -> MutexGuard<'_, RequestCounts> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, text: &str) {
        let seconds = self.started_at.elapsed().as_secs_f64();
        self.log().timeline.push(format!("{seconds:8.2}s  {text}"));
    }

    /// Returns the client for one operator process. The layer cancels `crash` to kill the process.
    pub(super) fn client(self: &Arc<Self>, crash: &CancellationToken) -> Client {
        let (layer, crash) = (self.clone(), crash.clone());
        let service = ServiceBuilder::new()
            .retry(RetryPolicy::server_retry())
            .service_fn(move |request: Request<Body>| {
                let (layer, crash) = (layer.clone(), crash.clone());
                layer.requests().started += 1;
                let task = layer.runtime.clone().spawn(async move {
                    let response = Box::pin(layer.handle(request, &crash)).await;
                    layer.requests().finished += 1;
                    response
                });
                async move { task.await?.map_err(BoxError::from) }
            });
        Client::new(service, &self.namespace.name)
    }

    async fn handle(
        &self,
        request: Request<Body>,
        crash: &CancellationToken,
    ) -> Result<Response<ResponseBody>> {
        if crash.is_cancelled() {
            bail!("the operator has crashed");
        }
        let mut request = ApiRequest::parse(request).await?;
        request.confine_to(&self.namespace.name);
        if request.is_write() {
            let response = self.write(request, crash).await?;
            return Ok(
                response.map(|body| StreamBody::new(stream::iter([Ok(Frame::data(body))]).boxed()))
            );
        }
        let faults = request.is_watch().then(|| self.watch_faults.subscribe());
        let response = self.namespace.client.send(request.to_http()?).await?;
        Ok(response.map(|body| forward_body(body, request.resource, faults)))
    }

    async fn write(
        &self,
        request: ApiRequest,
        crash: &CancellationToken,
    ) -> Result<Response<Bytes>> {
        let (defect, after_fault) = {
            let log = self.log();
            (log.defect, log.injected > 0)
        };
        let fault = self.take_fault(&request);
        match fault {
            Some(Fault::CrashBefore) => {
                crash.cancel();
                bail!("the operator has crashed");
            }
            Some(Fault::Rejected(_)) if matches!(defect, Some(Defect::IgnoresRejection)) => {
                return match request.method {
                    Method::DELETE => status_response(StatusCode::OK),
                    _ => Ok(Response::new(request.body.to_string().into())),
                };
            }
            Some(Fault::Rejected(code)) => return status_response(StatusCode::from_u16(code)?),
            Some(fault @ (Fault::CutWatches | Fault::StaleWatch)) => {
                drop(self.watch_faults.send((fault, request.resource.clone())));
            }
            _ => {}
        }
        let requests = match defect {
            Some(defect) => defect.rewrite(request, after_fault),
            None => vec![request],
        };
        let mut response = Response::default();
        for request in &requests {
            response = self.send_checked(request).await?;
        }
        match fault {
            Some(Fault::CrashAfter) => crash.cancel(),
            Some(Fault::LostResponse) => {}
            _ => return Ok(response),
        }
        bail!("connection reset")
    }

    fn describe(&self, request: &ApiRequest) -> String {
        self.namespace.anonymize(&request.describe())
    }

    /// Numbers a write, and returns the fault that is planned for it.
    fn take_fault(&self, request: &ApiRequest) -> Option<Fault> {
        let (description, mut log) = (self.describe(request), self.log());
        let occurrence = log.occurrences.entry(description.clone()).or_default();
        *occurrence += 1;
        let write = format!("{description} #{occurrence}");
        if *occurrence > MAX_WRITES_PER_OBJECT {
            drop(self.violation.set(format!(
                "stability: the operator does not stop writing: {write}"
            )));
        }
        log.writes.push(write.clone());
        let index = log.pending.iter().position(|case| case.write == write)?;
        let fault = log.pending.remove(index).fault;
        log.injected += 1;
        drop(log);
        self.record(&format!("FAULT {fault}: {write}"));
        Some(fault)
    }

    async fn send_checked(&self, request: &ApiRequest) -> Result<Response<Bytes>> {
        let permitted = invariants::check_deletion(&self.namespace, request).await;
        let response = self.namespace.client.send(request.to_http()?).await?;
        let (head, body) = response.into_parts();
        let (body, description) = (body.collect_bytes().await?, self.describe(request));
        self.record(&format!("{description}: {}", head.status));
        if head.status.is_success() {
            if description.starts_with("create") {
                *self.log().creations.entry(description.clone()).or_default() += 1;
            }
            let placed = invariants::check_placement(&self.namespace, request, &body).await;
            if let Err(error) = permitted.and(placed) {
                drop(self.violation.set(format!("{error:#} ({description})")));
            }
        }
        Ok(Response::from_parts(head, body))
    }
}

fn status_object(code: StatusCode) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Status", "status": if code.is_success() { "Success" } else { "Failure" },
        "code": code.as_u16(), "reason": code.canonical_reason().unwrap_or_default().replace(' ', ""), "message": "injected fault",
    })
}

fn status_response(code: StatusCode) -> Result<Response<Bytes>> {
    Ok(Response::builder()
        .status(code)
        .body(status_object(code).to_string().into())?)
}

/// Forwards a response body until a fault from `faults` ends it.
fn forward_body(
    body: Body,
    resource: String,
    faults: Option<broadcast::Receiver<(Fault, String)>>,
) -> ResponseBody {
    let chunks = body.into_data_stream().map(|chunk| Ok(Frame::data(chunk?)));
    let Some(mut faults) = faults else {
        return StreamBody::new(chunks.boxed());
    };
    let next_fault = async move {
        loop {
            match faults.recv().await {
                Ok((Fault::StaleWatch, written)) if written != resource => {}
                Ok((fault, _)) => return fault,
                Err(_) => return Fault::CutWatches,
            }
        }
    };
    let chunks = chunks.boxed().take_until(Box::pin(next_fault));
    let frames = stream::unfold(chunks, |mut chunks| async move {
        let frame = match chunks.next().await {
            Some(frame) => frame,
            None if chunks.take_result()? == Fault::CutWatches => Err(anyhow!("connection reset")),
            None => {
                tokio::time::sleep(WATCH_STALL).await;
                let expired = json!({ "type": "ERROR", "object": status_object(StatusCode::GONE) });
                Ok(Frame::data(Bytes::from(format!("{expired}\n"))))
            }
        };
        Some((frame, chunks))
    });
    StreamBody::new(frames.fuse().boxed())
}
