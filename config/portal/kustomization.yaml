# kubectl apply -k config/portal
#
# Installs config/samples and adds the portal, a public website for data subjects, to the sample workflow. See docs/requests/portal.md for details.
# Before you apply it, set the URL, sender and proxies in workflow.yaml. Then store the URL of your SMTP relay:
#   kubectl -n records create secret generic smtp --from-literal=url=smtp://USER:PASSWORD@smtp.example.com:587
#
# Expose the Service consumers-portal in the same way as config/ingress exposes the desk.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../samples
patches:
- path: workflow.yaml
