---
- name: Install PostgreSQL
  ansible.builtin.apt:
    name: "{{ pgproxy_server_packages }}"
    cache_valid_time: 86400
  when: not pgproxy_witness | default(false) | bool

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ pgproxy_package_file }}"
    dest: /var/cache/pgproxy.deb
    mode: "0644"
  when: pgproxy_package_file | length > 0
  register: pgproxy_copy

- name: Install pgproxy from the file
  ansible.builtin.apt:
    deb: /var/cache/pgproxy.deb
  when: pgproxy_package_file | length > 0 and not (ansible_check_mode and pgproxy_copy is changed)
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
  when: pgproxy_package_file | length == 0 and not (ansible_check_mode and pgproxy_source is changed)
  register: pgproxy_from_apt

- name: Note whether the package changes
  ansible.builtin.set_fact:
    pgproxy_install_needed: "{{ pgproxy_copy.changed or pgproxy_from_file.changed or pgproxy_source.changed or pgproxy_from_apt.changed }}"
