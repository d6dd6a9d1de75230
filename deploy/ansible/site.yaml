---
- name: Set up a pgproxy cluster
  hosts: pgproxy
  become: true
  roles: [pgproxy]
