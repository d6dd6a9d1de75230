name: h1
backends:
  - {name: h1, address: "10.77.0.11:5432"}
watchdog:
  listen: "10.77.0.11:9000"
  secret_file: /etc/pgproxy/secret
  members: [{name: h1, address: "10.77.0.11:9000"}, {name: h2, address: "10.77.0.12:9000"}]
  two_hosts: fence
  fence:
    devices:
      - member: h1
        agent: fence_ipmilan
        options: [action=reboot]
      - member: h3
        agent: /usr/sbin/fence_ipmilan
        options: [password=secret]
