//! Tests the connectors against real servers: the conformance suite that every connector must pass,
//! and tests specific to each target type.

mod alternative_identifiers;
mod data_map;
mod discover_proposals;
mod erasure_guards;
mod foreign_keys;
pub mod kafka;
pub mod kafka_client;
mod kafka_login;
mod kafka_topics;
mod key_patterns;
mod letter_case;
pub mod login_fixture;
pub mod mongodb;
mod mongodb_arrays;
mod mongodb_collections;
mod mongodb_late_rules;
mod mongodb_login;
pub mod mysql;
mod mysql_tables;
pub mod nats;
mod nats_export;
mod nats_login;
mod nats_residue;
mod nats_streams;
mod object_layout;
pub mod opensearch;
mod opensearch_arrays;
mod opensearch_fake;
pub mod opensearch_faults;
mod opensearch_indices;
mod opensearch_login;
mod opensearch_responses;
mod opt_outs;
mod other_subjects;
pub mod postgres;
mod postgres_clear_columns;
mod postgres_coverage_scan;
mod postgres_discover_command;
mod postgres_draft;
mod postgres_erasure_journal;
mod postgres_export;
mod postgres_grants;
mod postgres_matching;
mod postgres_related_rows;
mod postgres_row_security;
mod postgres_tenants;
mod postgres_verification;
mod postgres_without_wal;
mod quoted_names;
mod random_schemas;
mod rds_proxy;
pub mod redis;
mod redis_cluster;
mod redis_cluster_topology;
mod redis_export;
mod redis_keyspace;
mod redis_persistence;
mod resolution;
mod retention;
pub mod s3;
mod s3_faults;
mod s3_versions;
mod signals;
pub mod sql_fixture;
mod sql_logins;
mod sql_withholding;
mod storage_backups;
mod storage_emulator;
mod storage_model;
mod storage_targets;
mod storage_writes;
pub mod suite;
mod tls;
mod undeclared_joins;
mod unrelated_rows;
pub mod webhook;
mod webhook_responses;

use domicile_test_support::cloud_storage::Cloud;
use futures::future::LocalBoxFuture;

async fn run_in(cloud: Option<Cloud>, test: LocalBoxFuture<'_, ()>) {
    match cloud {
        Some(cloud) => cloud.run(async |_| test.await).await,
        None => test.await,
    }
}

/// Instantiates the conformance suite for one fixture. A leading attribute applies to every test,
/// and the attribute after `stress:` only to the tests that take many rounds or restarts. With
/// `cloud:`, each test runs with a workload identity in that cloud.
macro_rules! conformance {
    ($module:ident, $fixture:ty) => {
        conformance!(@module [cfg(test)] [cfg(test)] $module, $fixture, None);
    };
    ($module:ident, $fixture:ty, stress: # $stress:tt) => {
        conformance!(@module [cfg(test)] $stress $module, $fixture, None);
    };
    (# $attribute:tt $module:ident, $fixture:ty) => {
        conformance!(@module $attribute $attribute $module, $fixture, None);
    };
    (# $attribute:tt $module:ident, $fixture:ty, cloud: $cloud:ident) => {
        conformance!(@module $attribute $attribute $module, $fixture, Some(Cloud::$cloud));
    };
    (@module $basic:tt $stress:tt $module:ident, $fixture:ty, $cloud:expr) => {
        mod $module {
            use domicile_test_support::cloud_storage::Cloud;

            const CLOUD: Option<Cloud> = $cloud;

            conformance!(@tests $basic $fixture:
                erases_batch_and_keeps_other_subjects
                erasure_is_idempotent
                failure_of_one_subject_does_not_fail_batch
                times_out_on_frozen_server
                reconnects_after_server_restart
                reports_invalid_credentials_and_recovers
                fails_if_referenced_object_is_missing
                rejects_subject_without_required_identifier
                probe_detects_write_after_erasure
                probe_detects_false_success
                rejects_stale_replica
                exports_exactly_the_subjects_data
                export_fails_in_bounded_time_and_recovers
                withheld_values_are_not_exported
            );
            conformance!(@tests $stress $fixture:
                treats_hostile_identifiers_as_literals
                survives_canceled_operations
                reports_no_false_success_during_faults
                recovers_from_server_kill_during_batch
                picks_up_rotated_credentials
                erases_concurrently_modified_data
            );
        }
    };
    (@tests $attribute:tt $fixture:ty: $($name:ident)*) => {
        $(
            # $attribute
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() {
                let test = Box::pin($crate::connectors::suite::$name::<$fixture>());
                $crate::connectors::run_in(CLOUD, test).await;
            }
        )*
    };
}

conformance!(mariadb_server, super::mysql::MariaDbFixture);
conformance!(nats_server, super::nats::NatsFixture);
conformance!(postgresql, super::postgres::PostgresFixture);
conformance!(redis_server, super::redis::RedisFixture);
conformance!(
    #[ignore = "make soak: forms a Redis Cluster"]
    redis_cluster_nodes,
    super::redis_cluster::RedisClusterFixture
);
conformance!(
    s3_store,
    super::s3::S3Fixture,
    stress: #[ignore = "make soak: restarts MinIO or lists the whole bucket many times"]
);
conformance!(
    #[ignore = "make soak: repeats the S3 tests with temporary credentials"]
    cloud_storage_minio_sts,
    super::s3::S3Fixture,
    cloud: Aws
);
conformance!(
    #[ignore = "make soak: `make setup` does not install fake-gcs-server"]
    cloud_storage_fake_gcs,
    super::storage_emulator::EmulatorFixture,
    cloud: Google
);
conformance!(
    #[ignore = "make soak: `make setup` does not install Azurite"]
    cloud_storage_azurite,
    super::storage_emulator::EmulatorFixture,
    cloud: Azure
);
conformance!(webhook_example, super::webhook::WebhookFixture);
conformance!(
    #[ignore = "make soak: Debian does not package MySQL"]
    mysql_server,
    super::mysql::MySqlFixture
);
conformance!(
    #[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
    opensearch_server,
    super::opensearch::OpenSearchFixture
);
conformance!(
    #[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
    kafka_broker,
    super::kafka::KafkaFixture
);
conformance!(
    #[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
    mongodb_server,
    super::mongodb::MongoDbFixture
);
