# Instructions: docs/operations/kubernetes.md. Complete examples: examples/.
# The chart creates no Secrets. Changes to a mounted Secret apply without a restart, except for
# stripe, wallet, mail and turn.

image:
  # Required, without a tag. Build it from docker/Dockerfile and push it to your registry.
  repository: ""
  # Defaults to the chart's appVersion. May end in @sha256:...
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Values that a parent chart shares with its subcharts. The chart ignores all others.
# It also accepts a top-level `enabled`, for the `condition` of the parent's dependency.
global:
  # Replaces the registry in image.repository, or is prepended if that has none.
  imageRegistry: ""
  # Added to imagePullSecrets. Each entry is a name or {name: ...}.
  imagePullSecrets: []

# Refuses a Secret that neither exists nor is named in extraObjects. Turn this off if a parent chart
# or an operator creates the Secrets with the release, and see migration.preInstallHook.
checkSecrets: true

hostKey:
  # Required. The host's identity: never replace it, and keep a copy outside the cluster.
  existingSecret: ""
  key: host.key

postgres:
  # Required. Holds a libpq connection string.
  existingSecret: ""
  key: uri
  # A CA bundle. Makes sslmode=verify-full the default; the connection string can override it.
  ca:
    existingSecret: ""
    key: ca.crt
  # Connections that Postgres allows this release. Installation fails if the pods could need more.
  maxConnections: 97

bucket:
  # Static credentials. Leave empty to use the service account's cloud identity.
  existingSecret: ""
  # The S3 access key id or the Azure account. Unused for gs:// or if settings.bucket.key-id is set.
  keyIdKey: key-id
  # The S3 secret key, the Azure access key or the Google service account's JSON key.
  secretKey: secret
  # A CA bundle to trust in addition to the public ones.
  ca:
    existingSecret: ""
    key: ca.crt

# Card payments (docs/operations/billing.md). Needs settings.billing.price-per-gb.
stripe:
  # Mounted in the front-ends and the workers.
  existingSecret: ""
  # Its keys for the API key and for the webhook endpoint's signing secret.
  secretKey: secret-key
  webhookSecretKey: webhook-secret

# Wallet payments (docs/operations/wallet.md). Needs settings.wallet.address and settings.billing.price-per-gb.
wallet:
  # Holds the JSON-RPC URL of a node of the chain. Mounted in the front-ends and the workers.
  existingSecret: ""
  key: rpc-url

# Email reminders. Needs settings.mail.from.
mail:
  # Holds the SMTP URL, such as smtps://user:password@smtp.example.com.
  existingSecret: ""
  key: url
  # A CA bundle to trust in addition to the public ones.
  ca:
    existingSecret: ""
    key: ca.crt

# TURN credentials for the relay mailbox (docs/operations/mailbox.md). Needs settings.mailbox.turn-urls.
turn:
  # Holds coturn's static-auth-secret. Not mounted in the workers.
  existingSecret: ""
  key: secret

# Server settings, nested as in the TOML file (docs/reference/settings.md). A change replaces the pods.
settings:
  bucket:
    # Required: s3://bucket/prefix, gs://bucket/prefix or az://container/prefix.
    url: ""
  hosting:
    enabled: true
    # The email address that the home page and refusals give to users.
    contact: null
    # The public address, for Stripe and mail. Defaults to https://<ingress.host or httpRoute.host>.
    url: null
  billing:
    # US dollars per GB for 30 days, such as "0.10". Gives every subscription a prepaid balance.
    price-per-gb: null
    # US dollars. Defaults to 5.
    min-payment: null
  free-tier:
    # Needs a price. The other limits, such as account-size, also go here.
    enabled: null
  stripe:
    # The login page of Stripe's customer portal, where payers cancel a monthly payment.
    manage-url: null
    # A product tax code, which turns on Stripe Tax with inclusive prices.
    tax-code: null
  wallet:
    # The address that receives USDC. No other host may use it. Quote it: YAML can read 0x... as a number.
    address: null
    # Defaults to Base (8453). Base Sepolia is 84532. Any other chain also needs chain-name and token.
    chain-id: null
  mail:
    # Such as "Example Hosting <hosting@example.com>".
    from: null
  limits:
    # A stopping front-end closes its sockets gradually within this time. Workers ignore it.
    # Each front-end adds this time and front.preStopSeconds to a rollout: see Helm's --timeout.
    drain-timeout: 30s
  log:
    format: json
  # proxy:
  #   addresses: [10.42.0.0/16]  # the proxy's pods; required with an Ingress or an HTTPRoute
  # tracing:
  #   otlp-endpoint: http://otel-collector.monitoring:4317

