# Google Cloud SQL through its proxy, which runs as a sidecar in every pod, and a Google Cloud
# Storage bucket. Both use Workload Identity. The migration needs that identity too, so create the
# service account before the release:
#
#   kubectl create serviceaccount holdfast
#   kubectl annotate serviceaccount holdfast iam.gke.io/gcp-service-account=holdfast@example.iam.gserviceaccount.com
image:
  repository: europe-docker.pkg.dev/example/images/holdfast
hostKey:
  existingSecret: holdfast-host-key
postgres:
  # Holds postgres://holdfast:PASSWORD@127.0.0.1/holdfast?sslmode=disable. The proxy encrypts.
  existingSecret: holdfast-postgres
serviceAccount:
  create: false
  name: holdfast
settings:
  bucket:
    url: gs://example/holdfast
extraContainers:
  - name: cloud-sql-proxy
    image: gcr.io/cloud-sql-connectors/cloud-sql-proxy:2.18.0
    args: [--private-ip, --health-check, --http-address=0.0.0.0, "example:europe-west3:holdfast"]
    # Holdfast starts once this probe passes.
    startupProbe:
      httpGet: {path: /startup, port: 9090}
      periodSeconds: 1
      failureThreshold: 60
    resources:
      requests: {cpu: 100m, memory: 128Mi}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: {drop: [ALL]}
