//! Clients inside every cluster that use the local gateway, desk and pooler on a fixed schedule.
//!
//! Each client repeats an operation with the same idempotency key until it is acknowledged. The
//! clients of a partitioned cluster keep running, and finish after their cluster is reconnected.

use std::ops::RangeFrom;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use domicile_test_support::harness::TestNamespace;
use domicile_testbed::run::PermanentError;
use domicile_testbed::topology::REGIONS;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Secret, Service};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::STORE;
use super::fixture::{CLIENT, Fixture, poll};
use crate::failover::session::{Connector, Session};
use crate::failover::target::{ConnectionTarget, Host};
use crate::rights::gateway_client::{GatewayClient, GatewayResponse};
use crate::rights::subjects::erasure_request;

/// The period over which each client's operations are spread.
const LOAD_DURATION: Duration = Duration::from_secs(20);
/// Each service gets at least one operation per second, which bounds the error of a measured gap.
const MIN_OPERATIONS: usize = 20;
const GATEWAY_CONNECTIONS: usize = 8;
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Must exceed the longest partition.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1800);
const FINISH_TIMEOUT: Duration = Duration::from_secs(240);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceKind {
    Gateway,
    Desk,
    Pooler,
}

impl ServiceKind {
    pub const ALL: [Self; 3] = [Self::Gateway, Self::Desk, Self::Pooler];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::Desk => "desk",
            Self::Pooler => "pooler",
        }
    }

    /// Returns the number of operations in one cluster, if all gateways together get `requests`.
    fn operation_count(self, requests: usize) -> usize {
        match self {
            Self::Gateway => requests.div_ceil(REGIONS.len()).max(MIN_OPERATIONS),
            Self::Desk | Self::Pooler => MIN_OPERATIONS,
        }
    }
}

/// An acknowledged erasure request, or a row in the table `tick` that a pooler committed.
#[derive(Clone, Debug)]
pub struct Operation {
    pub service: ServiceKind,
    /// The data subject, or the row's value. No request erases the subject with a row's number.
    pub number: usize,
    /// `None` for a row.
    pub request_id: Option<String>,
    /// The start of the first attempt.
    pub sent_at: Timestamp,
    pub acknowledged_at: Timestamp,
}

/// The running clients, by cluster. Dropping the value stops them.
pub struct Load(Vec<JoinSet<Result<Vec<Operation>>>>);

impl Load {
    /// Returns how many data subjects a load with `requests` gateway submissions needs.
    #[must_use]
    pub fn subject_count(requests: usize) -> usize {
        let per_cluster = ServiceKind::ALL.map(|service| service.operation_count(requests));
        per_cluster.iter().sum::<usize>() * REGIONS.len()
    }

    /// Starts the clients, which take their data subjects from `numbers`.
    pub async fn start(
        fixture: &Fixture,
        requests: usize,
        numbers: &mut RangeFrom<usize>,
    ) -> Result<Self> {
        let create_table = "CREATE TABLE IF NOT EXISTS tick (tick bigint PRIMARY KEY)";
        poll("a commit", || {
            fixture.scopes[0].client_sql(CLIENT, create_table)
        })
        .await?;
        let mut endpoints = Vec::new();
        for (scope, gateway) in fixture.scopes.iter().zip(&fixture.gateways) {
            let desk = gateway.desk(scope, STORE).await?;
            endpoints.push((gateway, desk, pooler_connector(scope).await?));
        }
        let (start, mut clusters) = (Instant::now(), Vec::new());
        for ((gateway, desk, pooler), region) in endpoints.into_iter().zip(REGIONS) {
            let gateways = (0..GATEWAY_CONNECTIONS).map(|_| Client::Gateway(gateway.client()));
            let mut tasks = JoinSet::new();
            for (service, clients) in [
                (ServiceKind::Gateway, gateways.collect()),
                (ServiceKind::Desk, vec![Client::Desk(desk.client())]),
                (ServiceKind::Pooler, vec![Client::Pooler(pooler, None)]),
            ] {
                let count = u32::try_from(service.operation_count(requests))?;
                let due_times = (0..count).map(|index| start + LOAD_DURATION * index / count);
                let schedule: Vec<_> = due_times.zip(&mut *numbers).collect();
                let step = clients.len();
                for (first, client) in clients.into_iter().enumerate() {
                    let share = schedule.iter().copied().skip(first).step_by(step).collect();
                    tasks.spawn(client.run(service, region.name, share));
                }
            }
            clusters.push(tasks);
        }
        Ok(Self(clusters))
    }

    /// Waits until every operation in `cluster` is acknowledged.
    pub async fn finish(&mut self, cluster: usize) -> Result<Vec<Operation>> {
        let mut operations = Vec::new();
        loop {
            let joined = timeout(FINISH_TIMEOUT, self.0[cluster].join_next()).await;
            let joined = joined.with_context(|| {
                let region = REGIONS[cluster];
                format!("timed out after {FINISH_TIMEOUT:?} waiting for the clients in {region}")
            })?;
            match joined {
                Some(result) => operations.extend(result??),
                None => return Ok(operations),
            }
        }
    }
}

