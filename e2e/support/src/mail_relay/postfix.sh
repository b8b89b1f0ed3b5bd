# Starts and stops Postfix instances, which need root, for a test process that has dropped root. Reads lines of the form
# `start|stop LOOPBACK_ADDRESS TLS_DIR`, and stops all instances at the end of its input.
#
# An instance passes each message to smtp-sink on the same address. It has no queue manager and no delivery agent, so no mail can leave.
# shellcheck shell=sh
PATH=/usr/sbin:$PATH
root=

configure() { # ADDRESS TLS_DIR
  mkdir -p "$dir/sasl" "$dir/data" "$dir/queue/pid" "$dir/queue/private" "$dir/queue/public"
  cat >"$dir/main.cf" <<END
compatibility_level = 3.6
myhostname = relay.test
queue_directory = $dir/queue
data_directory = $dir/data
inet_interfaces = loopback-only
inet_protocols = ipv4
mydestination =
alias_maps =
local_recipient_maps =
smtpd_peername_lookup = no
smtpd_client_connection_count_limit = 0
smtpd_tls_security_level = encrypt
smtpd_tls_chain_files = $2/tls.key, $2/tls.crt
smtpd_sasl_auth_enable = yes
smtpd_sasl_local_domain = relay.test
cyrus_sasl_config_path = $dir/sasl
smtpd_relay_restrictions = permit_sasl_authenticated, reject
smtpd_sender_restrictions = check_sender_access inline:{privacy@company.test=OK}, reject
smtpd_recipient_restrictions = check_recipient_access inline:{{unknown.test = 550 5.1.1 User unknown}}
smtpd_proxy_filter = $1:12526
END
  cat >"$dir/master.cf" <<END
$1:12587 inet n - n - - smtpd
$1:12465 inet n - n - - smtpd -o smtpd_tls_wrappermode=yes
rewrite unix - - n - - trivial-rewrite
tlsmgr unix - - n - 1 tlsmgr
END
  # Postfix waits until a configuration file is a second old.
  touch -d '1 minute ago' "$dir"/*.cf
  printf 'pwcheck_method: auxprop\nmech_list: PLAIN LOGIN\nsasldb_path: %s\n' "$dir/data/sasldb" >"$dir/sasl/smtpd.conf"
  echo 'relay/password' | saslpasswd2 -c -p -f "$dir/data/sasldb" -u relay.test domicile
  chown -R postfix "$dir/data" "$dir/queue/private" "$dir/queue/public"
}

stop() {
  [ -f "$dir/pid" ] && read -r pid <"$dir/pid" && rm "$dir/pid" && kill "$pid" && wait "$pid" 2>/dev/null
}

trap : PIPE
while read -r command address tls; do
  [ -n "$root" ] || { root=$(mktemp -d) && chmod 755 "$root"; } || exit
  dir=$root/$address
  stop
  if [ "$command" = start ]; then
    configure "$address" "$tls" >&2
    /usr/lib/postfix/sbin/master -c "$dir" >&2 &
    echo $! >"$dir/pid"
  fi
  echo ok
done
if [ -n "$root" ]; then
  for dir in "$root"/*; do stop; done
  rm -rf "$root"
fi
