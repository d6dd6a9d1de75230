---
# This also asks the hosts outside --limit, because the play may have only a new host.
- name: Ask the hosts for their version of PostgreSQL
  ansible.builtin.shell:
    cmd: >-
      if [ -e /etc/pgproxy/pgproxy.yaml ]; then echo member; pgproxy server layout; else ls -d /etc/postgresql/*/*/; fi
  delegate_to: "{{ item }}"
  loop: "{{ groups[pgproxy_group] }}"
  ignore_unreachable: true
  check_mode: false
  register: pgproxy_asked
  changed_when: false
  failed_when: false

# A member keeps its own version, which differs from the others during a major upgrade.
- name: Note the versions
  ansible.builtin.set_fact:
    pgproxy_found_version: >-
      {{ pgproxy_own | first if pgproxy_own else pgproxy_members | map('int') | max if pgproxy_members
      else pgproxy_servers | first if pgproxy_new and pgproxy_servers | length == 1 else '' }}
    pgproxy_from_scratch: "{{ pgproxy_new and not pgproxy_servers }}"
  vars:
    pgproxy_answers: "{{ pgproxy_asked.results | selectattr('stdout', 'defined') | list }}"
    pgproxy_text: "{{ pgproxy_answers | map(attribute='stdout') | join(' ') }}"
    pgproxy_own: >-
      {{ pgproxy_answers | selectattr('item', '==', inventory_hostname) | map(attribute='stdout') | join | regex_findall('PG_VERSION=([0-9]+)') }}
    pgproxy_members: "{{ pgproxy_text | regex_findall('PG_VERSION=([0-9]+)') }}"
    pgproxy_servers: "{{ pgproxy_text | regex_findall('/postgresql/([0-9]+)/') | unique | list }}"
    pgproxy_new: "{{ 'member' not in pgproxy_text.split() and not pgproxy_asked.results | selectattr('unreachable', 'defined') | list }}"

- name: Use the distribution's version
  when: pgproxy_from_scratch and not pgproxy_postgresql_version
  block:
    - name: Update the list of packages
      ansible.builtin.apt:
        cache_valid_time: 86400
      changed_when: false

    # The package postgresql itself would bring a second server with the next release of the distribution.
    - name: Read the distribution's version
      ansible.builtin.command: apt-cache depends postgresql
      check_mode: false
      register: pgproxy_depends
      changed_when: false

    - name: Note the distribution's version
      ansible.builtin.set_fact:
        pgproxy_found_version: "{{ pgproxy_depends.stdout | regex_findall('postgresql-([0-9]+)') | first | default('') }}"

- name: Check the version
  ansible.builtin.assert:
    that: pgproxy_postgresql_version | string | length > 0
    fail_msg: >-
      The version of PostgreSQL is unknown, because no member with a server responds, or the hosts of a new cluster have
      several versions. Make all hosts reachable, or set pgproxy_postgresql_version.
    quiet: true

- name: Install the packages of PostgreSQL
  ansible.builtin.apt:
    name: "{{ pgproxy_server_packages }}"
    cache_valid_time: 86400
