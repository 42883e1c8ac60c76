{{/*
The pod template of every workload. Takes a dict:
  root       the chart's context
  component  front, worker, migrate, maintenance or test
  args       the arguments of `holdfast`

Settings are environment variables rather than a ConfigMap, so that a change replaces the pods, a
rollback restores the old values, and commands run by `kubectl exec` see them.
*/}}
{{- define "holdfast.pod" -}}
{{- $root := .root -}}
{{- $values := .root.Values -}}
{{- $component := .component -}}
{{- $isServer := has $component (list "front" "worker") -}}
{{- $isMigration := eq $component "migrate" -}}
{{- /* The test checks what a front-end can reach. Maintenance commands work like a worker. */ -}}
{{- $role := ternary "front" "worker" (has $component (list "front" "test")) -}}
{{- $own := get $values $role -}}

{{- $resources := ternary $own.resources $values.jobResources $isServer | default dict | deepCopy -}}
{{- $spoolBytes := 0 -}}
{{- if and (eq $component "worker") $own.spoolSize -}}
  {{- $spoolBytes = include "holdfast.quantity" $own.spoolSize | float64 | int64 -}}
  {{- with get ($resources.limits | default dict) "ephemeral-storage" -}}
    {{- $spoolBytes = min $spoolBytes (div (include "holdfast.quantity" . | float64 | int64) 2) -}}
  {{- end -}}
{{- end -}}
{{- $spool := dict -}}
{{- if $spoolBytes -}}
  {{- /* The kubelet evicts a pod whose volume exceeds its limit, so the file system gets a margin. */ -}}
  {{- $spool = dict "files" (dict "spool-folder" "/spool" "spool-size" (div (mul $spoolBytes 15) 16 | toString)) -}}
  {{- $requests := merge ($resources.requests | default dict) (dict "ephemeral-storage" (toString $spoolBytes)) -}}
  {{- $_ := set $resources "requests" $requests -}}
  {{- /* Without a limit, a LimitRange's default applies, and rejects the pod if it is below the request. */ -}}
  {{- /* The kubelet counts every emptyDir and the logs against the limit. The logs and /tmp get 1Gi. */ -}}
  {{- $limit := get $requests "ephemeral-storage" | include "holdfast.quantity" | float64 | int64 | max $spoolBytes | add 1073741824 -}}
  {{- range $values.extraVolumes -}}
    {{- with (.emptyDir).sizeLimit }}{{ $limit = include "holdfast.quantity" . | float64 | int64 | add $limit }}{{ end -}}
  {{- end -}}
  {{- $_ := set $resources "limits" (merge ($resources.limits | default dict) (dict "ephemeral-storage" (toString $limit))) -}}
{{- end -}}

{{- /* Files from Secrets: the variable that names each file, its Secret and its key. */ -}}
{{- $files := dict
      "HOLDFAST_STORE_URL_FILE" (list $values.postgres.existingSecret $values.postgres.key)
      "PGSSLROOTCERT" (list $values.postgres.ca.existingSecret $values.postgres.ca.key) -}}
{{- $settings := dict -}}
{{- if not $isMigration -}}
  {{- /* Workers get `listen` too: the hosting defaults depend on it and must match the front-ends'. */ -}}
  {{- $fixed := dict
        "role" $role
        "listen" (printf "%s:4440" $values.listenAddress)
        "metrics-listen" (printf "%s:4441" $values.listenAddress)
        "admin-listen" (printf "%s:4442" (ternary $values.listenAddress "127.0.0.1" (and $values.admin.expose (eq $component "front")))) -}}
  {{- if eq $component "worker" -}}
    {{- $_ := set $fixed "link" (dict "listen" (printf "%s:4443" $values.listenAddress) "advertise" "$(POD_IP)") -}}
  {{- end -}}
  {{- with include "holdfast.url" $root }}{{ $_ := set $fixed "hosting" (dict "url" .) }}{{ end -}}
  {{- $settings = include "holdfast.flatten" (list $spool $values.settings $own.settings $fixed) | fromYaml -}}
  {{- $_ := set $files "HOLDFAST_HOST_KEY" (list $values.hostKey.existingSecret $values.hostKey.key) -}}
  {{- $_ := set $files "HOLDFAST_BUCKET_SECRET_FILE" (list $values.bucket.existingSecret $values.bucket.secretKey) -}}
  {{- $_ := set $files "HOLDFAST_BUCKET_CA_FILE" (list $values.bucket.ca.existingSecret $values.bucket.ca.key) -}}
  {{- if not (or (hasPrefix "gs://" $values.settings.bucket.url) (hasKey $settings "bucket.key-id")) -}}
    {{- $_ := set $files "HOLDFAST_BUCKET_KEY_ID_FILE" (list $values.bucket.existingSecret $values.bucket.keyIdKey) -}}
  {{- end -}}
  {{- if eq $role "front" -}}
    {{- $_ := set $files "HOLDFAST_TLS_CERTIFICATE_FILE" (list $values.tls.existingSecret "tls.crt") -}}
    {{- $_ := set $files "HOLDFAST_TLS_KEY_FILE" (list $values.tls.existingSecret "tls.key") -}}
    {{- $_ := set $files "HOLDFAST_MAILBOX_TURN_SECRET_FILE" (list $values.turn.existingSecret $values.turn.key) -}}
  {{- end -}}
  {{- /* Front-ends take payments, the leader reconciles them, and doctor tests the key. */ -}}
  {{- if or $isServer (eq (first .args) "doctor") -}}
    {{- $_ := set $files "HOLDFAST_STRIPE_SECRET_KEY_FILE" (list $values.stripe.existingSecret $values.stripe.secretKey) -}}
    {{- $_ := set $files "HOLDFAST_STRIPE_WEBHOOK_SECRET_FILE" (list $values.stripe.existingSecret $values.stripe.webhookSecretKey) -}}
  {{- end -}}
  {{- /* Front-ends open invoices, the leader reads the chain, and doctor tests the node. */ -}}
  {{- if or $isServer (eq (first .args) "doctor") -}}
    {{- $_ := set $files "HOLDFAST_WALLET_RPC_URL_FILE" (list $values.wallet.existingSecret $values.wallet.key) -}}
  {{- else -}}
    {{- /* An address without a URL is invalid. */ -}}
    {{- $_ := unset $settings "wallet.address" -}}
  {{- end -}}
  {{- /* Front-ends send confirmations, the leader sends reminders, and doctor tests the login. */ -}}
  {{- if or $isServer (eq (first .args) "doctor") -}}
    {{- $_ := set $files "HOLDFAST_MAIL_URL_FILE" (list $values.mail.existingSecret $values.mail.key) -}}
    {{- $_ := set $files "HOLDFAST_MAIL_CA_FILE" (list $values.mail.ca.existingSecret $values.mail.ca.key) -}}
  {{- else -}}
    {{- /* A sender without a URL is invalid. */ -}}
    {{- $_ := unset $settings "mail.from" -}}
  {{- end -}}
{{- end -}}

