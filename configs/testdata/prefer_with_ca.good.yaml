backend_tls:
  ca_file: ca.crt
backends:
  - {name: h1, address: "h1:5432"}
