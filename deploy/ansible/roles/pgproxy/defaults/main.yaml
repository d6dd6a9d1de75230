---
# The inventory group with all hosts of the cluster. Its first server becomes the primary, unless another has data.
pgproxy_group: pgproxy

# The output of pgproxy keygen. It is required.
pgproxy_secret: ""

# The virtual IP, such as 10.77.0.100/24, and further options of pgproxy form. They apply only to a new cluster.
pgproxy_vip: ""
pgproxy_form_options: []

# These two belong to each host in the inventory, and have no default here:
#   pgproxy_address   the IP address at which the other hosts reach it, if that is not ansible_host
#   pgproxy_witness   true for a host without a server

# The packages of PostgreSQL and of your extensions. The role installs them, but never updates them.
pgproxy_server_packages: [postgresql-15]

# pgproxy comes from this deb on the control node. If that is empty, it comes from apt.
pgproxy_package_file: ""

# The URL of a signed repository to add to apt, and the file with its public key on the control node.
pgproxy_repository: ""
pgproxy_repository_key: pgproxy.asc

# The version to install from apt. If it is empty, the installed version stays.
pgproxy_version: ""

# The whole shared configuration, as for pgproxy config apply. With null, the role leaves it alone.
pgproxy_settings: null

# The networks of the clients and of the monitoring, other than those of the hosts. They become the shared keys
# auth.networks and metrics.networks. With null, the role sets none.
pgproxy_client_networks: null
pgproxy_metrics_networks: null

# How long a host waits for the others, and for a complete cluster.
pgproxy_wait: 10m
