# pgproxy in front of Patroni (docs/patroni.md). Replace patroni-api with a Service that leads to the REST API of all
# members. pgproxy learns the members' own addresses from Patroni.
config:
  failover:
    mode: patroni
    patroni:
      urls: ["http://patroni-api:8008"]
