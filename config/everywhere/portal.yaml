# Sends letters and codes to the mail sink in inbox.yaml.
- op: add
  path: /spec/mail
  value:
    region: us-west
    from: privacy@shop.example
    urlFrom:
      secretKeyRef: {name: inbox, key: url}
    caFrom:
      secretKeyRef: {name: inbox-tls, key: tls.crt}
# Runs the portal for data subjects. To reach it at this URL, run:
#   kubectl port-forward service/consumers-portal 8443 -n records
- op: add
  path: /spec/portal
  value:
    url: https://localhost:8443
    replicas: 1
    otherMethods: Call 1-800-555-0100.
