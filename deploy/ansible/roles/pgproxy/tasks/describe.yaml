---
- name: Read the installed version
  ansible.builtin.command: pgproxy version
  check_mode: false
  register: pgproxy_installed
  changed_when: false

# The exit status is 1 if the cluster has a problem, and 2 if the member is down or has no majority.
- name: Check whether the member responds
  ansible.builtin.command: pgproxy status --cluster main
  check_mode: false
  register: pgproxy_own_status
  changed_when: false
  failed_when: false

- name: Note the result
  ansible.builtin.set_fact:
    pgproxy_host:
      name: "{{ inventory_hostname }}"
      address: "{{ pgproxy_address | default(ansible_host) | default(inventory_hostname) }}"
      version: "{{ pgproxy_installed.stdout.split()[1].rstrip(',') }}"
      silent: "{{ pgproxy_own_status.rc > 1 }}"
      formed: "{{ not pgproxy_form.failed }}"
  when: pgproxy_own_status.rc <= 1 or pgproxy_form is not failed
