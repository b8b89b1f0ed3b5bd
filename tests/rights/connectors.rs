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
mod sql_withholding;
pub mod suite;
mod tls;
mod unrelated_rows;
pub mod webhook;
mod webhook_responses;

use crate::conformance;

conformance!(mariadb_server, super::mysql::MariaDbFixture);
conformance!(nats_server, super::nats::NatsFixture);
conformance!(postgresql, super::postgres::PostgresFixture);
conformance!(redis_server, super::redis::RedisFixture);
conformance!(s3_store, super::s3::S3Fixture);
conformance!(webhook_example, super::webhook::WebhookFixture);
conformance!(
    #[ignore = "make soak: MySQL isn't a package of Debian's"]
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
