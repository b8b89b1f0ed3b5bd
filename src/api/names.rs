//! Names of child objects and PostgreSQL roles, port numbers, and paths inside pods. A store is a
//! PostgreSQL cluster, and an instance is one of its servers.
//!
//! Names are deterministic, so a crash between two writes cannot leak an object: the next reconcile
//! finds what the previous one created.

/// Port of PostgreSQL.
pub const POSTGRES_PORT: u16 = 5432;
/// Port of an instance's probe, metrics and status endpoints. It serves plain HTTP, is read-only
/// and exposes no secrets.
pub const HTTP_PORT: u16 = 8008;
/// Name of the HTTP port in the pod and its Service.
pub const HTTP_PORT_NAME: &str = "http";

/// Port for peer messages between the instances of a store. It uses mutual TLS with the store's
/// certificates and admits only instances.
pub const PEER_PORT: u16 = 8009;

/// Name of the peer port in the pod.
pub const PEER_PORT_NAME: &str = "peers";

/// User and group ID of every store pod, unless the platform assigns others.
pub const POD_UID: i64 = 10001;

/// PostgreSQL role with which standbys stream. It authenticates by certificate only.
pub const REPLICATION_ROLE: &str = "domicile_replication";
/// PostgreSQL superuser. Only the instance manager uses it, and only over the Unix socket.
pub const SUPERUSER: &str = "postgres";

/// Paths inside a store pod.
pub mod paths {
    /// Directory into which the init container copies the `domicile` binary.
    pub const BIN: &str = "/domicile/bin";
    /// Directory into which an init container copies the PostgreSQL version that an upgrade starts from.
    pub const PREVIOUS_POSTGRES: &str = "/domicile/previous";
    /// Mount point of the data volume.
    pub const VOLUME: &str = "/var/lib/domicile";
    /// Memory-backed directory for sockets and private keys.
    pub const RUN: &str = "/run/domicile";
    /// Subdirectory of [`RUN`] for SQL statement texts. It is a separate memory-backed volume with
    /// its own size limit.
    pub const STATEMENTS_FOLDER: &str = "statements";
    /// The instance's certificate: ca.crt, tls.crt, tls.key.
    pub const TLS: &str = "/etc/domicile/tls";
    /// The application's credentials: username, password.
    pub const APP: &str = "/etc/domicile/app";
    /// Passwords of the declared roles, one file per role. Empty if no roles are declared.
    pub const ROLES: &str = "/etc/domicile/roles";
    /// Mount path of the Secret with the source of an import.
    pub const IMPORT: &str = "/etc/domicile/import";
    /// Backup destination and public encryption keys. Empty if backups are disabled.
    pub const BACKUP: &str = "/etc/domicile/backup";
    /// Settings of the witness bucket, if the store has one.
    pub const WITNESS: &str = "/etc/domicile/witness";
    /// Settings of the bucket to restore from. Mounted only in the restore container.
    pub const RESTORE: &str = "/etc/domicile/restore";
    /// Private keys that decrypt the backups. Mounted only in the restore container.
    pub const BACKUP_KEYS: &str = "/etc/domicile/backup-keys";
}

/// Environment variables of a store pod's main container.
pub mod env {
    /// The container's image. Only set while the store has `spec.postgres.upgrade`.
    pub const UPGRADE_IMAGE: &str = "DOMICILE_UPGRADE_IMAGE";
    /// Name of the store.
    pub const STORE: &str = "DOMICILE_STORE";
    /// Namespace of the store.
    pub const NAMESPACE: &str = "DOMICILE_NAMESPACE";
    /// Name of this instance (and of its pod).
    pub const INSTANCE: &str = "DOMICILE_INSTANCE";
    /// Fingerprint of the disk that backs the volume. Set only if the instance must detect a volume
    /// that was restored from a snapshot.
    pub const DISK: &str = "DOMICILE_DISK";
    /// Not a variable, but a prefix for the value of [`DISK`]. While no disk is provisioned, that
    /// value is this prefix followed by the UID of the PVC.
    pub const NEW_DISK: &str = "claim:";
    /// IP address of the pod.
    pub const ADDRESS: &str = "DOMICILE_ADDRESS";
    /// The value of `shared_buffers` for a restore.
    pub const SHARED_BUFFERS: &str = "DOMICILE_SHARED_BUFFERS";
}

