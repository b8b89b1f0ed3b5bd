{{- $podLabels := deepCopy (.Values.podLabels | default dict) }}
{{- $podAnnotations := deepCopy (.Values.podAnnotations | default dict) }}
{{- $secretProxies := include "domicile.secretProxies" . | fromJson }}
{{- with $secretProxies }}
{{- /* A change must replace the pods. Unlike sha256sum, derivePassword (scrypt) resists guessing the password. */}}
{{- $_ := set $podAnnotations "checksum/proxy" (derivePassword 1 "maximum" (toJson .) $.Release.Namespace $.Release.Name | sha256sum) }}
{{- end }}
{{- with .Values.serviceAccount.annotations }}
{{- /* Cloud providers inject an identity only into new pods, so a change must replace them. */}}
{{- $_ := set $podAnnotations "checksum/service-account" (toJson . | sha256sum) }}
{{- if hasKey . "azure.workload.identity/client-id" }}
{{- $_ := set $podLabels "azure.workload.identity/use" "true" }}
{{- end }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "domicile.operator" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "domicile.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  revisionHistoryLimit: 3
  # During a rollout, a new replica is ready and waiting for leadership before an old replica releases it.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      {{- include "domicile.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "domicile.selector" . | nindent 8 }}
        {{- with $podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with $podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "domicile.serviceAccount" . | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
      {{- toYaml . | nindent 6 }}
      {{- end }}
      securityContext:
        {{- if .Values.assignedUsers }}
        {{- toYaml (omit .Values.podSecurityContext "runAsUser" "runAsGroup" "fsGroup") | nindent 8 }}
        {{- else }}
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
        {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
      {{- toYaml . | nindent 6 }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          {{- range list "topology.kubernetes.io/region" "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
          - weight: 100
            podAffinityTerm:
              topologyKey: {{ . }}
              labelSelector:
                matchLabels:
                  {{- include "domicile.selector" $ | nindent 18 }}
          {{- end }}
        {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
      {{- toYaml . | nindent 6 }}
      {{- end }}
      containers:
      - name: operator
        image: {{ include "domicile.image" . | quote }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        command: [/domicile]
        args: [operator]
        env:
        # The operator's own image, from which store pods copy the instance manager.
        - name: DOMICILE_IMAGE
          value: {{ include "domicile.image" . | quote }}
        - name: DOMICILE_LEASE_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: DOMICILE_IDENTITY
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: DOMICILE_RESIDENCY_GRACE
          value: {{ dig "gracePeriod" "10m" (.Values.residency | default dict) | quote }}
        - name: DOMICILE_RESIDENCY_MOST_STOPPED
          value: {{ dig "mostStopped" 10 (.Values.residency | default dict) | quote }}
        {{- if not (dig "labelNodes" true (.Values.residency | default dict)) }}
        - name: DOMICILE_WITHOUT_NODE_LABELS
          value: "true"
        {{- end }}
        {{- with .Values.logLevel }}
        - name: DOMICILE_LOG
          value: {{ . | quote }}
        {{- end }}
        {{- if .Values.assignedUsers }}
        - name: DOMICILE_ASSIGNED_USERS
          value: "true"
        {{- end }}
        {{- with .Values.cluster }}
        - name: DOMICILE_CLUSTER
          value: {{ . | quote }}
        {{- end }}
        {{- if .Values.networkPolicy.workloads }}
        - name: DOMICILE_OPEN_NETWORK
          value: "true"
        {{- end }}
        {{- if not (dig "enabled" true (.Values.drills | default dict)) }}
        - name: DOMICILE_WITHOUT_DRILLS
          value: "true"
        {{- end }}
        {{- with .Values.workloadPullSecrets }}
        - name: DOMICILE_PULL_SECRETS
          value: {{ join "," . | quote }}
        {{- end }}
        {{- with (.Values.desk | default dict).allowedIssuers }}
        - name: DOMICILE_ALLOWED_ISSUERS
          value: {{ join "," . | quote }}
        {{- end }}
        {{- with (.Values.workloadIdentity | default dict).allowedBuckets }}
        - name: DOMICILE_ALLOWED_BUCKETS
          value: "{{ range $index, $entry := . }}{{ if $index }},{{ end }}{{ $entry.namespace }}={{ $entry.bucket }}{{ with $entry.endpoint }}@{{ . }}{{ end }}{{ end }}"
        - name: DOMICILE_SERVICE_ACCOUNT
          value: "{{ $.Release.Namespace }}/{{ include "domicile.serviceAccount" $ }}"
        {{- end }}
        {{- $proxy := .Values.proxy | default dict }}
        {{- $network := dict "HTTPS_PROXY" $proxy.httpsProxy "HTTP_PROXY" $proxy.httpProxy "NO_PROXY" $proxy.noProxy }}
        {{- range $name, $value := set $network "DOMICILE_EXTRA_CA_CERTS" .Values.extraCACerts }}
        {{- if hasKey $secretProxies $name }}
        - name: {{ $name }}
          valueFrom:
            secretKeyRef:
              name: {{ include "domicile.operator" $ }}-proxy
              key: {{ $name }}
        {{- else if $value }}
        - name: {{ $name }}
          value: {{ $value | replace "$" "$$" | quote }}
        {{- end }}
        {{- end }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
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
          {{- toYaml .Values.resources | nindent 10 }}
        securityContext:
          {{- toYaml .Values.securityContext | nindent 10 }}
