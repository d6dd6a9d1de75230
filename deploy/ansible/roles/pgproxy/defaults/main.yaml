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

# The major version of PostgreSQL. By default, it is that of the cluster. A new cluster gets the version that its hosts
# have already, or else the distribution's.
pgproxy_postgresql_version: "{{ pgproxy_found_version }}"

# The packages of PostgreSQL and of your extensions. The role installs them, but never updates them.
pgproxy_server_packages: ["postgresql-{{ pgproxy_postgresql_version }}"]

# pgproxy comes from this deb on the control node, or from the newest one of several that fileglob has found. If the
# variable is empty, it comes from apt.
pgproxy_package_file: ""

# The URL of a signed repository to add to apt, and the file with its public key on the control node.
pgproxy_repository: ""
pgproxy_repository_key: pgproxy.asc

# The version to install from apt. If it is empty, the installed version stays.
pgproxy_version: ""

# Keys of the shared configuration, as for pgproxy config apply. With null, the role leaves it alone.
# Clients and scrapers outside the hosts' networks need auth.networks and metrics.networks, as in inventory.yaml.
pgproxy_settings: null

# With true, the role removes the keys that pgproxy_settings lacks, including those from pgproxy config set.
pgproxy_remove_other_settings: false

# How long a host waits for the others, and for a complete cluster.
pgproxy_wait: 10m