async fn pooler_connector(scope: &TestNamespace) -> Result<Connector> {
    let name = format!("{STORE}-pooler");
    let data = scope
        .api::<Secret>()
        .get(&name)
        .await?
        .data
        .unwrap_or_default();
    let text = |key: &str| -> Result<String> {
        let value = data
            .get(key)
            .with_context(|| format!("Secret {name} has no {key}"))?;
        Ok(String::from_utf8(value.0.clone())?)
    };
    let service = scope.api::<Service>().get(&name).await?;
    let address = service.spec.and_then(|spec| spec.cluster_ip);
    let host = Host {
        name: text("host")?,
        address: address.context("the pooler has no address")?.parse()?,
        port: text("port")?.parse()?,
    };
    let target = ConnectionTarget {
        ca: Some(text("ca.crt")?),
        ..ConnectionTarget::new(
            vec![host],
            &text("username")?,
            &text("password")?,
            &text("database")?,
        )
    };
    Ok(Connector::new(target)?.in_cluster(scope.harness().testbed.layout().cluster()))
}

enum Client {
    Gateway(GatewayClient),
    Desk(GatewayClient),
    Pooler(Connector, Option<Box<Session>>),
}

impl Client {
    async fn run(
        mut self,
        service: ServiceKind,
        cluster: &'static str,
        schedule: Vec<(Instant, usize)>,
    ) -> Result<Vec<Operation>> {
        let description = format!("the {} in {cluster}", service.name());
        let mut operations = Vec::new();
        for (due, number) in schedule {
            sleep_until(due).await;
            let sent_at = Timestamp::now();
            let request_id = self.send_until_acknowledged(number, &description).await?;
            operations.push(Operation {
                service,
                number,
                request_id,
                sent_at,
                acknowledged_at: Timestamp::now(),
            });
        }
        Ok(operations)
    }

    async fn send_until_acknowledged(
        &mut self,
        number: usize,
        service: &str,
    ) -> Result<Option<String>> {
        let (start, mut report_after) = (Instant::now(), Duration::from_secs(60));
        loop {
            let error = match Box::pin(self.send(number)).await {
                Ok(request_id) => return Ok(request_id),
                Err(error) => error,
            };
            let elapsed = start.elapsed();
            if error.is::<PermanentError>() || elapsed > RETRY_TIMEOUT {
                return Err(error.context(format!("failed to use {service}")));
            }
            if elapsed > report_after {
                println!("{service} has been unavailable for {elapsed:.0?}: {error:#}");
                report_after *= 3;
            }
            // The delay grows, so that the clients of a lost cluster take little CPU time.
            sleep((elapsed / 40).clamp(Duration::from_millis(50), Duration::from_secs(2))).await;
        }
    }

    async fn send(&mut self, number: usize) -> Result<Option<String>> {
        match self {
            Self::Gateway(client) => {
                let (key, body) = (number.to_string(), erasure_request(number));
                let response = client
                    .request("POST", "/v1/requests", Some(&key), Some(&body))
                    .await?;
                require_id(&response, response.body["id"].as_str()).map(Some)
            }
            Self::Desk(client) => {
                let form = format!(
                    "key={number}&kind=deletion&verified=yes&channel=operator&who.customerId={number}"
                );
                let response = client.post_form("/file", form).await?;
                let location = response.location.as_deref();
                let id = location.and_then(|url| url.strip_prefix("/filed/")?.split('?').next());
                require_id(&response, id).map(Some)
            }
            Self::Pooler(connector, idle_session) => {
                let host = &connector.target().hosts[0];
                let session = match idle_session.take() {
                    Some(session) => session,
                    None => Box::new(connector.connect(host, STATEMENT_TIMEOUT).await?),
                };
                // A repetition must also write, or its commit would not wait for a standby.
                let insert = format!(
                    "INSERT INTO tick VALUES ({number}) ON CONFLICT (tick) DO UPDATE SET tick = {number}"
                );
                timeout(STATEMENT_TIMEOUT, session.commit(&insert)).await??;
                *idle_session = Some(session);
                Ok(None)
            }
        }
    }
}

fn require_id(response: &GatewayResponse, id: Option<&str>) -> Result<String> {
    match (response.status, id) {
        (200 | 201 | 303, Some(id)) => Ok(id.to_owned()),
        (408 | 429 | 503, _) => bail!("{response:?}"),
        _ => Err(PermanentError(format!("{response:?}")).into()),
    }
}

/// Returns the longest time after `since` in which `service` acknowledged nothing, in seconds.
/// Returns `None` if no operation was sent after `since`, so that the outage went unobserved.
#[must_use]
pub fn longest_gap(
    operations: &[Operation],
    service: ServiceKind,
    since: Timestamp,
) -> Option<f64> {
    let of_service = || operations.iter().filter(|o| o.service == service);
    of_service().find(|o| o.sent_at > since)?;
    let mut times: Vec<_> = of_service().map(|o| o.acknowledged_at.max(since)).collect();
    times.push(since);
    times.sort();
    let longest = times
        .windows(2)
        .map(|pair| pair[1].duration_since(pair[0]))
        .max()?;
    Some(longest.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_is_not_ended_by_a_late_response_or_by_another_service() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let operations = [
            (ServiceKind::Desk, 1, 2),
            (ServiceKind::Desk, 9, 11),
            (ServiceKind::Pooler, 9, 13),
            (ServiceKind::Desk, 12, 16),
        ]
        .map(|(service, sent, acknowledged)| Operation {
            service,
            number: 0,
            request_id: None,
            sent_at: at(sent),
            acknowledged_at: at(acknowledged),
        });
        assert_eq!(
            longest_gap(&operations, ServiceKind::Desk, at(10)),
            Some(5.0)
        );
        assert_eq!(longest_gap(&operations, ServiceKind::Pooler, at(10)), None);
    }
}
