{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy }}
{{- range $role := list "front" "worker" }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "holdfast.metadata" (dict "root" $ "name" (printf "%s-%s" (include "holdfast.fullname" $) $role)) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "holdfast.selectorLabels" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $role }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 4441}]
      {{- with $policy.metricsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{port: {{ ternary 4440 4443 (eq $role "front") }}}]
      from:
        - podSelector:
            matchLabels: {{- include "holdfast.selectorLabels" $ | nindent 14 }}
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [front, test]}
    {{- if eq $role "front" }}
    - ports: [{port: 4440}]
      {{- with $policy.publicFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- if $.Values.admin.expose }}
    - ports: [{port: 4442}]
      {{- with $policy.adminFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- end }}
    {{- with $policy.extraIngress }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}
{{- end }}