# TLS on the front-ends' public port, from a kubernetes.io/tls Secret. For the certificate of an
# Ingress, use ingress.tlsSecret instead.
tls:
  existingSecret: ""

# "[::]" accepts IPv4 and IPv6. Use 0.0.0.0 on nodes booted with ipv6.disable=1.
listenAddress: "[::]"

front:
  # Ignored with autoscaling.
  replicas: 2
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 4
    # Relative to resources.requests.cpu.
    targetCPUUtilizationPercentage: 70
    # A custom pod metric with the fraction of limits.sockets in use (docs/operations/kubernetes.md).
    # Without one, the autoscaler never removes a pod, and does not add one for idle sockets.
    socketMetric: ""
    targetSocketUtilizationPercentage: 70
    # Removing a pod makes its devices reconnect, so scale down slowly. scaleDown needs socketMetric.
    behavior: &behavior
      scaleDown:
        stabilizationWindowSeconds: 600
        policies: [{type: Pods, value: 1, periodSeconds: 120}]
  # Overrides `settings` for this role.
  settings: {}
  # Caches and connection limits are sized from the memory limit. Allow at least 256Mi.
  resources:
    requests: {cpu: 250m, memory: 512Mi}
    limits: {memory: 512Mi}
  # Time for load balancers to stop sending new connections before SIGTERM.
  preStopSeconds: 10
  # A minimum. The chart always allows preStopSeconds + settings.limits.drain-timeout + 25 s.
  terminationGracePeriodSeconds: null
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1
  # A role's pods prefer separate zones and nodes. Constraints here, or affinity.podAntiAffinity,
  # replace that rule. The chart adds the label selector. List zones only if all nodes have that label.
  topologySpreadConstraints: []
  # These maps are merged into the top-level values of the same names. The lists and the string
  # replace the top-level values, unless they are empty.
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  affinity: {}
  tolerations: []
  priorityClassName: ""
  initContainers: []
  extraContainers: []

worker:
  replicas: 2
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 4
    targetCPUUtilizationPercentage: 70
    socketMetric: ""
    targetSocketUtilizationPercentage: 70
    behavior: *behavior
  settings: {}
  # Do not set a CPU limit below 250m: a starved worker disconnects devices when many connect at once.
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 1Gi}
  # The emptyDir in which uploads wait, with 5Mi for each. With 0, uploads wait in memory.
  # A worker requests this much ephemeral storage. Its limit is 1Gi more, plus the sizeLimit of each
  # emptyDir in extraVolumes. If you set that limit yourself, the spool takes at most half of it.
  spoolSize: 4Gi
  # A worker hands its shards over at once, but the last one first flushes them to the bucket.
  terminationGracePeriodSeconds: 120
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1
  topologySpreadConstraints: []
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  affinity: {}
  tolerations: []
  priorityClassName: ""
  initContainers: []
  extraContainers: []

# Runs `holdfast migrate` before each install and upgrade.
migration:
  # Fixed by the first migration, which defaults to 64. Plan for at least four per worker.
  shards: null
  # How long to wait for Postgres. Keep it below Helm's --timeout.
  wait: 3m
  # With false, the first migration is an ordinary Job, so that its Secrets, its database and its
  # service account can arrive with the release. The pods restart until it has completed.
  preInstallHook: true

# For commands that need a stopped cluster.
maintenance:
  # Removes the front-ends and workers.
  enabled: false
  # Then migrates and runs this command once, such as [restore] or [verify, --repair].
  # The job has no deadline. Set Helm's --timeout above the time that the command needs.
  command: []