/// Returns the name of the instance with the number `slot` (from 1), which is also the name of its
/// pod, PVC and Service.
#[must_use]
pub fn instance(store: &str, slot: u32) -> String {
    format!("{store}-{slot}")
}

/// Returns the slot (the instance number, not a replication slot) in an instance's name, or `None`
/// if the name is not that of an instance of `store`.
#[must_use]
pub fn slot(store: &str, instance: &str) -> Option<u32> {
    let digits = instance.strip_prefix(store)?.strip_prefix('-')?;
    let canonical = !digits.is_empty()
        && !digits.starts_with('0')
        && digits.bytes().all(|b| b.is_ascii_digit());
    if canonical { digits.parse().ok() } else { None }
}

/// Returns the index of the Kubernetes cluster that runs an instance. Each cluster has a range of
/// 100 instance numbers.
#[must_use]
pub fn cluster_of(store: &str, instance: &str) -> Option<u32> {
    Some(slot(store, instance)? / 100)
}

/// Returns the name of the Service and EndpointSlice that route to the primary.
#[must_use]
pub fn rw(store: &str) -> String {
    format!("{store}-rw")
}

/// Returns the name of the Service and EndpointSlice that route to the ready standbys.
#[must_use]
pub fn ro(store: &str) -> String {
    format!("{store}-ro")
}

/// Returns the name of the poolers' Deployment and Service, and of the connection Secret for their
/// clients.
#[must_use]
pub fn pooler(store: &str) -> String {
    format!("{store}-pooler")
}

/// Returns the name of the headless Service through which poolers discover each other.
#[must_use]
pub fn pooler_peers(store: &str) -> String {
    format!("{store}-pooler-peers")
}

/// Name suffix of the Services and the connection Secret for clients outside the Kubernetes
/// cluster.
pub const EXTERNAL: &str = "-external";

/// Returns the name of an instance's external Service, or of a store's external connection Secret.
#[must_use]
pub fn external(owner: &str) -> String {
    format!("{owner}{EXTERNAL}")
}

/// Returns the name of the ConfigMap that holds the witness, the extra voter of a store with an
/// even number of instances. If the witness is in a bucket, this is the name of the Secret with the
/// bucket's settings.
#[must_use]
pub fn witness(store: &str) -> String {
    format!("{store}-witness")
}

/// UID prefix of a witness that is stored in a bucket. A witness in a ConfigMap has a UID from the
/// API server.
pub const BUCKET_WITNESS_UID_PREFIX: &str = "bucket-";

/// Data key in the witness ConfigMap. Only the instances interpret its value.
pub const WITNESS_KEY: &str = "register";

/// Returns the name of the ConfigMap with a store's attestations: the operator's signed statements
/// of where its data was stored. The ConfigMap outlives the store.
#[must_use]
pub fn attestations(store: &str) -> String {
    format!("{store}-attestations")
}

/// Secret in the operator's namespace with the *private* keys (`1.pem`, `2.pem`, ...) that sign
/// attestations, drill reports and audit log checkpoints. Despite the singular name, it can hold
/// several keys; the one with the highest number signs. [`ATTESTATION_KEYS`] has the public keys.
pub const ATTESTATION_KEY: &str = "domicile-attestation-key";
/// ConfigMap in the operator's namespace with the *public* keys that verify signatures made with
/// [`ATTESTATION_KEY`], as `KEYID.pem`. Keys are never removed from it.
pub const ATTESTATION_KEYS: &str = "domicile-attestation-keys";

/// Returns the name of the application's connection Secret: username, password, database, uri,
/// jdbc-uri, ca.crt.
#[must_use]
pub fn app_secret(store: &str) -> String {
    format!("{store}-app")
}

/// Returns the name of a declared role's connection Secret, which has the same keys as
/// [`app_secret`]. Role names cannot contain `-` or start or end with `_`, so two roles never map
/// to the same name.
#[must_use]
pub fn role_secret(store: &str, role: &str) -> String {
    format!("{store}-role-{}", role.replace('_', "-"))
}

