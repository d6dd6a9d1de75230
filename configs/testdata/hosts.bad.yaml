name: h1
backends:
  - name: db
    storage: drbd
    address: "10.77.0.10:5432"
    weight: -1
    hosts:
      - {agent: h1, address: "10.77.0.11"}
      - {address: "10.77.0.12:5432"}
      - {agent: h3, adress: "10.77.0.13:5432"}
  - {name: h1, address: "10.77.0.12:5432"}
  - {agent: h5, hosts: [{agent: h6, address: "10.77.0.16:5432"}, {agent: h6, address: "10.77.0.17:5432"}]}