# The migration, maintenance and test pods. These values work like those of `front`.
jobs:
  topologySpreadConstraints: []
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  affinity: {}
  tolerations: []
  priorityClassName: ""
  initContainers: []
  extraContainers: []
# The resources of those pods.
jobResources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}

service:
  type: ClusterIP
  port: 4440
  # Some Gateways pass WebSockets only if this is kubernetes.io/ws.
  appProtocol: ""
  # For dual stack, set PreferDualStack or RequireDualStack. Both also apply to the admin Service.
  ipFamilyPolicy: ""
  ipFamilies: []
  labels: {}
  annotations: {}
  # For NodePort and LoadBalancer. Local preserves client addresses, which rate limits depend on.
  externalTrafficPolicy: Local

ingress:
  enabled: false
  className: ""
  host: ""
  # Devices require TLS. Leave empty if the controller or load balancer has the certificate.
  tlsSecret: ""
  # The server pings a WebSocket after 35 s of silence, so idle timeouts must be at least 60 s.
  annotations:
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "3600"
    haproxy.org/timeout-tunnel: 1h

# An alternative to the Ingress. Needs Gateway API 1.2 or later.
httpRoute:
  enabled: false
  # The Gateway's HTTPS listener, such as [{name: public, namespace: gateway, sectionName: https}].
  parentRefs: []
  host: ""
  # 0s disables the limit, which would interrupt file transfers and, in some Gateways, WebSockets.
  # Use "" if the Gateway does not support timeouts on routes.
  requestTimeout: 0s
  annotations: {}

admin:
  # Serves the admin API (plain HTTP with a bearer token) through a ClusterIP Service.
  # `kubectl exec` and `kubectl port-forward` work without this.
  expose: false

# Restricts incoming traffic. Only front-ends and the test pod can reach workers.
networkPolicy:
  enabled: true
  # Lists of NetworkPolicy peers. An empty list allows every source.
  publicFrom: []
  metricsFrom: [{namespaceSelector: {}}]
  adminFrom: [{podSelector: {}}]
  # More rules for both roles, such as [{ports: [{port: 15008}]}] for a service mesh's own port.
  extraIngress: []

# Needs the Prometheus Operator. The labels must match your Prometheus' selectors.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 15s
prometheusRule:
  enabled: false
  labels: {}
  # Added to every alert.
  alertLabels: {}
  # Names of alerts to omit.
  disabled: []
  # Where you publish docs/operations/runbooks.md.
  runbookUrl: ""

# ConfigMaps for Grafana's dashboard sidecar. One release per Grafana is enough.
# The health panels need each release's rules, which prometheusRule installs.
dashboards:
  enabled: false
  labels:
    grafana_dashboard: "1"
  annotations: {}

serviceAccount:
  create: true
  # Defaults to the release's full name.
  name: ""
  # Holdfast does not use the Kubernetes API, but some sidecars and service meshes need the token.
  automountServiceAccountToken: false
  # For example eks.amazonaws.com/role-arn or iam.gke.io/gcp-service-account.
  annotations: {}

# The following apply to all pods.
podLabels: {}
podAnnotations: {}
# On OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  # Secrets are mounted with mode 0440 and this group, or with 0444 if there is none.
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
nodeSelector: {}
affinity: {}
# Front-ends and workers also tolerate node.kubernetes.io/unreachable and not-ready for 20 s, after
# which Kubernetes replaces them. An entry with one of those keys overrides the chart's.
tolerations: []
priorityClassName: ""
initContainers: []
# Sidecars, such as a database proxy. They start after initContainers and before Holdfast, and stop
# after Holdfast, also in the jobs.
extraContainers: []
# The migration gets these too, so the Secrets and ConfigMaps they name must exist before installation.
extraEnv: []
# The variables that the chart sets override those from these sources.
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

# Added to every object and pod, and never to a selector. A change replaces the pods.
commonLabels: {}
commonAnnotations: {}

# More objects to install. Each entry is a map or a string, and is rendered as a template.
# They may provide the Secrets. For those of `postgres`, also set migration.preInstallHook to false.
extraObjects: []

fullnameOverride: ""