/// Returns the name of the Secret from which instances read the source of an import.
#[must_use]
pub fn import_secret(store: &str) -> String {
    format!("{store}-importer")
}

/// Returns whether a database or role name has a prefix that Domicile uses for its own objects.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    ["rights-", "drill-", "domicile-"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

/// Returns the name of the Secret from which instances read the passwords of declared roles, keyed
/// by role name.
#[must_use]
pub fn roles_secret(store: &str) -> String {
    format!("{store}-roles")
}

/// Returns the name of the Secret that gives instances the backup destination, its credentials and
/// the public encryption keys.
#[must_use]
pub fn backup_secret(store: &str) -> String {
    format!("{store}-backup")
}

/// Returns the name of the NetworkPolicy for a store's restore tests. "Drill" here means an
/// automated restore of a backup, not a `FailoverDrill`. The name cannot collide with another
/// store's policy, because store names contain no dots.
#[must_use]
pub fn drill_policy(store: &str) -> String {
    format!("{store}.drill")
}

/// Returns the name of the Secret with a store's private backup keys, one per day. It outlives the
/// store.
#[must_use]
pub fn backup_keys(store: &str) -> String {
    format!("{store}-backup-keys")
}

/// Returns the name of the Secret that holds new keys for the Secret `keys` until they have reached
/// the other clusters of a multi-cluster store. No pod mounts it.
#[must_use]
pub fn staged_keys(keys: &str) -> String {
    format!("{keys}.staged")
}

/// Returns the name of the Secret that describes the source of a restore. It contains no backup
/// keys.
#[must_use]
pub fn restore_secret(store: &str) -> String {
    format!("{store}-restore")
}

/// Returns the name of the Secret with the store's CA, which only the operator reads.
#[must_use]
pub fn ca_secret(store: &str) -> String {
    format!("{store}-ca")
}

/// Returns the name of the Secret with an instance's certificate and key.
#[must_use]
pub fn tls_secret(instance: &str) -> String {
    format!("{instance}-tls")
}

/// Returns the name of the ServiceAccount, Role and RoleBinding of a store's instances.
#[must_use]
pub fn instance_account(store: &str) -> String {
    format!("{store}-instance")
}

/// Returns the name of an instance's replication slot on the primary. PostgreSQL allows only
/// lowercase letters, digits and `_`.
#[must_use]
pub fn replication_slot(instance: &str) -> String {
    instance.replace('-', "_")
}

/// Replication slot that retains WAL until it has been archived to the backup bucket. No client
/// streams from it.
pub const ARCHIVE_SLOT: &str = "domicile_archive";
/// `application_name` with which an instance connects over the Unix socket to take its own base
/// backup.
pub const BASE_BACKUP: &str = "domicile_base_backup";

/// Database setting that marks a database as currently or previously declared in a store's spec.
pub const DECLARED_MARK: &str = "domicile.declared";

/// Group role of all declared roles, by which a later primary recognizes them.
pub const DECLARED_ROLE: &str = "domicile_declared";

/// Returns the field manager with which an instance applies its own entry in the store's status.
#[must_use]
pub fn instance_field_manager(instance: &str) -> String {
    format!("domicile-instance/{instance}")
}

/// Field manager of the operator.
pub const OPERATOR_FIELD_MANAGER: &str = "domicile-operator";

/// Names and limits for the resources of a `FailoverDrill`.
pub mod drills {
    /// Group role of all drill roles. Its members authenticate by certificate only, and can connect
    /// only to the database of their own name.
    pub const GROUP_ROLE: &str = "domicile_drills";
    /// Connection limit of a drill's role. It is a third of PostgreSQL's default `max_connections`,
    /// which leaves the rest to the application.
    pub const CONNECTIONS: u32 = 32;
    /// Table of synthetic data subjects in a drill's database. Its only column, `number`,
    /// identifies them.
    pub const PEOPLE: &str = "people";
    /// Directory with the drill client's certificate: ca.crt, tls.crt, tls.key.
    pub const TLS: &str = "/etc/domicile/drill/tls";

    /// Returns the name of the ConfigMap with a drill's signed reports, which outlives the drill.
    #[must_use]
    pub fn reports(drill: &str) -> String {
        format!("{drill}-reports")
    }

