# Where today's kinds may refuse what this release accepted, by the reason why no object is lost. Each finding of
# tests/manifests/api/compatibility.rs stands here whole, so that the next change is found, too.
Nobody means such an amount, whose unit was left out or is another:
- "privacydatastores: v1alpha1.spec.resources.limits.cpu: rule is new or changed: isQuantity(string(self)) && ([quantity(string(self))].all(q, q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0))"
- "privacydatastores: v1alpha1.spec.resources.limits.memory: rule is new or changed: isQuantity(string(self)) && ([quantity(string(self))].all(q, q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0))"
- "privacydatastores: v1alpha1.spec.resources.requests.cpu: rule is new or changed: isQuantity(string(self)) && ([quantity(string(self))].all(q, q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0))"
- "privacydatastores: v1alpha1.spec.resources.requests.memory: rule is new or changed: isQuantity(string(self)) && ([quantity(string(self))].all(q, q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0))"
- "privacydatastores: v1alpha1.spec.storage.size: rule is new or changed: isQuantity(string(self)) && (quantity(string(self)).compareTo(quantity('1Mi')) >= 0)"
- "rightsworkflows: v1alpha1.spec.gateway.resources.limits.cpu: rule is new or changed: isQuantity(string(self)) && ([quantity(string(self))].all(q, q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0))"
- "rightsworkflows: v1alpha1.spec.gateway.resources.limits.memory: rule is new or changed: isQuantity(string(self)) && ([quantity(string(self))].all(q, q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0))"
- "rightsworkflows: v1alpha1.spec.gateway.resources.requests.cpu: rule is new or changed: isQuantity(string(self)) && ([quantity(string(self))].all(q, q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0))"
- "rightsworkflows: v1alpha1.spec.gateway.resources.requests.memory: rule is new or changed: isQuantity(string(self)) && ([quantity(string(self))].all(q, q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0))"
Only changes are judged. Such a change was refused before, or not carried out:
- "privacydatastores: v1alpha1: rule is new or changed: !has(self.status) || !has(self.status.volumeSize) || !isQuantity(string(self.spec.storage.size)) || quantity(string(self.spec.storage.size)).compareTo(quantity(string(oldSelf.spec.storage.size))) >= 0 || quantity(string(self.spec.storage.size)).compareTo(quantity(self.status.volumeSize)) >= 0"
- "privacydatastores: v1alpha1: rule is new or changed: !has(self.spec.restore) || !has(self.status) || !has(self.status.systemIdentifier) || (has(oldSelf.spec.restore) && self.spec.restore == oldSelf.spec.restore)"
- "privacydatastores: v1alpha1: rule is new or changed: (self.spec.database.name == oldSelf.spec.database.name && self.spec.database.owner == oldSelf.spec.database.owner) || (has(self.spec.restore) && (!has(self.status) || !has(self.status.systemIdentifier)))"
Only names with an empty part are refused, such as `a..b`. They found nobody, and MongoDB clears no such field:
- "rightsworkflows: v1alpha1.spec.targets[].mongodb.erase[].clearFields[]: pattern is new or narrower: ^[ -#%-\\-/-~\\x{A0}-\\x{FFFC}\\x{10000}-\\x{10FFFF}][ -\\-/-~\\x{A0}-\\x{FFFC}\\x{10000}-\\x{10FFFF}]*([.][ -#%-\\-/-~\\x{A0}-\\x{FFFC}\\x{10000}-\\x{10FFFF}][ -\\-/-~\\x{A0}-\\x{FFFC}\\x{10000}-\\x{10FFFF}]*)*$"
- "rightsworkflows: v1alpha1.spec.targets[].mongodb.erase[].where: rule is new or changed: self.all(c, c.matches('^[^.$[:cntrl:]][^.[:cntrl:]]*([.][^.$[:cntrl:]][^.[:cntrl:]]*)*$'))"
The rule allows more than the one before it:
- "rightsworkflows: v1alpha1.spec: rule is new or changed: self.targets.all(t, !has(t.redis) || t.redis.keys.all(k, k.replace('{{', '').replace('}}', '').split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))"
- "rightsworkflows: v1alpha1.spec: rule is new or changed: self.targets.all(t, !has(t.kafka) || t.kafka.topics.all(k, !has(k.key) || k.key.replace('{{', '').replace('}}', '').split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))"
- "rightsworkflows: v1alpha1.spec.targets[].kafka.topics[].key: rule is new or changed: self.matches(r'^([^{}]|\\{\\{|}})*(\\{\\w+}([^{}]|\\{\\{|}})*){1,4}$')"
- "rightsworkflows: v1alpha1.spec.targets[].kafka.topics[].key: rule is new or changed: !self.matches(r'\\{\\w+}\\{[^{]')"
- "rightsworkflows: v1alpha1.spec.targets[].mysql.erase[].where: rule is new or changed: self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))"
- "rightsworkflows: v1alpha1.spec.targets[].opensearch.erase[].where: rule is new or changed: self.all(c, c.matches('^[^[:cntrl:]]{1,255}$'))"
- "rightsworkflows: v1alpha1.spec.targets[].postgresql.erase[].where: rule is new or changed: self.all(c, c.matches('^[^[:cntrl:]]{1,64}$'))"
- "rightsworkflows: v1alpha1.spec.targets[].redis.keys: rule is new or changed: self.all(k, k.matches(r'^([^{}?\\[\\]\\\\]|\\{\\{|}})*(\\{\\w+}([^{}?\\[\\]\\\\]|\\{\\{|}})*){1,4}$'))"
- "rightsworkflows: v1alpha1.spec.targets[].redis.keys: rule is new or changed: self.all(k, !k.matches(r'\\*\\{[^{]|\\{\\w+}(\\*|\\{[^{])'))"
The types have the same defaults:
- "rightsworkflows: v1alpha1.spec.targets[].s3.signingRegion: default changed"
- "rightsworkflows: v1alpha1.spec.targets[].webhook.timeoutSeconds: default changed"
- "rightsworkflows: v1alpha1.spec.workers.pools[].min: default changed"
These signs are what is left of a text that wasn't UTF-8:
- "privacydatastores: v1alpha1.spec.postgres.image: rule is new or changed: !self.contains('\\uFFFD')"
- "privacydatastores: v1alpha1.spec.postgres.parameters{}: pattern is new or narrower: ^[^\\n�]*$"
- "privacydatastores: v1alpha1.spec.storage.storageClassName: rule is new or changed: !self.contains('\\uFFFD')"
- "regions: v1alpha1.spec.nodes.providerIDPrefix: rule is new or changed: !self.contains('\\uFFFD')"
- "residencypolicies: v1alpha1.spec.citation: rule is new or changed: !self.contains('\\uFFFD')"
- "rightsworkflows: v1alpha1.spec.targets[].kafka.topics[].key: rule is new or changed: !self.contains('\\uFFFD')"
- "rightsworkflows: v1alpha1.spec.targets[].nats.subjects[]: rule is new or changed: !self.contains('\\uFFFD')"
- "rightsworkflows: v1alpha1.spec.targets[].redis.keys[]: rule is new or changed: !self.contains('\\uFFFD')"
- "rightsworkflows: v1alpha1.spec.targets[].s3.endpoint: rule is new or changed: !self.contains('\\uFFFD')"
- "rightsworkflows: v1alpha1.spec.targets[].s3.objects[]: rule is new or changed: !self.contains('\\uFFFD')"
- "rightsworkflows: v1alpha1.spec.targets[].s3.prefixes[]: rule is new or changed: !self.contains('\\uFFFD')"
- "rightsworkflows: v1alpha1.spec.targets[].webhook.eraseURL: rule is new or changed: !self.contains('\\uFFFD')"
- "rightsworkflows: v1alpha1.spec.targets[].webhook.probeURL: rule is new or changed: !self.contains('\\uFFFD')"
What the rule judges besides came later, or had to be there before:
- "privacydatastores: v1alpha1.spec.storage: rule is new or changed: !has(self.growTo) || !isQuantity(string(self.size)) || !isQuantity(string(self.growTo)) || quantity(string(self.growTo)).compareTo(quantity(string(self.size))) >= 0"
- "rightsworkflows: v1alpha1.spec: rule is new or changed: self.targets.all(t, (!has(t.postgresql) || !has(t.postgresql.erase) || t.postgresql.erase.all(e, !has(e.where) || e.where.all(c, e.where[c] in self.identifiers))) && (!has(t.mysql) || !has(t.mysql.erase) || t.mysql.erase.all(e, !has(e.where) || e.where.all(c, e.where[c] in self.identifiers))))"
- "rightsworkflows: v1alpha1.spec.targets[].mongodb.erase[]: rule is new or changed: !has(self.takeOut) || self.where.exists(f, (f + '.').indexOf(self.takeOut) == 0 && (f + '.').charAt(size(self.takeOut)) == '.')"
- "rightsworkflows: v1alpha1.spec.targets[].mongodb.erase[]: rule is new or changed: !has(self.takeOut) || !has(self.clearFields)"
- "rightsworkflows: v1alpha1.spec.targets[].mysql.erase[]: rule is new or changed: has(self.where) || has(self.follow) || has(self.referencedBy)"
- "rightsworkflows: v1alpha1.spec.targets[].mysql.erase[]: rule is new or changed: !has(self.clearWith) || (has(self.clearColumns) && size(self.clearColumns.filter(c, c in self.clearWith)) == size(self.clearWith))"
- "rightsworkflows: v1alpha1.spec.targets[].mysql.erase[]: rule is new or changed: !has(self.compare) || (has(self.where) && self.compare.all(c, c.column in self.where))"
- "rightsworkflows: v1alpha1.spec.targets[].opensearch.erase[]: rule is new or changed: !has(self.takeOut) || self.where.exists(f, (f + '.').indexOf(self.takeOut) == 0 && (f + '.').charAt(size(self.takeOut)) == '.')"
- "rightsworkflows: v1alpha1.spec.targets[].postgresql.erase[]: rule is new or changed: has(self.where) || has(self.follow) || has(self.referencedBy)"
- "rightsworkflows: v1alpha1.spec.targets[].postgresql.erase[]: rule is new or changed: !has(self.clearWith) || (has(self.clearColumns) && size(self.clearColumns.filter(c, c in self.clearWith)) == size(self.clearWith))"
- "rightsworkflows: v1alpha1.spec.targets[].postgresql.erase[]: rule is new or changed: !has(self.compare) || (has(self.where) && self.compare.all(c, c.column in self.where))"
- "rightsworkflows: v1alpha1.spec.workers.pools[]: rule is new or changed: !has(self.min) || self.min <= self.max"
With one of these parameters a store didn't keep its promises. Stores that have one go on without it, and say so:
- "privacydatastores: v1alpha1.spec.postgres.parameters: rule is new or changed: !self.exists(k, k in ['allow_alter_system', 'allow_system_table_mods', 'archive_cleanup_command', 'archive_command', 'archive_library', 'archive_mode', 'cluster_name', 'config_file', 'data_directory', 'data_sync_retry', 'db_user_namespace', 'debug_print_parse', 'debug_print_plan', 'debug_print_raw_parse', 'debug_print_rewritten', 'default_transaction_read_only', 'dynamic_library_path', 'external_pid_file', 'fsync', 'full_page_writes', 'hba_file', 'hosts_file', 'hot_standby', 'ident_file', 'idle_replication_slot_timeout', 'ignore_checksum_failure', 'ignore_invalid_pages', 'include', 'include_dir', 'include_if_exists', 'jit_provider', 'lc_messages', 'listen_addresses', 'local_preload_libraries', 'log_destination', 'log_directory', 'log_error_verbosity', 'log_line_prefix', 'log_min_error_statement', 'log_min_messages', 'log_parameter_max_length', 'log_parameter_max_length_on_error', 'logging_collector', 'max_replication_slots', 'max_slot_wal_keep_size', 'max_wal_senders', 'password_encryption', 'port', 'post_auth_delay', 'pre_auth_delay', 'primary_conninfo', 'primary_slot_name', 'promote_trigger_file', 'recovery_end_command', 'recovery_min_apply_delay', 'recovery_target', 'recovery_target_action', 'recovery_target_inclusive', 'recovery_target_lsn', 'recovery_target_name', 'recovery_target_time', 'recovery_target_timeline', 'recovery_target_xid', 'reserved_connections', 'restart_after_crash', 'restore_command', 'send_abort_for_crash', 'send_abort_for_kill', 'session_preload_libraries', 'shared_preload_libraries', 'ssl', 'ssl_ca_file', 'ssl_cert_file', 'ssl_ciphers', 'ssl_crl_dir', 'ssl_crl_file', 'ssl_dh_params_file', 'ssl_ecdh_curve', 'ssl_groups', 'ssl_key_file', 'ssl_max_protocol_version', 'ssl_min_protocol_version', 'ssl_passphrase_command', 'ssl_passphrase_command_supports_reload', 'ssl_prefer_server_ciphers', 'ssl_sni', 'ssl_tls13_ciphers', 'superuser_reserved_connections', 'sync_replication_slots', 'synchronized_standby_slots', 'synchronous_commit', 'synchronous_standby_names', 'unix_socket_directories', 'unix_socket_group', 'unix_socket_permissions', 'wal_keep_size', 'wal_level', 'wal_log_hints', 'wal_receiver_status_interval', 'wal_receiver_timeout', 'wal_retrieve_retry_interval', 'wal_sender_timeout', 'zero_damaged_pages'])"
Such a change had a store begin empty, though a backup of it was being restored. It is allowed when the store has begun:
- "privacydatastores: v1alpha1: rule is new or changed: has(self.spec.restore) || !has(oldSelf.spec.restore) || !has(self.status) || has(self.status.systemIdentifier) || !has(self.status.backup) || !has(self.status.backup.reason) || self.status.backup.reason != 'Restoring'"
Only fields are judged that came later:
- "privacydatastores: v1alpha1.spec: rule is new or changed: !has(self.clusters) || !has(oldSelf.clusters) || self.clusters.all(a, oldSelf.clusters.all(b, a.name != b.name || (has(a.firstInstance) ? a.firstInstance : 1) == (has(b.firstInstance) ? b.firstInstance : 1)))"
- "privacydatastores: v1alpha1.spec: rule is new or changed: !has(self.clusters) || self.clusters.all(a, self.clusters.exists_one(b, (has(a.firstInstance) ? a.firstInstance : 1) == (has(b.firstInstance) ? b.firstInstance : 1)))"
- "privacydatastores: v1alpha1.spec: rule is new or changed: !has(self.clusters) || size(self.clusters) == 1 || (has(self.sharedSecretRef) && self.clusters.all(c, has(c.address)))"
- "privacydatastores: v1alpha1.spec: rule is new or changed: !has(self.witness) || (has(self.clusters) && size(self.clusters) > 1)"
- "privacydatastores: v1alpha1.spec: rule is new or changed: !has(self.databases) || self.databases.all(d, !has(d.owner) || d.owner == self.database.owner || (has(self.roles) && self.roles.exists(r, r.name == d.owner)))"
- "privacydatastores: v1alpha1.spec: rule is new or changed: !has(self.databases) || self.databases.all(d, d.name != self.database.name)"
- "privacydatastores: v1alpha1.spec: rule is new or changed: !has(self.roles) || self.roles.all(r, r.name != self.database.owner)"
A store with a placement is judged as before. Only those can have clusters instead that came later:
- "privacydatastores: v1alpha1.spec: rule is new or changed: (has(self.placement) ? self.placement.map(p, p.instances).sum() : 0) + (has(self.clusters) ? self.clusters.map(c, c.placement.map(p, p.instances).sum()).sum() : 0) <= 9"
- "privacydatastores: v1alpha1.spec: rule is new or changed: has(self.placement) != has(self.clusters)"
- "privacydatastores: v1alpha1.spec: rule is new or changed: self.durability != 'Required' || (has(self.placement) ? self.placement.map(p, p.instances).sum() : 0) + (has(self.clusters) ? self.clusters.map(c, c.placement.map(p, p.instances).sum()).sum() : 0) != 1"
The rule replaces an identical pattern, so that the error names the permitted characters:
- "privacydatastores: v1alpha1.spec.database.name: rule is new or changed: self.matches('^[a-z_][-a-z0-9_]*$') && !self.matches('^(rights|drill|domicile)-')"
- "privacydatastores: v1alpha1.spec.database.owner: rule is new or changed: self.matches('^[a-z_][-a-z0-9_]*$') && !self.matches('^(rights|drill|domicile)-')"
- "privacydatastores: v1alpha1.spec.database.name: rule is new or changed: !self.contains('\\uFFFD')"
- "privacydatastores: v1alpha1.spec.database.owner: rule is new or changed: !self.contains('\\uFFFD')"
The default is the fully qualified name of the same image, and the operator treats both names alike:
- "privacydatastores: v1alpha1.spec.postgres: default changed"
- "privacydatastores: v1alpha1.spec.postgres.image: default changed"
The rule rejects only object stores and authentication methods that the release did not have:
- "rightsworkflows: v1alpha1.spec: rule is new or changed: self.targets.all(t, !has(t.azureBlob) || ((!has(t.azureBlob.prefixes) || t.azureBlob.prefixes.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers))) && (!has(t.azureBlob.objects) || t.azureBlob.objects.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))))"
- "rightsworkflows: v1alpha1.spec: rule is new or changed: self.targets.all(t, !has(t.gcs) || ((!has(t.gcs.prefixes) || t.gcs.prefixes.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers))) && (!has(t.gcs.objects) || t.gcs.objects.all(k, k.split('{', 5).all(p, !p.contains('}') || p.split('}', 2)[0] in self.identifiers)))))"
- "rightsworkflows: v1alpha1.spec.targets[]: rule is new or changed: has(self.gcs) == (self.type == 'GCS') && has(self.azureBlob) == (self.type == 'AzureBlob')"
- "rightsworkflows: v1alpha1.spec.targets[].kafka: rule is new or changed: [has(self.sasl), has(self.oauth), has(self.awsIam)].filter(set, set).size() <= 1"
- "rightsworkflows: v1alpha1.spec.targets[].opensearch: rule is new or changed: !has(self.apiKeyFrom) || !has(self.awsIam)"
- "rightsworkflows: v1alpha1.spec.targets[].postgresql: rule is new or changed: has(self.urlFrom) || (!has(self.caFrom) && !has(self.awsIam))"
The rule replaces required fields, and accepts every object that has them:
- "rightsworkflows: v1alpha1.spec.targets[].s3: rule is new or changed: (has(self.workloadIdentity) && self.workloadIdentity) ? !has(self.accessKeyIdFrom) && !has(self.secretAccessKeyFrom) && !has(self.sessionTokenFrom) : has(self.accessKeyIdFrom) && has(self.secretAccessKeyFrom)"
Only negative amounts and amounts in an implausible unit are rejected, and an unchanged value is not validated again:
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.limits.cpu: minimum is tighter"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.limits.cpu: pattern is new or narrower: ^[+]?([0-9]+[.]?[0-9]*|[.][0-9]+)([numk]|[eE][-+]?[0-9][0-9]?)?$"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.limits.memory: minimum is tighter"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.limits.memory: pattern is new or narrower: ^[+]?(([0-9]+[.]?[0-9]*|[.][0-9]+)([KMGTPE]i|[kMGTPE]|[eE][-+]?[0-9][0-9]?)|0|[0-9]{7,}([.][0-9]*)?|[0-9]{10,}m)$"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.requests.cpu: minimum is tighter"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.requests.cpu: pattern is new or narrower: ^[+]?([0-9]+[.]?[0-9]*|[.][0-9]+)([numk]|[eE][-+]?[0-9][0-9]?)?$"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.requests.memory: minimum is tighter"
- "rightsworkflows: v1alpha1.spec.workers.pools[].resources.requests.memory: pattern is new or narrower: ^[+]?(([0-9]+[.]?[0-9]*|[.][0-9]+)([KMGTPE]i|[kMGTPE]|[eE][-+]?[0-9][0-9]?)|0|[0-9]{7,}([.][0-9]*)?|[0-9]{10,}m)$"
The rule treats only Manual targets differently, which the release did not have:
- "rightsworkflows: v1alpha1.spec.targets[]: rule is new or changed: has(self.manual) == (self.type == 'Manual')"
- "rightsworkflows: v1alpha1.spec.targets[]: rule is new or changed: self.type != 'Manual' || !(has(self.region) || has(self.cluster) || has(self.settleSeconds) || has(self.residueDays) || has(self.withhold))"
- "rightsworkflows: v1alpha1.spec.targets[]: rule is new or changed: self.type == 'Manual' || has(self.region) != (has(self.postgresql) && has(self.postgresql.storeRef))"
The check replaces one with a higher estimated cost, and the CRD accepts the same objects:
- "rightsworkflows: v1alpha1.spec.targets[].nats.subjects: rule is new or changed: self.all(k, k.matches(r'^[^{}\\s]*(\\{\\w+}[^{}\\s]*){1,4}$'))"
- "rightsworkflows: v1alpha1.spec.targets[].s3.objects: rule is new or changed: self.all(k, k.matches(r'^[^{}]*(\\{\\w+}[^{}]*){1,4}$'))"
- "rightsworkflows: v1alpha1.spec.targets[].s3.prefixes: rule is new or changed: self.all(k, k.matches(r'^[^{}]*(\\{\\w+}[^{}]*){1,4}$'))"
The rules concern a new field, and an update that renames an identifier without it, which lifted every legal hold and opt-out:
- "rightsworkflows: v1alpha1.spec: rule is new or changed: !has(self.formerIdentifiers) || self.formerIdentifiers.all(f, !(f.name in self.identifiers) && (!has(f.renamedTo) || f.renamedTo in self.identifiers))"
- "rightsworkflows: v1alpha1.spec: rule is new or changed: self.identifiers.all(i, i in oldSelf.identifiers) || oldSelf.identifiers.all(i, i in self.identifiers || has(self.formerIdentifiers) && self.formerIdentifiers.exists(f, f.name == i))"
"erase was required and rulesFrom did not exist, so every earlier object passes":
- "rightsworkflows: v1alpha1.spec.targets[].mysql: rule is new or changed: has(self.rulesFrom) ? !(has(self.erase) || has(self.optOut) || has(self.retain) || has(self.dataMap)) : has(self.erase)"
- "rightsworkflows: v1alpha1.spec.targets[].postgresql: rule is new or changed: has(self.rulesFrom) ? !(has(self.erase) || has(self.optOut) || has(self.retain) || has(self.dataMap)) : has(self.erase)"
The rule applies only to stores with the new field spec.import:
- "privacydatastores: v1alpha1.spec: rule is new or changed: !has(self.__import__) || (!has(self.restore) && (!has(self.clusters) || size(self.clusters) == 1))"
- "privacydatastores: v1alpha1: rule is new or changed: !has(self.spec.__import__) || has(oldSelf.spec.__import__)"
- "privacydatastores: v1alpha1: rule is new or changed: has(self.spec.__import__) || !has(oldSelf.spec.__import__) || (has(self.status) && has(self.status.conditions) && self.status.conditions.exists(c, c.type == 'Imported' && c.reason in ['Completed', 'Unverified', 'Mismatch', 'Releasing']))"
The rule replaces one that also rejected hyphens, or statement logging despite an acknowledgment. Only PostgreSQL 19 has its new names:
- "privacydatastores: v1alpha1.spec.postgres: rule is new or changed: has(self.personalDataInLogs) || ((!has(self.libraries) || !self.libraries.exists(l, l in ['auto_explain', 'pgaudit'])) && (!has(self.parameters) || !self.parameters.exists(k, k in ['log_duration', 'log_min_duration_sample', 'log_min_duration_statement', 'log_statement', 'log_statement_sample_rate', 'log_transaction_sample_rate'] || k.startsWith('auto_explain.'))))"
"spec.portal did not exist, so every earlier object passes":
- "rightsworkflows: v1alpha1.spec: rule is new or changed: !has(self.portal) || has(self.mail)"
