//! Names of a store's child objects, ports, and paths inside a store pod. Deterministic, so that a crash
//! between two writes can leak nothing: the next pass finds what the last one made.

/// Port of PostgreSQL.
pub const POSTGRES_PORT: u16 = 5432;
/// Port of an instance's probes, metrics and status; plain HTTP, read-only, nothing secret.
pub const HTTP_PORT: u16 = 8008;
/// Name of the HTTP port in the pod and its Service.
pub const HTTP_PORT_NAME: &str = "http";

/// Port at which the instances of a store talk to each other; TLS with the store's own certificates on both
/// sides, instances only.
pub const PEER_PORT: u16 = 8009;

/// Name of the instances' port in the pod.
pub const PEER_PORT_NAME: &str = "peers";

/// User and group that every store pod runs as, unless the platform assigns others.
pub const POD_UID: i64 = 10001;

/// Role by which standbys stream; certificates only.
pub const REPLICATION_ROLE: &str = "domicile_replication";
/// Superuser, over the Unix socket only and only for the instance manager.
pub const SUPERUSER: &str = "postgres";

/// Paths inside a store pod.
pub mod paths {
    /// Where the init container puts the injected binary: `{BIN}/domicile`.
    pub const BIN: &str = "/domicile/bin";
    /// The volume.
    pub const VOLUME: &str = "/var/lib/domicile";
    /// Memory-backed: sockets, private keys.
    pub const RUN: &str = "/run/domicile";
    /// A folder in it with room of its own, also in memory: texts of statements.
    pub const STATEMENTS_FOLDER: &str = "statements";
    /// The instance's certificate: ca.crt, tls.crt, tls.key.
    pub const TLS: &str = "/etc/domicile/tls";
    /// The application's credentials: username, password.
    pub const APP: &str = "/etc/domicile/app";
    /// The passwords of declared roles, by their names; empty while there are none.
    pub const ROLES: &str = "/etc/domicile/roles";
    /// Where backups go, and for whom they are sealed; empty while there are to be none.
    pub const BACKUP: &str = "/etc/domicile/backup";
    /// In which bucket the witness is, if it is in one.
    pub const WITNESS: &str = "/etc/domicile/witness";
    /// What a restore needs of the bucket. Of the container that restores only.
    pub const RESTORE: &str = "/etc/domicile/restore";
    /// The private keys of the backups. Of the container that restores only.
    pub const BACKUP_KEYS: &str = "/etc/domicile/backup-keys";
}

/// Environment of a store pod's main container.
pub mod env {
    /// Name of the store.
    pub const STORE: &str = "DOMICILE_STORE";
    /// Namespace of the store.
    pub const NAMESPACE: &str = "DOMICILE_NAMESPACE";
    /// Name of this instance (and of its pod).
    pub const INSTANCE: &str = "DOMICILE_INSTANCE";
    /// A mark of the disk that the volume is on, if that is to be compared.
    pub const DISK: &str = "DOMICILE_DISK";
    /// How its value begins while there is no disk yet: the uid of the volume claim follows.
    pub const NEW_DISK: &str = "claim:";
    /// The pod's address.
    pub const ADDRESS: &str = "DOMICILE_ADDRESS";
}

/// Name of instance `slot` (from 1), its pod, volume claim and Service.
#[must_use]
pub fn instance(store: &str, slot: u32) -> String {
    format!("{store}-{slot}")
}

/// The slot in an instance's name, if it is one of this store's.
#[must_use]
pub fn slot(store: &str, instance: &str) -> Option<u32> {
    let digits = instance.strip_prefix(store)?.strip_prefix('-')?;
    let canonical = !digits.is_empty()
        && !digits.starts_with('0')
        && digits.bytes().all(|b| b.is_ascii_digit());
    if canonical { digits.parse().ok() } else { None }
}

/// The Kubernetes cluster of an instance, as a number: each has a hundred slots.
#[must_use]
pub fn cluster_of(store: &str, instance: &str) -> Option<u32> {
    Some(slot(store, instance)? / 100)
}

/// Service that reaches the primary; its EndpointSlice has the same name.
#[must_use]
pub fn rw(store: &str) -> String {
    format!("{store}-rw")
}

/// Service that reaches ready standbys; its EndpointSlice has the same name.
#[must_use]
pub fn ro(store: &str) -> String {
    format!("{store}-ro")
}

/// Deployment and Service of the poolers, and the Secret for who connects by them.
#[must_use]
pub fn pooler(store: &str) -> String {
    format!("{store}-pooler")
}

