# pgproxy in front of a CloudNativePG cluster in the same namespace (docs/cloud.md). Replace cluster-example with the
# name of the cluster. If it has only one instance, remove the backend ro.
config:
  backends:
    - {name: rw, address: "cluster-example-rw:5432"}
    - {name: ro, address: "cluster-example-ro:5432"}
  backend_tls:
    mode: verify-full
    ca_file: server-ca.crt
secretFiles:
  server-ca.crt: {name: cluster-example-ca, key: ca.crt}
