---
- name: Set up a pgproxy cluster
  hosts: pgproxy
  become: true
  any_errors_fatal: true
  roles: [pgproxy]
