apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- namespace.yaml
- deployment.yaml
- service.yaml
- poddisruptionbudget.yaml
- networkpolicy.yaml
- flowcontrol.yaml
# Set your registry here. The replacement below copies the image into the DOMICILE_IMAGE environment variable. An overlay that sets the
# image itself must repeat that replacement.
images:
- name: domicile
  newName: domicile
  newTag: 0.1.0
replacements:
- source:
    kind: Deployment
    name: domicile-operator
    fieldPath: spec.template.spec.containers.[name=operator].image
  targets:
  - select:
      kind: Deployment
      name: domicile-operator
    fieldPaths:
    - spec.template.spec.containers.[name=operator].env.[name=DOMICILE_IMAGE].value