{{- $options := include "holdfast.podOptions" (list $values (ternary $own $values.jobs $isServer)) | fromYaml -}}
{{- $selector := set (include "holdfast.selectorLabels" $root | fromYaml) "app.kubernetes.io/component" $component -}}
{{- if $isServer -}}
  {{- $_ := set $options "tolerations" (include "holdfast.serverTolerations" ($options.tolerations | default list) | fromYamlArray) -}}
  {{- $_ := set $options "affinity" (include "holdfast.serverAffinity" (dict "root" $root "options" $options "selector" $selector) | fromYaml) -}}
{{- end -}}

{{- /* A native sidecar starts before Holdfast, outlasts its shutdown, and lets a job complete. */ -}}
{{- $initContainers := $options.initContainers | default list -}}
{{- range $options.extraContainers -}}
  {{- $initContainers = append $initContainers (set . "restartPolicy" "Always") -}}
{{- end -}}

metadata:
  labels: {{- mergeOverwrite (dict) $values.commonLabels $options.podLabels $selector | toYaml | nindent 4 }}
  {{- /* A service mesh may put its proxy first. */ -}}
  {{- $annotations := dict "kubectl.kubernetes.io/default-container" "holdfast" -}}
  {{- if $isServer -}}
    {{- /* The cluster autoscaler would otherwise never remove a node with these pods. */ -}}
    {{- $scratch := ternary (list "tmp") (list "tmp" "upload-spool") (empty $spool) -}}
    {{- range $values.extraVolumes }}{{ if hasKey . "emptyDir" }}{{ $scratch = append $scratch .name }}{{ end }}{{ end -}}
    {{- $_ := set $annotations "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" (join "," $scratch) -}}
  {{- else if eq $component "maintenance" -}}
    {{- /* A restore can take hours, and an evicted job is not restarted. */ -}}
    {{- $_ := set $annotations "cluster-autoscaler.kubernetes.io/safe-to-evict" "false" -}}
    {{- $_ := set $annotations "karpenter.sh/do-not-disrupt" "true" -}}
  {{- end }}
  annotations: {{- mergeOverwrite $annotations $values.commonAnnotations $options.podAnnotations | toYaml | nindent 4 }}
