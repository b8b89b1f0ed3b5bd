# kubectl apply -k config/ingress/gke
#
# Installs config/samples and exposes the desk of the sample workflow through GKE Ingress.
# Replace privacy.example.com and the certificate first. See docs/desk/setup.md for details, and for how to set up sign-in.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../samples
- backend-config.yaml
- ingress.yaml
patches:
- path: workflow.yaml
