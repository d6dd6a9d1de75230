---
- name: Remove the secret that the role of release 1.5.0 has left
  ansible.builtin.file:
    path: /etc/pgproxy/form.secret
    state: absent

# Whoever has the secret can join the cluster, so a host has it only in memory, and only while pgproxy form runs.
- name: Use the secret
  check_mode: false
  block:
    - name: Write the secret
      ansible.builtin.copy:
        content: "{{ pgproxy_secret }}\n"
        dest: /run/pgproxy-form.secret
        mode: "0600"
      no_log: true
      changed_when: false

    - name: Run pgproxy form
      ansible.builtin.command:
        argv: "{{ pgproxy_command.split() + pgproxy_form_options }}"
      vars:
        pgproxy_command: >-
          pgproxy form --secret-file /run/pgproxy-form.secret --wait {{ pgproxy_wait }} --yes -o json
          {{ '--dry-run' if pgproxy_check_mode else '' }} {{ '--vip ' ~ pgproxy_vip if pgproxy_vip else '' }}
          {% for host in groups[pgproxy_group] | map('extract', hostvars) %}
          {{ '--witness' if host.pgproxy_witness | default(false) | bool else '' }}
          {{ host.pgproxy_address | default(host.ansible_host) | default(host.inventory_hostname) }}
          {% endfor %}
      register: pgproxy_form
      ignore_errors: true # The host fails after the settings are applied, because they may be the cause.
      changed_when: pgproxy_form.stdout is search('"(changed|would_change)":true')
  always:
    - name: Remove the secret
      ansible.builtin.file:
        path: /run/pgproxy-form.secret
        state: absent
      changed_when: false
