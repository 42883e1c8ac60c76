{{/* The longer checks of validate.yaml. Each prints one error per line. */}}

{{/* The Ingress controller must use TLS to the front-ends exactly if they serve it. */}}
{{- define "holdfast.checkIngressBackend" -}}
{{- $values := .Values -}}
{{- $annotations := merge (dict) ($values.service.annotations | default dict) ($values.ingress.annotations | default dict) ($values.commonAnnotations | default dict) -}}
{{- $class := $values.ingress.className | default (get $annotations "kubernetes.io/ingress.class") -}}
{{- if $values.tls.existingSecret -}}
  {{- /* For each class, the annotations that configure TLS to the backend. The usual one comes first. */ -}}
  {{- $known := dict
        "traefik" (list "traefik.ingress.kubernetes.io/service.serverstransport" "traefik.ingress.kubernetes.io/service.serversscheme")
        "alb" (list "alb.ingress.kubernetes.io/backend-protocol")
        "azure-application-gateway" (list "appgw.ingress.kubernetes.io/backend-protocol")
        "contour" (list "projectcontour.io/upstream-protocol.tls" "projectcontour.io/upstream-protocol.h2")
        "gce" (list "cloud.google.com/app-protocols" "service.alpha.kubernetes.io/app-protocols")
        "kong" (list "konghq.com/protocol")
        "openshift-default" (list "route.openshift.io/termination") -}}
  {{- with $keys := get $known $class -}}
    {{- /* Some controllers read appProtocol instead. Traefik's problem is the certificate's name. */ -}}
    {{- $isConfigured := and (ne $class "traefik") (eq (lower ($values.service.appProtocol | default "")) "https") -}}
    {{- range $keys }}{{ $isConfigured = or $isConfigured (hasKey $annotations .) }}{{ end -}}
    {{- if not $isConfigured }}
tls.existingSecret makes the front-ends accept only TLS, which the ingress class {{ $class }} must be configured for: to give the Ingress its certificate, use ingress.tlsSecret instead. To encrypt the traffic behind it too, add {{ first $keys }} to {{ ternary "service" "ingress" (has $class (list "traefik" "contour" "gce" "kong")) }}.annotations{{ if eq $class "traefik" }}. If Traefik verifies no backend, add {{ last $keys }}: https there instead{{ end }}
    {{- end -}}
  {{- end -}}
{{- else -}}
  {{- $key := get (dict "traefik" "traefik.ingress.kubernetes.io/service.serversscheme" "nginx" "nginx.ingress.kubernetes.io/backend-protocol") $class -}}
  {{- /* Each controller reads its annotation from only one of the two objects. */ -}}
  {{- $read := ternary $values.service.annotations $values.ingress.annotations (eq $class "traefik") | default dict -}}
  {{- if eq (lower (get $read $key)) "https" }}
the annotation {{ $key }} makes the proxy use TLS, but the front-ends serve plain HTTP: remove it, or set tls.existingSecret
  {{- end -}}
{{- end -}}
{{- end }}

{{/* A Kubernetes quantity, such as 250m or 1Gi, as a number. Prints 0 for an unknown notation. */}}
{{- define "holdfast.quantity" -}}
{{- $unit := regexFind "[a-zA-Z]*$" (toString .) -}}
{{- $factors := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- mulf (trimSuffix $unit (toString .)) (get $factors $unit) -}}
{{- end }}

{{/* Helm merges resources with the defaults, so one changed number can contradict another. */}}
{{- define "holdfast.checkResources" -}}
{{- range $name, $resources := dict "front.resources" .Values.front.resources "worker.resources" .Values.worker.resources "jobResources" .Values.jobResources -}}
  {{- range $kind, $text := ($resources).limits -}}
    {{- $limit := include "holdfast.quantity" $text | float64 -}}
    {{- $request := get ($resources.requests | default dict) $kind -}}
    {{- if and $limit (eq $kind "memory") (lt $limit 1e6) }}
{{ $name }}.limits.memory is {{ $text }}, which is less than a megabyte: use the unit Mi or Gi
    {{- else if and $limit (gt (include "holdfast.quantity" $request | float64) $limit) }}
{{ $name }}.requests.{{ $kind }} ({{ $request }}) exceeds limits.{{ $kind }} ({{ $text }}): set both
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Checks what the values add to a pod. Takes the pod's spec. */}}
{{- define "holdfast.checkPod" -}}
{{- $holdfast := first .containers -}}
{{- $volumes := list -}}
{{- range .volumes -}}
  {{- if has .name $volumes }}
two volumes have the name {{ .name }}: rename the one in extraVolumes
  {{- end -}}
  {{- $volumes = append $volumes .name -}}
{{- end -}}