/// Headless Service through which poolers discover each other.
#[must_use]
pub fn pooler_peers(store: &str) -> String {
    format!("{store}-pooler-peers")
}

/// What the names end with of Services by which instances are reached from outside the cluster, and of the Secret for who does so.
pub const EXTERNAL: &str = "-external";

/// Service of an instance for clients outside the cluster; of a store, the Secret for them.
#[must_use]
pub fn external(of: &str) -> String {
    format!("{of}{EXTERNAL}")
}

/// ConfigMap of the voter that a store with an even number of instances needs beside them; or the Secret that says in which bucket it is.
#[must_use]
pub fn witness(store: &str) -> String {
    format!("{store}-witness")
}

/// How the uid of a witness begins that is in a bucket. One in an API server has a uid from there.
pub const IN_BUCKET: &str = "bucket-";

/// Key of the witness's ConfigMap. Its content is the instances' business.
pub const WITNESS_KEY: &str = "register";

/// ConfigMap with the store's attestations. It outlives the store.
#[must_use]
pub fn attestations(store: &str) -> String {
    format!("{store}-attestations")
}

/// Secret in the operator's namespace with the keys that sign attestations: 1.pem, 2.pem, …; the highest signs.
pub const ATTESTATION_KEY: &str = "domicile-attestation-key";
/// ConfigMap in the operator's namespace with the public halves of these keys, as KEYID.pem. None is ever taken out.
pub const ATTESTATION_KEYS: &str = "domicile-attestation-keys";

/// Secret for the application: username, password, database, uri, jdbc-uri, ca.crt.
#[must_use]
pub fn app_secret(store: &str) -> String {
    format!("{store}-app")
}

/// Secret for who connects as a declared role, with the keys of [`app_secret`]. A role's name has no '-', and neither begins nor ends
/// with '_', so that no two come to the same.
#[must_use]
pub fn role_secret(store: &str, role: &str) -> String {
    format!("{store}-role-{}", role.replace('_', "-"))
}

/// Secret by which a store's instances know the passwords of declared roles, by their names.
#[must_use]
pub fn roles_secret(store: &str) -> String {
    format!("{store}-roles")
}

/// Secret that tells a store's instances where backups go, with the credentials for it and the public keys.
#[must_use]
pub fn backup_secret(store: &str) -> String {
    format!("{store}-backup")
}

/// NetworkPolicy of a store's test restores. No other store's has this name: theirs have no dots.
#[must_use]
pub fn drill_policy(store: &str) -> String {
    format!("{store}.drill")
}

/// Secret with the private keys of a store's backups, one a day. It outlives the store.
#[must_use]
pub fn backup_keys(store: &str) -> String {
    format!("{store}-backup-keys")
}

/// Secret that tells a store that is being restored what from. Without keys.
#[must_use]
pub fn restore_secret(store: &str) -> String {
    format!("{store}-restore")
}

/// Secret with the store's certificate authority; only the operator reads it.
#[must_use]
pub fn ca_secret(store: &str) -> String {
    format!("{store}-ca")
}

/// Secret with an instance's certificate and key.
#[must_use]
pub fn tls_secret(instance: &str) -> String {
    format!("{instance}-tls")
}

/// ServiceAccount, Role and RoleBinding of a store's instances.
#[must_use]
pub fn instance_account(store: &str) -> String {
    format!("{store}-instance")
}

/// Replication slot of an instance on the primary. PostgreSQL allows lower-case letters, digits and '_'.
#[must_use]
pub fn replication_slot(instance: &str) -> String {
    instance.replace('-', "_")
}

/// Replication slot by which an instance keeps the log that the bucket of backups hasn't yet. Nobody streams by it.
pub const ARCHIVE_SLOT: &str = "domicile_archive";
/// As what an instance's own base backup connects, over the Unix socket.
pub const BASE_BACKUP: &str = "domicile_base_backup";

/// Setting of a database by which it is known as one that a store's spec declares, or has declared.
pub const DECLARED_MARK: &str = "domicile.declared";

/// Role of which every declared role is a member, so that a later primary knows it for one.
pub const DECLARED_ROLE: &str = "domicile_declared";

/// Field manager under which an instance applies its own entry of the store's status.
#[must_use]
pub fn instance_field_manager(instance: &str) -> String {
    format!("domicile-instance/{instance}")
}

/// Field manager of the operator.
pub const OPERATOR_FIELD_MANAGER: &str = "domicile-operator";

