{{/* Name prefix of the installed objects. */}}
{{- define "domicile.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- if contains $name .Release.Name -}}
{{- .Release.Name | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 50 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Name of the operator's Deployment, roles and Service. */}}
{{- define "domicile.operator" -}}
{{- printf "%s-operator" (include "domicile.fullname" .) -}}
{{- end -}}

{{/* Selector labels of the operator pods. A Deployment's selector is immutable, so these must not change. */}}
{{- define "domicile.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: operator
{{- end -}}

{{/* Labels for all of the operator's objects. */}}
{{- define "domicile.labels" -}}
{{ include "domicile.selector" . }}
{{ include "domicile.release" . }}
{{- end -}}

{{/* Labels for all objects in the release. */}}
{{- define "domicile.release" -}}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" }}
{{- end -}}

{{/* Name of the operator's ServiceAccount. */}}
{{- define "domicile.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "domicile.operator" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{/* The operator image. Store pods also copy the instance manager from it. */}}
{{- define "domicile.image" -}}
{{- if .Values.image.digest -}}
{{- printf "%s@%s" .Values.image.repository .Values.image.digest -}}
{{- else -}}
{{- printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) -}}
{{- end -}}
{{- end -}}

{{/* The proxy URLs that contain credentials, as JSON by variable. */}}
{{- define "domicile.secretProxies" -}}
{{- $proxy := .Values.proxy | default dict }}
{{- $urls := dict }}
{{- range $name, $url := dict "HTTPS_PROXY" $proxy.httpsProxy "HTTP_PROXY" $proxy.httpProxy }}
{{- if contains "@" ($url | default "") }}
{{- $_ := set $urls $name $url }}
{{- end }}
{{- end }}
{{- toJson $urls }}
{{- end }}
