//! `spec.pooler`: the PgBouncer connection pooler between applications and the primary of a store
//! (PostgreSQL cluster).

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::Resources;

/// PgBouncer connection pooler that keeps client connections open during a failover.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pooler {
    /// Container image with PgBouncer. Use the newest release, because versions before 1.26.1 have known vulnerabilities. Versions from
    /// 1.18 are supported, with the limitations listed in docs/stores/connection-pooling.md.
    #[schemars(length(min = 1, max = 512))]
    pub image: String,

    /// Number of pooler pods. They are spread across the nodes of the store's regions. Defaults to 2.
    #[serde(default = "default_instances")]
    #[schemars(range(min = 1, max = 20))]
    pub instances: i32,

    /// Maximum number of connections from each pooler pod to PostgreSQL, per role and database. The `PoolsFit` condition reports whether
    /// all pools together fit within `max_connections`. Defaults to 20.
    #[serde(default = "default_connections")]
    #[schemars(range(min = 1, max = 1000))]
    pub connections: i32,

    /// Startup parameters that the pooler ignores when a client sends them, such as `search_path` or `statement_timeout`. By default, the
    /// pooler rejects a client that sends such a parameter. `extra_float_digits` is always ignored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        inner(
            length(min = 1, max = 63),
            regex(pattern = r"^[A-Za-z_][A-Za-z0-9_.]*$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub ignore_startup_parameters: Vec<String>,

    /// Startup parameters that the pooler remembers for each client and applies to each of that client's transactions. Requires PgBouncer
    /// 1.20 or later. This works only for parameters whose values PostgreSQL reports to clients, such as `default_transaction_read_only`,
    /// and `search_path` in PostgreSQL 18 or later. The pooler discards any other listed parameter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        inner(
            length(min = 1, max = 63),
            regex(pattern = r"^[A-Za-z_][A-Za-z0-9_.]*$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub track_extra_parameters: Vec<String>,

    /// CPU and memory requests and limits for each pooler pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
}

fn default_instances() -> i32 {
    2
}

fn default_connections() -> i32 {
    20
}
