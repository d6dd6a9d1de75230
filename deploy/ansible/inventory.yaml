---
pgproxy:
  hosts:
    h1: {ansible_host: 10.77.0.11}
    h2: {ansible_host: 10.77.0.12}
    h3: {ansible_host: 10.77.0.13} # A host without a server also has pgproxy_witness: true.
  vars:
    pgproxy_vip: 10.77.0.100/24
    pgproxy_secret: "{{ lookup('file', 'form.secret') }}" # or a value from Ansible Vault
    pgproxy_package_file: "{{ lookup('fileglob', 'pgproxy_*_amd64.deb') }}"
    pgproxy_settings:
      auth: {networks: [10.77.0.0/24]} # your clients
      metrics: {networks: [10.77.0.0/24]} # your monitoring
      postgresql: {work_mem: 16MB}
