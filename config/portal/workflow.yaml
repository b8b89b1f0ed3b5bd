# The portal's settings for the workflow in config/samples. To add them to an existing workflow, run:
#   kubectl apply --server-side --field-manager=portal -f config/portal/workflow.yaml
apiVersion: domicile.dev/v1alpha1
kind: RightsWorkflow
metadata:
  name: consumers
  namespace: records
spec:
  portal:
    # The host name must differ from the desk's.
    url: https://rights.example.com
    # Shown on every page.
    otherMethods: Call 1-800-555-0100.
    # The addresses of your Ingress controller or load balancer. Without them, all visitors share one limit of 60 forms an hour.
    trustedProxies: [10.0.0.0/8]
    # Translations, logo and stylesheet.
    # textsFrom: {configMapRef: {name: portal}}
  # The relay for the portal's codes and download links, and for the letters to data subjects.
  mail:
    region: us-west
    from: Example Privacy <privacy@example.com>
    urlFrom:
      secretKeyRef:
        name: smtp
        key: url
  # Visitors prove only their email address, but the targets need the customer ID.
  resolve:
    target: accounts
    table: customer
    where: {email: email}
    yields: {customerId: id}
