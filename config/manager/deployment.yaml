apiVersion: apps/v1
kind: Deployment
metadata:
  name: domicile-operator
  namespace: domicile-system
  labels:
    app.kubernetes.io/name: domicile
    app.kubernetes.io/instance: domicile
    app.kubernetes.io/component: operator
spec:
  replicas: 2
  revisionHistoryLimit: 3
  # During a rollout, a new replica is ready and waiting for leadership before an old replica releases it.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: domicile
      app.kubernetes.io/instance: domicile
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: domicile
        app.kubernetes.io/instance: domicile
        app.kubernetes.io/component: operator
    spec:
      serviceAccountName: domicile-operator
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      nodeSelector:
        kubernetes.io/os: linux
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: topology.kubernetes.io/region
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: domicile
                  app.kubernetes.io/instance: domicile
                  app.kubernetes.io/component: operator
          - weight: 100
            podAffinityTerm:
              topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: domicile
                  app.kubernetes.io/instance: domicile
                  app.kubernetes.io/component: operator
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: domicile
                  app.kubernetes.io/instance: domicile
                  app.kubernetes.io/component: operator
      containers:
      - name: operator
        image: domicile:0.1.0
        imagePullPolicy: IfNotPresent
        command: [/domicile]
        args: [operator]
        env:
        # The operator's own image, from which store pods copy the instance manager. kustomization.yaml keeps the two values equal.
        - name: DOMICILE_IMAGE
          value: domicile:0.1.0
        - name: DOMICILE_LEASE_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: DOMICILE_IDENTITY
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: DOMICILE_RESIDENCY_GRACE
          value: "10m"
        - name: DOMICILE_RESIDENCY_MOST_STOPPED
          value: "10"
        ports:
        - name: http
          containerPort: 8008
          protocol: TCP
        livenessProbe:
          httpGet:
            path: /livez
            port: http
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          httpGet:
            path: /readyz
            port: http
          periodSeconds: 2
          timeoutSeconds: 3
          failureThreshold: 3
        resources:
          requests:
            cpu: 100m
            memory: 192Mi
          limits:
            memory: 512Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop: [ALL]
