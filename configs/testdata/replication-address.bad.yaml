name: h1
backends:
  - {name: h1, address: "10.77.0.11:5432", replication_address: "10.78.0.11:5432"}
  - {name: h2, address: "10.77.0.12:5432", replication_address: "10.78.0.11:5432"}
  - {name: h3, address: "10.77.0.13:5432", replication_address: "10.77.0.11:5432"}
  - {name: h4, address: "10.77.0.14:5432", replication_address: "10.78.0.14"}
