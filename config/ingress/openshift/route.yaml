# The router presents its default certificate, so choose a host name in the cluster's application domain.
# The Route works only once spec.tls.destinationCACertificate holds the CA from the ConfigMap consumers-gateway-ca.
# docs/install/openshift.md has the command that copies it.
apiVersion: route.openshift.io/v1
kind: Route
metadata:
  name: consumers-desk
  namespace: records
  annotations:
    # The default of 30 seconds is too short for large imports and exports.
    haproxy.router.openshift.io/timeout: 300s
spec:
  host: privacy.example.com
  to:
    kind: Service
    name: consumers-desk
  port:
    targetPort: https
  tls:
    termination: reencrypt
    insecureEdgeTerminationPolicy: Redirect
