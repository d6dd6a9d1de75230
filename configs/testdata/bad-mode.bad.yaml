listen: {tls: {mode: "on"}}
backend_tls: {mode: verify}
pool: {mode: statement}
balance: {mode: random, consistency: strong, transactions: standby}
failover: {mode: auto}
log: {level: trace, format: xml}
backends:
  - {name: h1, address: "10.77.0.11:5432"}