    /// Returns the field manager with which the operator lists a run in the store's status.
    #[must_use]
    pub fn field_manager(run: &str) -> String {
        format!("domicile-drill/{run}")
    }

    /// Returns whether `name` is the name of a drill run, which is also the name of its pod,
    /// Secret, role and database.
    #[must_use]
    pub fn is_run(name: &str) -> bool {
        let is_lower_hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        name.strip_prefix("drill-")
            .is_some_and(|id| id.len() == 8 && id.bytes().all(is_lower_hex))
    }
}

/// Names of a `RightsWorkflow`'s database, roles and child objects, and paths inside its pods.
///
/// A workflow processes privacy requests. Its gateway (HTTPS API) and desk (web console) accept
/// them, and its ledger (a PostgreSQL database) records them. Its workers execute them at the
/// targets, the systems that hold personal data.
pub mod rights {
    /// Group role of all workflow roles. Its members authenticate by certificate only.
    pub const GROUP_ROLE: &str = "domicile_rights";
    /// HTTPS port of the gateway API.
    pub const GATEWAY_PORT: u16 = 8443;
    /// Default ServiceAccount as which the CLI authenticates in `kubectl domicile import` and
    /// `kubectl domicile desk`. Despite the name, the pods of the desk (the web console) do not run
    /// as it; [`desk`] names their ServiceAccount.
    pub const FRONT_DESK: &str = "front-desk";
    /// HTTPS port of the desk.
    pub const DESK_PORT: u16 = 8443;
    /// HTTPS port of the portal.
    pub const PORTAL_PORT: u16 = 8443;

    /// Paths inside the pods of gateways, workers and desks.
    pub mod paths {
        /// Workflow configuration file that the operator generates.
        pub const CONFIG: &str = "/etc/domicile/rights/config/workflow.json";
        /// Client certificate with which the pod authenticates to the ledger: ca.crt, tls.crt,
        /// tls.key.
        pub const TLS: &str = "/etc/domicile/rights/tls";
        /// The workflow's keys: `hash`, and one `epoch-YYYY-MM-DD` per day, 32 bytes each.
        pub const KEYS: &str = "/etc/domicile/rights/keys";
        /// Server certificate of a gateway, or of a desk for connections through its Service:
        /// tls.crt, tls.key.
        pub const SERVING: &str = "/etc/domicile/rights/serving";
        /// Credentials of targets: `TARGET/url`. Workers only.
        pub const TARGETS: &str = "/etc/domicile/rights/targets";
        /// The desk's settings and secrets, as listed in [`files`](crate::rights_desk::files).
        /// Desks only.
        pub const DESK: &str = "/etc/domicile/rights/desk";
        /// Server certificate for the desk's external URL, if the workflow specifies one: tls.crt,
        /// tls.key.
        pub const DESK_CERTIFICATE: &str = "/etc/domicile/rights/desk-certificate";
        /// Keys that encrypt the desk's cookies: one `epoch-YYYY-MM-DD` per day, 32 bytes each.
        pub const COOKIE_KEYS: &str = "/etc/domicile/rights/cookie-keys";
        /// Custom letter templates, as `LETTER.LANGUAGE`. Desks, and workers that send mail.
        pub const LETTERS: &str = "/etc/domicile/rights/letters";
        /// Credentials of the SMTP relay: url, ca.crt, client-secret, oauth-ca.crt. Only workers that send mail.
        pub const MAIL: &str = "/etc/domicile/rights/mail";
        /// The portal's settings (portal.json), and its credentials for the gateway (ca.crt, token).
        pub const PORTAL: &str = "/etc/domicile/rights/portal";
        /// Server certificate for the portal's external URL, if the workflow specifies one.
        pub const PORTAL_CERTIFICATE: &str = "/etc/domicile/rights/portal-certificate";
        /// The portal's translations, logo and stylesheet.
        pub const PORTAL_TEXTS: &str = "/etc/domicile/rights/portal-texts";
    }

