# kubectl apply -k config/ingress/openshift
#
# Installs config/samples and exposes the desk of the sample workflow through an OpenShift Route.
# Replace privacy.example.com first. See docs/desk/setup.md for details, and for how to set up sign-in.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../samples
- route.yaml
patches:
- path: workflow.yaml
