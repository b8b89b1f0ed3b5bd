//! Tests the connectors against real servers: the conformance suite that every connector must pass,
//! and tests specific to each target type.

mod alternative_identifiers;
mod foreign_keys;
pub mod kafka;
pub mod kafka_client;
mod kafka_topics;
pub mod mongodb;
mod mongodb_arrays;
mod mongodb_collections;
pub mod mysql;
mod mysql_tables;
pub mod nats;
mod nats_export;
mod nats_residue;
mod nats_streams;
pub mod opensearch;
mod opensearch_arrays;
mod opensearch_fake;
pub mod opensearch_faults;
mod opensearch_indices;
mod opensearch_responses;
pub mod postgres;
mod postgres_clear_columns;
mod postgres_coverage_scan;
mod postgres_erasure_journal;
mod postgres_export;
mod postgres_matching;
mod postgres_related_rows;
mod postgres_row_security;
mod postgres_tenants;
mod postgres_verification;
mod quoted_names;
mod random_schemas;
pub mod redis;
mod redis_export;
mod redis_keyspace;
mod redis_persistence;
pub mod s3;
mod s3_faults;
mod s3_versions;
mod signals;
mod sql_withholding;
pub mod suite;
mod tls;
mod unrelated_rows;
pub mod webhook;
mod webhook_responses;

/// Instantiates the conformance suite for one fixture. A leading attribute applies to every test,
/// and the attribute after `stress:` only to the tests that take many rounds or restarts.
macro_rules! conformance {
    ($module:ident, $fixture:ty) => {
        conformance!(@module [cfg(test)] [cfg(test)] $module, $fixture);
    };
    ($module:ident, $fixture:ty, stress: # $stress:tt) => {
        conformance!(@module [cfg(test)] $stress $module, $fixture);
    };
    (# $attribute:tt $module:ident, $fixture:ty) => {
        conformance!(@module $attribute $attribute $module, $fixture);
    };
    (@module $basic:tt $stress:tt $module:ident, $fixture:ty) => {
        mod $module {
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
                $crate::connectors::suite::$name::<$fixture>().await;
            }
        )*
    };
}

conformance!(mariadb_server, super::mysql::MariaDbFixture);
conformance!(nats_server, super::nats::NatsFixture);
conformance!(postgresql, super::postgres::PostgresFixture);
conformance!(redis_server, super::redis::RedisFixture);
conformance!(
    s3_store,
    super::s3::S3Fixture,
    stress: #[ignore = "make soak: restarts MinIO or lists the whole bucket many times"]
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