{{- $names := list -}}
{{- range $container := prepend (.initContainers | default list) $holdfast -}}
  {{- if has .name $names }}
two containers have the name {{ .name }}: rename the one in initContainers or extraContainers
  {{- end -}}
  {{- $names = append $names .name -}}
  {{- $paths := list -}}
  {{- range .volumeMounts -}}
    {{- if not (has .name $volumes) }}
the container {{ $container.name }} mounts the unknown volume {{ .name }}: add it to extraVolumes
    {{- else if has .mountPath $paths }}
the container {{ $container.name }} mounts two volumes at {{ .mountPath }}: choose another mountPath for {{ .name }}
    {{- end -}}
    {{- $paths = append $paths .mountPath -}}
  {{- end -}}
{{- end -}}
{{- range .initContainers -}}
  {{- if and (ne (.restartPolicy | default "") "Always") (or .ports .startupProbe .readinessProbe .livenessProbe) }}
the init container {{ .name }} has a port or a probe, but Holdfast would wait for it to exit: move it to extraContainers
  {{- end -}}
{{- end -}}

{{- $variables := dict -}}
{{- range $holdfast.env }}{{ $_ := set $variables .name true }}{{ end -}}
{{- range $name, $_ := $variables -}}
  {{- if and (hasPrefix "HOLDFAST_" $name) (hasKey $variables (printf "%s_FILE" $name)) }}
{{ $name }} conflicts with {{ $name }}_FILE, which an existingSecret value sets: remove it from extraEnv
  {{- end -}}
{{- end -}}

{{- $security := mergeOverwrite (dict) (.securityContext | default dict) ($holdfast.securityContext | default dict) -}}
{{- if and $security.runAsNonRoot (eq (toString $security.runAsUser) "0") }}
runAsUser 0 contradicts runAsNonRoot: choose another user, or set runAsUser to null to let the platform choose
{{- end -}}
{{- end }}

{{/* A pod would wait for a missing Secret until Helm times out. */}}
{{- define "holdfast.checkSecrets" -}}
{{- $values := .Values -}}
{{- $secrets := lookup "v1" "Secret" .Release.Namespace "" -}}
{{- /* Offline, lookup returns no list. */ -}}
{{- if hasKey $secrets "items" -}}
  {{- $data := dict -}}
  {{- range $secrets.items }}{{ $_ := set $data .metadata.name (.data | default dict) }}{{ end -}}

  {{- /* Any kind of object may create a Secret that it names. Only a hook does so before the migration's hook. */ -}}
  {{- $supplied := "" -}}
  {{- $suppliedByHooks := "" -}}
  {{- range include "holdfast.extraObjects" . | fromJsonArray -}}
    {{- $supplied = print $supplied (toJson .) -}}
    {{- if contains (ternary "pre-install" "pre-upgrade" $.Release.IsInstall) (dig "metadata" "annotations" "helm.sh/hook" "" .) -}}
      {{- $suppliedByHooks = print $suppliedByHooks (toJson .) -}}
    {{- end -}}
  {{- end -}}

  {{- $usesKeyId := not (or (hasPrefix "gs://" $values.settings.bucket.url) (hasKey (include "holdfast.flatten" (list $values.settings $values.front.settings $values.worker.settings) | fromYaml) "bucket.key-id")) -}}
  {{- $hasMigrationHook := and (include "holdfast.migrates" .) (include "holdfast.isMigrationHook" .) -}}
  {{- range $name, $source := dict "hostKey" $values.hostKey "postgres" $values.postgres "postgres.ca" $values.postgres.ca "bucket" $values.bucket "bucket.ca" $values.bucket.ca "stripe" $values.stripe "wallet" $values.wallet "mail" $values.mail "mail.ca" $values.mail.ca "turn" $values.turn -}}
    {{- $secret := $source.existingSecret -}}
    {{- $isNeededByHook := and $hasMigrationHook (hasPrefix "postgres" $name) -}}
    {{- if and $secret (not (contains (toJson $secret) (ternary $suppliedByHooks $supplied (not (empty $isNeededByHook))))) -}}
      {{- range $key := compact (list $source.key $source.secretKey $source.webhookSecretKey (ternary $source.keyIdKey "" $usesKeyId)) -}}
        {{- if not (dig $secret $key "" $data) }}
{{ $name }}.existingSecret: namespace {{ $.Release.Namespace }} has no Secret {{ quote $secret }} with the key {{ quote $key }}: create it first
          {{- if not $isNeededByHook -}}
            , or set checkSecrets=false if it arrives with the release
          {{- else if $.Release.IsInstall -}}
            , or set migration.preInstallHook=false and checkSecrets=false if it arrives with the release
          {{- end -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}