/// What a `FailoverDrill` is made of.
pub mod drills {
    /// Role of which the roles of drills are members: they come with a certificate, never with a password, and only to the
    /// database of their own name.
    pub const GROUP_ROLE: &str = "domicile_drills";
    /// The most connections that the role of a drill may have: a third of PostgreSQL's usual hundred, so that the application keeps
    /// its own.
    pub const CONNECTIONS: u32 = 32;
    /// Table of invented people in a drill's database. They are known by its one column, `number`.
    pub const PEOPLE: &str = "people";
    /// Folder in the pod of a drill's client with its certificate: ca.crt, tls.crt, tls.key.
    pub const TLS: &str = "/etc/domicile/drill/tls";

    /// ConfigMap with a drill's signed reports. It outlives the drill.
    #[must_use]
    pub fn reports(drill: &str) -> String {
        format!("{drill}-reports")
    }

    /// Field manager under which the operator names a run in the store's status.
    #[must_use]
    pub fn field_manager(run: &str) -> String {
        format!("domicile-drill/{run}")
    }

    /// Whether this is the name of a drill's run: of its pod, its Secret, its role and its database.
    #[must_use]
    pub fn is_run(name: &str) -> bool {
        let hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        name.strip_prefix("drill-")
            .is_some_and(|id| id.len() == 8 && id.bytes().all(hex))
    }
}

/// What a `RightsWorkflow` is made of: its database, roles, objects, and the paths inside its pods.
pub mod rights {
    /// Role of which every role of a workflow is a member: they come with a certificate, never with a password.
    pub const GROUP_ROLE: &str = "domicile_rights";
    /// Port of a gateway's API; HTTPS.
    pub const GATEWAY_PORT: u16 = 8443;
    /// The ServiceAccount as which `kubectl domicile` files requests, if nobody names another.
    pub const FRONT_DESK: &str = "front-desk";
    /// Port of a desk's pages; HTTPS.
    pub const DESK_PORT: u16 = 8443;

    /// Paths inside the pods of gateways, workers and desks.
    pub mod paths {
        /// What the operator made of the workflow: `workflow.json`.
        pub const CONFIG: &str = "/etc/domicile/rights/config/workflow.json";
        /// The certificate by which the pod is a role at the ledger: ca.crt, tls.crt, tls.key.
        pub const TLS: &str = "/etc/domicile/rights/tls";
        /// The workflow's keys: `hash`, and one `epoch-YYYY-MM-DD` per day, 32 bytes each.
        pub const KEYS: &str = "/etc/domicile/rights/keys";
        /// The certificate that a gateway shows its clients, and a desk those who come by its Service: tls.crt, tls.key.
        pub const SERVING: &str = "/etc/domicile/rights/serving";
        /// Credentials of targets: `TARGET/url`. Workers only.
        pub const TARGETS: &str = "/etc/domicile/rights/targets";
        /// What the workflow says of its desk, and the secrets for it, in [`files`](crate::rights_desk::files). Desks only.
        pub const DESK: &str = "/etc/domicile/rights/desk";
        /// The certificate that a desk shows browsers at its own address, if the workflow names one: tls.crt, tls.key.
        pub const DESK_CERTIFICATE: &str = "/etc/domicile/rights/desk-certificate";
        /// The keys that seal a desk's cookies: one `epoch-YYYY-MM-DD` per day, 32 bytes each.
        pub const COOKIE_KEYS: &str = "/etc/domicile/rights/cookie-keys";
        /// Letters of the workflow's own: `LETTER.LANGUAGE`. Desks only.
        pub const LETTERS: &str = "/etc/domicile/rights/letters";
    }

