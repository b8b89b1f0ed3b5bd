# Sourced by the demo scripts. Provides a client pod that connects to the store consumers as an application would.
# shellcheck shell=bash

# start_client REGION [SECRET]: starts the client on a node with that region label, with the Secret mounted at the path in its URI.
start_client() {
  local secret=${2:-consumers-app}
  kubectl delete pod client --namespace records --ignore-not-found --wait >/dev/null
  kubectl apply -f - >/dev/null <<YAML
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: records}
spec:
  nodeSelector: {topology.kubernetes.io/region: "$1"}
  terminationGracePeriodSeconds: 0
  securityContext: {runAsNonRoot: true, runAsUser: 10002, seccompProfile: {type: RuntimeDefault}}
  containers:
  - name: psql
    image: docker.io/library/postgres:17
    command: [sleep, infinity]
    resources: {requests: {cpu: 100m}}
    env: [{name: URI, valueFrom: {secretKeyRef: {name: $secret, key: uri}}}]
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    volumeMounts: [{name: app, mountPath: /etc/domicile/consumers, readOnly: true}]
  volumes: [{name: app, secret: {secretName: $secret}}]
YAML
  kubectl wait --for=condition=Ready pod/client --namespace records --timeout=120s >/dev/null
}

in_client() { kubectl exec --namespace records client -- sh -c "$1"; }

# create_customers COUNT: replaces all customers with new ones that have four orders each.
create_customers() {
  # shellcheck disable=SC2016
  in_client 'psql "$URI" -qAt \
    -c "create table if not exists customer (id bigint primary key, email text not null, do_not_sell boolean not null default false)" \
    -c "create index if not exists customer_email on customer (lower(btrim(email)))" \
    -c "create table if not exists orders (id bigint generated always as identity primary key, customer_id bigint references customer, name text, what text)" \
    -c "create index if not exists orders_customer on orders (customer_id)" \
    -c "truncate customer, orders" \
    -c "insert into customer select n, '\''person'\'' || n || '\''@mail.example'\'' from generate_series(1, '"$1"') n" \
    -c "insert into orders (customer_id, name, what) select n, '\''person'\'' || n, '\''thing '\'' || k from generate_series(1, '"$1"') n, generate_series(1, 4) k"'
}
