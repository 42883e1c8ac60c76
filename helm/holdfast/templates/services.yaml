{{- $name := include "holdfast.fullname" . -}}
apiVersion: v1
kind: Service
metadata: {{- include "holdfast.metadata" (dict "root" $ "name" $name "labels" .Values.service.labels "annotations" .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- include "holdfast.ipFamilies" . | indent 2 }}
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
      {{- with .Values.service.appProtocol }}
      appProtocol: {{ quote . }}
      {{- end }}
{{- range $role := list "front" "worker" }}
---
apiVersion: v1
kind: Service
metadata: {{- include "holdfast.metadata" (dict "root" $ "name" (printf "%s-%s-metrics" $name $role) "labels" (dict "app.kubernetes.io/component" "metrics")) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "holdfast.selectorLabels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $role }}
  ports:
    - {name: metrics, port: 4441, targetPort: metrics}
    {{- if eq $role "worker" }}
    {{- /* Front-ends dial pod addresses, which a service mesh routes only if a Service lists the port. */}}
    - {name: link, port: 4443, targetPort: link, appProtocol: tcp}
    {{- end }}
{{- end }}
{{- if .Values.admin.expose }}
---
apiVersion: v1
kind: Service
metadata: {{- include "holdfast.metadata" (dict "root" $ "name" (printf "%s-admin" $name)) | nindent 2 }}
spec:
  {{- include "holdfast.ipFamilies" . | indent 2 }}
  selector:
    {{- include "holdfast.selectorLabels" . | nindent 4 }}
    app.kubernetes.io/component: front
  ports:
    - {name: admin, port: 4442, targetPort: admin}
{{- end }}
