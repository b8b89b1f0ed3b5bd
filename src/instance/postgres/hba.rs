//! Renders `pg_hba.conf` and `pg_ident.conf`.
//!
//! Every TCP connection requires TLS. The superuser cannot connect over TCP. The replication role
//! and the roles of privacy request workflows and of failover drills (chaos tests) authenticate
//! only with client certificates.

use super::conninfo::DATABASE;
use domicile_api::names::rights::GROUP_ROLE;
use domicile_api::names::{REPLICATION_ROLE, SUPERUSER, drills};
use domicile_api::privacy_data_store::{HbaMethod, HbaRule};
use domicile_coordination::schema;
use domicile_shared::postgres::local::{CLEANUP_ROLE, IMPORT_ROLE, Login, REPLAY_ROLE};

/// Renders `pg_hba.conf`, which is the same for every instance. The user's `rules` follow the lines
/// that decide on replication and on Domicile's roles, and so cannot affect them.
#[must_use]
pub fn render_hba_conf(rules: &[HbaRule]) -> String {
    format!(
        "# Written by Domicile; changes are overwritten.\n\
         # This instance's manager only, known by its operating system user.\n\
         local all {SUPERUSER},{CLEANUP_ROLE},{REPLAY_ROLE},{IMPORT_ROLE} peer map=domicile\n\
         local all all reject\n\
         local replication {SUPERUSER} peer map=domicile\n\
         local replication all reject\n\
         # Nobody without TLS.\n\
         hostnossl all all all reject\n\
         hostnossl replication all all reject\n\
         # Standbys: by the certificate of an instance of this store.\n\
         hostssl replication {REPLICATION_ROLE} all cert map=domicile_instances\n\
         host replication all all reject\n\
         # The same, to rewind a copy to the primary's: it may read files there, as it could by replicating.\n\
         hostssl {DATABASE} {REPLICATION_ROLE} all cert map=domicile_instances\n\
         host all {SUPERUSER},{REPLICATION_ROLE},{CLEANUP_ROLE},{REPLAY_ROLE},{IMPORT_ROLE} all reject\n\
         # Gateways, workers and the operator, for privacy requests: by a certificate in their role's name, never by\n\
         # password. While there is no such group, this line is nobody's.\n\
         hostssl all +{GROUP_ROLE} all cert map=domicile_rights\n\
         # Failover drills: the same, and only to the database of their own name. Members of a drill's role, too.\n\
         hostssl samerole +{drills} all cert\n\
         host all +{drills} all reject\n\
         # The operators of a multi-cluster store: by certificate, and only to the coordination database.\n\
         hostssl {coordination} {operator} all cert\n\
         host all {operator} all reject\n\
         {rules}hostssl all all all scram-sha-256\n",
        rules = String::from_iter(rules.iter().filter_map(render_rule)),
        coordination = schema::DATABASE,
        operator = schema::ROLE,
        drills = drills::GROUP_ROLE
    )
}

/// PostgreSQL would not start with an invalid address. Such a rule admits no client, or rejects all.
fn render_rule(rule: &HbaRule) -> Option<String> {
    let list = |names: &[String]| match names {
        [] => "all".to_owned(),
        // Quotes disable keywords such as `replication`.
        _ => Vec::from_iter(
            names
                .iter()
                .map(|name| format!("\"{}\"", name.replace(['"', '/', '\\', '\n', '\r'], ""))),
        )
        .join(","),
    };
    let method = match rule.method {
        HbaMethod::Reject => "reject",
        _ if !rule.has_valid_address() => return None,
        HbaMethod::Password => "scram-sha-256",
        HbaMethod::Certificate => "cert map=domicile_clients",
    };
    let address = rule
        .address
        .as_deref()
        .filter(|_| rule.has_valid_address())
        .unwrap_or("all");
    Some(format!(
        "hostssl {} {} {address} {method}\n",
        list(&rule.databases),
        list(&rule.roles)
    ))
}

/// Renders `pg_ident.conf`, which maps the instance manager's `os_user` to its logins, the
/// certificates of the instances of `store` (this PostgreSQL cluster) to the replication role, and a
/// worker's certificate also to its logins for the ledger and for the content scan. A client's common name has
/// a prefix, so that it cannot be an instance's.
///
/// A store name contains only lowercase letters, digits and `-`, so it needs no escaping in the
/// regular expression.
#[must_use]
pub fn render_ident_conf(store: &str, os_user: &str) -> String {
    format!(
        "# Written by Domicile; changes are overwritten.\n\
         {}domicile_instances \"/^{store}-[0-9]+$\" {REPLICATION_ROLE}\n\
         domicile_clients \"/^role:(.*)$\" \\1\n\
         domicile_rights \"/^(.*)$\" \\1\n\
         domicile_rights \"/^(rights-.*)-worker$\" \\1-ledger\n\
         domicile_rights \"/^(rights-.*)-worker$\" \\1-scanner\n",
        render_local_logins(os_user)
    )
}

/// Renders the lines of `pg_ident.conf` that let `os_user` use each [`Login`], in the map `domicile`.
#[must_use]
pub fn render_local_logins(os_user: &str) -> String {
    let lines = Login::ALL.map(|login| format!("domicile \"{os_user}\" {}\n", login.role()));
    lines.concat()
}

/// Finds the name of `uid` in the contents of a passwd file. The file is parsed directly, because a
/// statically linked binary cannot load the C library's NSS modules.
#[must_use]
pub fn user_name(passwd: &str, uid: u32) -> Option<String> {
    passwd.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(uid) && !name.is_empty() && !name.contains('"'))
            .then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_hba_rules_in_order() {
        let rules: Vec<_> = render_hba_conf(&[])
            .lines()
            .filter(|l| !l.starts_with('#'))
            .map(str::to_owned)
            .collect();
        assert_eq!(
            rules,
            [
                "local all postgres,domicile-cleanup,domicile-replay,domicile-import peer map=domicile",
                "local all all reject",
                "local replication postgres peer map=domicile",
                "local replication all reject",
                "hostnossl all all all reject",
                "hostnossl replication all all reject",
                "hostssl replication domicile_replication all cert map=domicile_instances",
                "host replication all all reject",
                "hostssl postgres domicile_replication all cert map=domicile_instances",
                "host all postgres,domicile_replication,domicile-cleanup,domicile-replay,domicile-import all reject",
                "hostssl all +domicile_rights all cert map=domicile_rights",
                "hostssl samerole +domicile_drills all cert",
                "host all +domicile_drills all reject",
                "hostssl domicile-coordination domicile-operator all cert",
                "host all domicile-operator all reject",
                "hostssl all all all scram-sha-256",
            ]
        );
    }

    #[test]
    fn ident_maps_only_instances_of_this_store() {
        assert!(
            render_ident_conf("s", "postgres")
                .contains("\ndomicile_instances \"/^s-[0-9]+$\" domicile_replication\n")
        );
    }

    #[test]
    fn finds_user_name_in_passwd_file() {
        let passwd = "root:x:0:0::/root:/bin/sh\npostgres:x:10001:10001::/x:\nbroken\n";
        assert_eq!(user_name(passwd, 10001).as_deref(), Some("postgres"));
        assert_eq!(user_name(passwd, 7), None);
    }
}