    /// What a process of a workflow is at the ledger, and nothing more.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Role {
        /// Files requests, reads and withdraws them.
        Gateway,
        /// Claims steps and finishes them.
        Worker,
        /// Counts, and nothing else: the operator.
        Observer,
        /// Shows requests to those who answer them, and does what they decide.
        Desk,
    }

    impl Role {
        /// Every role.
        pub const ALL: [Self; 4] = [Self::Gateway, Self::Worker, Self::Observer, Self::Desk];
    }

    /// Database of a workflow's ledger, in the store that `ledgerRef` names.
    #[must_use]
    pub fn database(workflow: &str) -> String {
        format!("rights-{workflow}")
    }

    /// PostgreSQL's name of a role; also the common name of the certificate by which one is that role.
    #[must_use]
    pub fn role(workflow: &str, role: Role) -> String {
        let what = match role {
            Role::Gateway => "gateway",
            Role::Worker => "worker",
            Role::Observer => "observer",
            Role::Desk => "desk",
        };
        format!("rights-{workflow}-{what}")
    }

    /// Role that owns the ledger; nobody can log in as it.
    #[must_use]
    pub fn owner(workflow: &str) -> String {
        format!("rights-{workflow}-owner")
    }

    /// ServiceAccount, Deployment and all that goes with it, of a workflow's gateway.
    #[must_use]
    pub fn gateway(workflow: &str) -> String {
        format!("{workflow}-rights-gateway")
    }

    /// Service by which a workflow's gateway is reached.
    #[must_use]
    pub fn gateway_service(workflow: &str) -> String {
        format!("{workflow}-gateway")
    }

    /// ConfigMap with the authority of the gateway's certificate, for its clients: ca.crt.
    #[must_use]
    pub fn gateway_ca(workflow: &str) -> String {
        format!("{workflow}-gateway-ca")
    }

    /// ServiceAccount and NetworkPolicy of a workflow's workers.
    #[must_use]
    pub fn workers(workflow: &str) -> String {
        format!("{workflow}-rights-worker")
    }

    /// Deployment of a workflow's workers in a region. Its name goes into those of its pods, of which 58 characters are
    /// kept: where it would be longer than a host's name may be, a hash takes the region's place.
    #[must_use]
    pub fn worker(workflow: &str, region: &str) -> String {
        use sha2::{Digest as _, Sha256};
        let plain = format!("{}-{region}", workers(workflow));
        if plain.len() <= LONGEST {
            return plain;
        }
        let digest = Sha256::digest(region.as_bytes());
        let short: String = digest.iter().take(4).map(|b| format!("{b:02x}")).collect();
        format!("{}-{short}", workers(workflow))
    }

    /// The longest name of a host. A workflow's name has at most 40 characters, so that it and a hash always fit.
    const LONGEST: usize = 63;

    /// ConfigMap of a workflow: workflow.json.
    #[must_use]
    pub fn config(workflow: &str) -> String {
        format!("{workflow}-rights")
    }

    /// Secret with a workflow's keys. It outlives the workflow.
    #[must_use]
    pub fn keys(workflow: &str) -> String {
        format!("{workflow}-rights-keys")
    }

    /// ConfigMap with what the operator signed last of the record of what people do. It outlives the workflow.
    #[must_use]
    pub fn record(workflow: &str) -> String {
        format!("{workflow}-record")
    }

    /// Secret with the certificate that a gateway shows its clients.
    #[must_use]
    pub fn serving(workflow: &str) -> String {
        format!("{workflow}-rights-serving")
    }

    /// Secret with the certificate by which a gateway is a role at the ledger.
    #[must_use]
    pub fn gateway_tls(workflow: &str) -> String {
        format!("{workflow}-rights-gateway-tls")
    }

    /// Secret with the certificate by which workers are a role at a store.
    #[must_use]
    pub fn worker_tls(workflow: &str, store: &str) -> String {
        format!("{workflow}-rights-worker-{store}-tls")
    }

    /// ServiceAccount, Deployment, ConfigMap and all that goes with it, of a workflow's desk.
    #[must_use]
    pub fn desk(workflow: &str) -> String {
        format!("{workflow}-rights-desk")
    }

    /// Service by which a workflow's desk is reached.
    #[must_use]
    pub fn desk_service(workflow: &str) -> String {
        format!("{workflow}-desk")
    }

    /// Secret with the certificate that a desk shows those who come by its Service.
    #[must_use]
    pub fn desk_serving(workflow: &str) -> String {
        format!("{workflow}-rights-desk-serving")
    }

    /// Secret with the certificate by which a desk is a role at the ledger.
    #[must_use]
    pub fn desk_tls(workflow: &str) -> String {
        format!("{workflow}-rights-desk-tls")
    }

    /// Secret with the keys that seal the cookies of a workflow's desk.
    #[must_use]
    pub fn desk_cookie_keys(workflow: &str) -> String {
        format!("{workflow}-rights-desk-cookie-keys")
    }

    /// ClusterRole that gateways and desks are bound to: they may ask whose a token is and what somebody may do.
    pub const GATEWAY_CLUSTER_ROLE: &str = "domicile-rights-gateway";

    /// ClusterRoleBinding of a workflow's gateway.
    #[must_use]
    pub fn gateway_binding(namespace: &str, workflow: &str) -> String {
        format!("{GATEWAY_CLUSTER_ROLE}:{namespace}:{workflow}")
    }

    /// ClusterRoleBinding of a workflow's desk.
    #[must_use]
    pub fn desk_binding(namespace: &str, workflow: &str) -> String {
        format!("{}:desk", gateway_binding(namespace, workflow))
    }

    /// Field manager under which the operator says what a workflow needs of a store.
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
    fn foreign_names_have_no_slot() {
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
