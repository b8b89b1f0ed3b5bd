{{- with include "domicile.secretProxies" . | fromJson }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "domicile.operator" $ }}-proxy
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "domicile.labels" $ | nindent 4 }}
data:
  {{- range $name, $url := . }}
  {{ $name }}: {{ b64enc $url | quote }}
  {{- end }}
{{- end }}
