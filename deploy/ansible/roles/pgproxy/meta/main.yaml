---
galaxy_info:
  role_name: pgproxy
  namespace: pgproxy
  author: The pgproxy authors
  description: Installs pgproxy and PostgreSQL, forms a cluster, and keeps it up to date.
  license: PostgreSQL
  min_ansible_version: "2.14"
  platforms:
    - {name: Debian, versions: [all]}