    /// Database role of a workflow component, which limits its access to the ledger.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Role {
        /// Submits, reads and withdraws requests.
        Gateway,
        /// Claims and completes steps. A step is the work for one request at one target.
        Worker,
        /// Reads counts only. The operator uses this role.
        Observer,
        /// Shows requests to the privacy team and applies its decisions.
        Desk,
    }

    impl Role {
        /// All roles.
        pub const ALL: [Self; 4] = [Self::Gateway, Self::Worker, Self::Observer, Self::Desk];
    }

    /// Returns the name of a workflow's ledger database in the store that `ledgerRef` names.
    #[must_use]
    pub fn database(workflow: &str) -> String {
        format!("rights-{workflow}")
    }

    /// Returns the PostgreSQL name of a role, which is also the common name of its client
    /// certificate.
    #[must_use]
    pub fn role(workflow: &str, role: Role) -> String {
        let suffix = match role {
            Role::Gateway => "gateway",
            Role::Worker => "worker",
            Role::Observer => "observer",
            Role::Desk => "desk",
        };
        format!("rights-{workflow}-{suffix}")
    }

    /// Returns the role with which workers log in to the ledger, using the certificate of
    /// [`Role::Worker`]. That role runs the application's triggers, so it must not reach the ledger.
    #[must_use]
    pub fn ledger_login(workflow: &str) -> String {
        format!("rights-{workflow}-ledger")
    }

    /// Returns the read-only role of the content scan, which uses the certificate of [`Role::Worker`].
    #[must_use]
    pub fn scanner(workflow: &str) -> String {
        format!("rights-{workflow}-scanner")
    }

    /// The token audience that all workflows share.
    pub const SHARED_AUDIENCE: &str = "domicile";
    /// The key that holds the workflow's [`audience`] in the ConfigMap with its CA certificate.
    pub const AUDIENCE_KEY: &str = "audience";

    /// Returns the token audience that only this workflow's gateway and desk accept.
    #[must_use]
    pub fn audience(namespace: &str, workflow: &str) -> String {
        format!("{}/{namespace}/{workflow}", crate::GROUP)
    }

    /// Returns the name of the role that owns the ledger. It cannot log in.
    #[must_use]
    pub fn owner(workflow: &str) -> String {
        format!("rights-{workflow}-owner")
    }

    /// Returns the name of the gateway's ServiceAccount, Deployment and related objects.
    #[must_use]
    pub fn gateway(workflow: &str) -> String {
        format!("{workflow}-rights-gateway")
    }

    /// Returns the name of the gateway's Service.
    #[must_use]
    pub fn gateway_service(workflow: &str) -> String {
        format!("{workflow}-gateway")
    }

    /// Returns the name of the ConfigMap with the CA certificate (ca.crt) by which clients verify
    /// the gateway.
    #[must_use]
    pub fn gateway_ca(workflow: &str) -> String {
        format!("{workflow}-gateway-ca")
    }

    /// Returns the name of the workers' ServiceAccount and NetworkPolicy.
    #[must_use]
    pub fn workers(workflow: &str) -> String {
        format!("{workflow}-rights-worker")
    }

    /// Returns the name of the worker Deployment in a region. Pod names keep its first 58
    /// characters. If the name would be too long for a host name, a hash replaces the region.
    #[must_use]
    pub fn worker(workflow: &str, region: &str) -> String {
        use sha2::{Digest as _, Sha256};
        let full_name = format!("{}-{region}", workers(workflow));
        if full_name.len() <= MAX_HOSTNAME_LEN {
            return full_name;
        }
        let digest = Sha256::digest(region.as_bytes());
        let region_hash = hex::encode(&digest[..4]);
        format!("{}-{region_hash}", workers(workflow))
    }

    /// Maximum length of a host name. A Deployment name with a region hash always fits, because a
    /// workflow's name has at most 40 characters.
    const MAX_HOSTNAME_LEN: usize = 63;

    /// Returns the name of the ConfigMap that holds `workflow.json`.
    #[must_use]
    pub fn config(workflow: &str) -> String {
        format!("{workflow}-rights")
    }

    /// Returns the name of the Secret with a workflow's keys, which outlives the workflow.
    #[must_use]
    pub fn keys(workflow: &str) -> String {
        format!("{workflow}-rights-keys")
    }

    /// Returns the name of the ConfigMap with the operator's latest signature of the audit log.
    /// "Record" means the audit log, whose entries are in the ledger and not here. The ConfigMap
    /// outlives the workflow.
    #[must_use]
    pub fn record(workflow: &str) -> String {
        format!("{workflow}-record")
    }

    /// Returns the name of the Secret with the gateway's HTTPS server ("serving") certificate.
    /// [`gateway_tls`] names its client certificate, and [`desk_serving`] the desk's server
    /// certificate.
    #[must_use]
    pub fn serving(workflow: &str) -> String {
        format!("{workflow}-rights-serving")
    }

    /// Returns the name of the Secret with the gateway's client certificate for the ledger.
    #[must_use]
    pub fn gateway_tls(workflow: &str) -> String {
        format!("{workflow}-rights-gateway-tls")
    }

    /// Returns the name of the Secret with the workers' client certificate for `store`.
    #[must_use]
    pub fn worker_tls(workflow: &str, store: &str) -> String {
        format!("{workflow}-rights-worker-{store}-tls")
    }

    /// Returns the name of the desk's ServiceAccount, Deployment, ConfigMap and related objects.
    #[must_use]
    pub fn desk(workflow: &str) -> String {
        format!("{workflow}-rights-desk")
    }

    /// Returns the name of the desk's Service.
    #[must_use]
    pub fn desk_service(workflow: &str) -> String {
        format!("{workflow}-desk")
    }

    /// Returns the name of the Secret with the desk's server certificate for connections through
    /// its Service.
    #[must_use]
    pub fn desk_serving(workflow: &str) -> String {
        format!("{workflow}-rights-desk-serving")
    }

    /// Returns the name of the Secret with the desk's client certificate for the ledger.
    #[must_use]
    pub fn desk_tls(workflow: &str) -> String {
        format!("{workflow}-rights-desk-tls")
    }

    /// Returns the name of the Secret with the keys that encrypt the desk's cookies.
    #[must_use]
    pub fn desk_cookie_keys(workflow: &str) -> String {
        format!("{workflow}-rights-desk-cookie-keys")
    }

    /// Returns the name of the portal's ServiceAccount, Deployment, ConfigMap and related objects.
    #[must_use]
    pub fn portal(workflow: &str) -> String {
        format!("{workflow}-rights-portal")
    }

    /// Returns the name of the portal's Service.
    #[must_use]
    pub fn portal_service(workflow: &str) -> String {
        format!("{workflow}-portal")
    }

    /// Returns the name of the Secret with the portal's server certificate.
    #[must_use]
    pub fn portal_serving(workflow: &str) -> String {
        format!("{workflow}-rights-portal-serving")
    }

    /// ClusterRole that lets gateways and desks create TokenReviews and SubjectAccessReviews.
    pub const GATEWAY_CLUSTER_ROLE: &str = "domicile-rights-gateway";

    /// Returns the name of the gateway's ClusterRoleBinding.
    #[must_use]
    pub fn gateway_binding(namespace: &str, workflow: &str) -> String {
        format!("{GATEWAY_CLUSTER_ROLE}:{namespace}:{workflow}")
    }

    /// Returns the name of the desk's ClusterRoleBinding.
    #[must_use]
    pub fn desk_binding(namespace: &str, workflow: &str) -> String {
        format!("{}:desk", gateway_binding(namespace, workflow))
    }

    /// Returns the field manager with which the operator applies a workflow's entry in a store's
    /// `status.rights`.
    #[must_use]
    pub fn field_manager(workflow: &str) -> String {
        format!("domicile-rights/{workflow}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_is_the_inverse_of_instance() {
        for n in [1, 2, 10, 4_294_967_295] {
            assert_eq!(slot("a-1", &instance("a-1", n)), Some(n));
        }
    }

    #[test]
    fn slot_rejects_names_that_are_not_instances_of_the_store() {
        for name in [
            "consumers",
            "consumers-",
            "consumers-0",
            "consumers-01",
            "consumers-x",
            "consumers-1-tls",
            "other-1",
            "consumers-99999999999",
        ] {
            assert_eq!(slot("consumers", name), None, "{name}");
        }
    }
}
