{{- $name := include "holdfast.fullname" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector:
    {{- include "holdfast.selectorLabels" . | nindent 4 }}
    app.kubernetes.io/component: front
  ports:
    - name: {{ if .Values.tls.existingSecret }}https{{ else }}http{{ end }}
      port: {{ .Values.service.port }}
      targetPort: public
{{- range $role := list "front" "worker" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $role }}-metrics
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
    app.kubernetes.io/component: metrics
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "holdfast.selectorLabels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $role }}
  ports:
    - {name: metrics, port: 4441, targetPort: metrics}
{{- end }}
{{- if .Values.admin.expose }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-admin
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "holdfast.selectorLabels" . | nindent 4 }}
    app.kubernetes.io/component: front
  ports:
    - {name: admin, port: 4442, targetPort: admin}
{{- end }}
