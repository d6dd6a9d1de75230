name: h1
backends: [{name: h1, address: "10.77.0.11:5432"}]
watchdog:
  listen: "10.77.0.11:9000"
  secret_file: secret
  members:
    - {name: h1, address: "10.77.0.11:9000", other_addresses: ["10.79.0.11:9000"]}
    - {name: h2, address: "10.77.0.12:9000", other_addresses: ["10.79.0.11:9000"]}
    - {name: h3, address: "10.77.0.13:9000", other_addresses: ["10.79.0.13"]}