spec:
  {{- /* The migration's hook runs before the chart's own service account exists. */}}
  {{- if not (and $isMigration $values.serviceAccount.create (include "holdfast.isMigrationHook" $root)) }}
  serviceAccountName: {{ include "holdfast.serviceAccountName" $root }}
  {{- end }}
  automountServiceAccountToken: {{ $values.serviceAccount.automountServiceAccountToken | default false }}
  enableServiceLinks: false
  securityContext: {{- toYaml $values.podSecurityContext | nindent 4 }}
  {{- with include "holdfast.imagePullSecrets" $root | fromYamlArray }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- range $field := list "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
  {{- with get $options $field }}
  {{ $field }}: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  {{- with $options.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- range . }}
    - {{- omit . "labelSelector" "matchLabelKeys" | toYaml | nindent 6 }}
      matchLabelKeys: [pod-template-hash]
      labelSelector:
        matchLabels: {{- toYaml $selector | nindent 10 }}
    {{- end }}
  {{- end }}
  {{- if eq $component "front" }}
  {{- /* After the drain, the process still has to deregister and close its database connections. */}}
  terminationGracePeriodSeconds: {{ max (add (include "holdfast.frontDrainSeconds" $root) 25) ($own.terminationGracePeriodSeconds | default 0) }}
  {{- else if $isServer }}
  terminationGracePeriodSeconds: {{ $own.terminationGracePeriodSeconds }}
  {{- else }}
  restartPolicy: Never
  {{- end }}
  {{- with $initContainers }}
  initContainers: {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: holdfast
      image: {{ include "holdfast.image" $root | quote }}
      imagePullPolicy: {{ $values.image.pullPolicy }}
      args: {{- toYaml .args | nindent 8 }}
      env:
        {{- if eq $component "worker" }}
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        {{- end }}
        {{- with $values.extraEnv }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- if $values.postgres.ca.existingSecret }}
        - name: PGSSLMODE
          value: verify-full
        {{- end }}
        {{- range $variable, $source := $files }}
        {{- if first $source }}
        - name: {{ $variable }}
          value: /etc/holdfast/{{ include "holdfast.fileName" $variable }}
        {{- end }}
        {{- end }}
        {{- range $key, $value := $settings }}
        - name: HOLDFAST_{{ regexReplaceAll "[.-]" $key "_" | upper }}
          value: {{ quote $value }}
        {{- end }}
      {{- with $values.extraEnvFrom }}
      envFrom: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {{- toYaml $values.securityContext | nindent 8 }}
      resources: {{- toYaml $resources | nindent 8 }}
      terminationMessagePolicy: FallbackToLogsOnError
      volumeMounts:
        - {name: secrets, mountPath: /etc/holdfast, readOnly: true}
        # `holdfast import -` copies its input here.
        - {name: tmp, mountPath: /tmp}
        {{- if $spool }}
        - {name: upload-spool, mountPath: /spool}
        {{- end }}
        {{- with $values.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- if $isServer }}
      ports:
        - {name: metrics, containerPort: 4441}
        {{- if eq $role "worker" }}
        - {name: link, containerPort: 4443}
        {{- else }}
        - {name: public, containerPort: 4440}
        {{- if $values.admin.expose }}
        - {name: admin, containerPort: 4442}
        {{- end }}
        {{- end }}
      {{- /* No startup probe: /live answers during a recovery, and while Postgres or the bucket is down. */}}
      livenessProbe:
        httpGet: {path: /live, port: metrics}
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: {path: /ready, port: metrics}
        periodSeconds: 5
        timeoutSeconds: 3
      {{- with $own.preStopSeconds }}
      lifecycle:
        preStop: {sleep: {seconds: {{ . }}}}
      {{- end }}
      {{- end }}
  volumes:
    - name: secrets
      projected:
        {{- /* Without an fsGroup, the files belong to root. OpenShift assigns one itself. */}}
        {{- if or ($values.podSecurityContext).fsGroup ($root.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
        defaultMode: 288 # 0440
        {{- else }}
        defaultMode: 292 # 0444
        {{- end }}
        sources:
          {{- range $variable, $source := $files }}
          {{- if first $source }}
          - secret:
              name: {{ first $source | quote }}
              items: [{key: {{ last $source | quote }}, path: {{ include "holdfast.fileName" $variable }}}]
          {{- end }}
          {{- end }}
    - {name: tmp, emptyDir: {}}
    {{- if $spool }}
    - {name: upload-spool, emptyDir: {sizeLimit: {{ quote $spoolBytes }}}}
    {{- end }}
    {{- with $values.extraVolumes }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}

{{/*
A pod's scheduling, metadata and container values, as YAML. Takes a list of the top-level values and the role's.
Maps are merged. A later list or string replaces an earlier one, unless it is empty.
*/}}
{{- define "holdfast.podOptions" -}}
{{- $options := dict "podLabels" (dict) "podAnnotations" (dict) -}}
{{- range . -}}
  {{- range $field, $value := pick . "podLabels" "podAnnotations" "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" "initContainers" "extraContainers" -}}
    {{- if $value }}{{ $_ := mergeOverwrite $options (dict $field (deepCopy $value)) }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- toYaml $options -}}
{{- end }}

{{/* HOLDFAST_STORE_URL_FILE becomes store-url. */}}
{{- define "holdfast.fileName" -}}
{{ . | trimPrefix "HOLDFAST_" | trimSuffix "_FILE" | lower | replace "_" "-" }}
{{- end }}
