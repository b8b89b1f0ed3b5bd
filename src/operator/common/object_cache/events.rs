//! Produces the watch events of one kind, starting with a streaming list where possible.
//!
//! The API server serves a streaming list from memory, whereas it may read and decode each page of
//! a paginated list from etcd. With thousands of stores, that takes longer than reconciling them.
//!
//! A streaming list can be stale, which is no worse than a lagging watch while the cache is empty.
//! Later lists are paginated, and therefore consistent, so that the cache never goes back in time.

use std::future::ready;

use futures::{Stream, StreamExt};
use kube::Api;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event, watcher};

use super::compact::RawObject;

pub fn watch_events(
    api: Api<RawObject>,
    config: watcher::Config,
) -> impl Stream<Item = watcher::Result<Event<RawObject>>> {
    let resource = api.resource_url().to_owned();
    let mut has_listed = false;
    let streaming = watcher(api.clone(), config.clone().streaming_lists()).take_while(move |event| {
        ready(match event {
            Ok(Event::Init) => !std::mem::replace(&mut has_listed, true),
            Ok(_) => true,
            // Expected from API servers without the WatchList feature. The paginated list reports
            // any other cause that persists.
            Err(error) => {
                tracing::debug!(resource, %error, "watch failed; falling back to a paginated list");
                false
            }
        })
    });
    streaming.chain(watcher(api, config).default_backoff())
}

#[cfg(test)]
mod tests {
    use axum::http::{Request, Response};
    use k8s_openapi::api::core::v1::Pod;
    use kube::client::Body;
    use kube::core::ApiResource;
    use kube::{Client, ResourceExt};
    use serde_json::{Value, json};

    use super::*;

    fn pod(name: &str) -> Value {
        json!({ "metadata": { "name": name, "resourceVersion": "1" } })
    }

    fn failure(code: u16) -> Value {
        json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure", "message": "failed", "reason": "Failed", "code": code })
    }

    /// The type comes first, as from an API server, because a raw object cannot be buffered.
    fn event(kind: &str, object: &Value) -> String {
        format!(r#"{{"type":"{kind}","object":{object}}}"#)
    }

    /// Checks the first events, given the API server's response to a streaming list.
    async fn assert_events(status: u16, lines: &[&str], expected: &[&str]) {
        let streamed = lines.join("\n");
        let server = tower::service_fn(move |request: Request<Body>| {
            let (status, body) = if request.uri().to_string().contains("sendInitialEvents=true") {
                (status, streamed.clone())
            } else {
                (
                    200,
                    json!({ "metadata": { "resourceVersion": "2" }, "items": [pod("paginated")] })
                        .to_string(),
                )
            };
            ready(
                Response::builder()
                    .status(status)
                    .body(Body::from(body.into_bytes())),
            )
        });
        let api = Api::all_with(
            Client::new(server, "default"),
            &ApiResource::erase::<Pod>(&()),
        );
        let events =
            watch_events(api, watcher::Config::default()).map(|event| match event.unwrap() {
                Event::InitApply(object) => object.name_any(),
                other => format!("{other:?}"),
            });
        assert_eq!(
            events.take(expected.len()).collect::<Vec<_>>().await,
            expected
        );
    }

    #[tokio::test]
    async fn paginates_if_streaming_is_unsupported() {
        assert_events(
            422,
            &[&failure(422).to_string()],
            &["Init", "paginated", "InitDone"],
        )
        .await;
    }

    #[tokio::test]
    async fn streams_only_the_first_list() {
        let added = event("ADDED", &pod("streamed"));
        assert_events(
            200,
            &[&added],
            &["Init", "streamed", "Init", "paginated", "InitDone"],
        )
        .await;

        let metadata = json!({ "resourceVersion": "1", "annotations": { "k8s.io/initial-events-end": "true" } });
        let end = event(
            "BOOKMARK",
            &json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata }),
        );
        let expired = event("ERROR", &failure(410));
        assert_events(
            200,
            &[&added, &end, &expired],
            &[
                "Init",
                "streamed",
                "InitDone",
                "Init",
                "paginated",
                "InitDone",
            ],
        )
        .await;
    }
}
