# docs/kubernetes.md explains the installation.

# The image from `make release`, in your own registry. Repository and tag are required.
image:
  repository: ""
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

replicas: 2

# The content of pgproxy.yaml (docs/configuration-reference.md). Add `backends` or `failover.patroni`.
config:
  listen:
    address: "*:9999"
    # A whole number of s, m, min or h. The pods' grace period follows this value.
    drain: 30s
  # By default, pgproxy admits only its own pod's network. The chart cannot know the other nodes' networks, and leaves the
  # choice of clients and scrapers to the Service and your NetworkPolicy. To narrow that, list networks in place of `all`.
  auth:
    networks: [all]
  metrics:
    listen: "*:9719"
    networks: [all]
  monitor:
    user: pgproxy
    password_file: monitor.password
  failover:
    mode: external

# Files from existing Secrets, by file name. They appear in the directory of pgproxy.yaml, so `config` can refer to
# them by that name.
secretFiles:
  monitor.password: {name: pgproxy-monitor, key: password}

# Further files without secrets, such as hba.conf, by file name.
files: {}

service:
  type: ClusterIP
  port: 5432
  # This port exists only if config.listen.read_only is set.
  readOnlyPort: 5433
  # A cancel request must reach the pod that has the session.
  sessionAffinity: ClientIP
  annotations: {}

# The time for which a terminating pod still accepts clients, while Kubernetes removes it from the Service.
preStopSeconds: 5

disruptionBudget:
  enabled: true
  maxUnavailable: 1

resources:
  requests: {cpu: 250m, memory: 256Mi}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  # pgproxy reads the secret files through this group.
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
