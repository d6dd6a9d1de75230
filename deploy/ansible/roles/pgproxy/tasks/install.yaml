---
- name: Install PostgreSQL
  ansible.builtin.import_tasks: postgresql.yaml
  when: not pgproxy_witness | default(false) | bool

- name: Copy the newest package
  when: pgproxy_package_file | length > 0
  vars:
    # lookup joins several files with commas, and query returns a list.
    pgproxy_files: "{{ ([pgproxy_package_file] | flatten | join(',') | replace('.deb,', '.deb\n')).splitlines() }}"
    pgproxy_names: "{{ pgproxy_files | map('basename') | list }}"
  block:
    - name: Sort the packages by version
      ansible.builtin.command:
        cmd: sort -t _ -k 2,2V
        stdin: "{{ pgproxy_names | join('\n') }}"
      check_mode: false
      register: pgproxy_sorted
      changed_when: false

    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ pgproxy_files[pgproxy_names.index(pgproxy_sorted.stdout_lines[-1])] }}"
        dest: /var/cache/pgproxy.deb
        mode: "0644"
      register: pgproxy_copy

- name: Install pgproxy from the file
  ansible.builtin.apt:
    deb: /var/cache/pgproxy.deb
  when: pgproxy_package_file | length > 0 and not (pgproxy_check_mode and pgproxy_copy is changed)
  register: pgproxy_from_file

- name: Install the key of the repository
  ansible.builtin.copy:
    src: "{{ pgproxy_repository_key }}"
    dest: /etc/apt/keyrings/
    mode: "0644"
  when: pgproxy_repository | length > 0

- name: Add the repository
  ansible.builtin.copy:
    content: "deb [signed-by=/etc/apt/keyrings/{{ pgproxy_repository_key | basename }}] {{ pgproxy_repository }}/apt ./\n"
    dest: /etc/apt/sources.list.d/pgproxy.list
    mode: "0644"
  when: pgproxy_repository | length > 0
  register: pgproxy_source

- name: Install pgproxy from apt
  ansible.builtin.apt:
    name: "pgproxy{{ '=' ~ pgproxy_version if pgproxy_version else '' }}"
    update_cache: true
  when: pgproxy_package_file | length == 0 and not (pgproxy_check_mode and pgproxy_source is changed)
  register: pgproxy_from_apt

- name: Note whether the package changes
  ansible.builtin.set_fact:
    pgproxy_install_needed: "{{ pgproxy_copy.changed or pgproxy_from_file.changed or pgproxy_source.changed or pgproxy_from_apt.changed }}"
