config:
  listen: {address: "*:6432", drain: 2min}
  auth: {hba_file: hba.conf}
  balance: {mode: off, cache_size: 33554432}
files:
  hba.conf: |
    host all "app" all scram-sha-256
imagePullSecrets: [{name: registry}]
nodeSelector: {pool: database}
tolerations: [{operator: Exists}]
service:
  annotations: {example.com/owner: database}
