---
- name: Write the secret
  ansible.builtin.copy:
    content: "{{ pgproxy_secret }}\n"
    dest: /etc/pgproxy/form.secret
    mode: "0600"
  no_log: true
  register: pgproxy_secret_file

- name: Run pgproxy form
  ansible.builtin.command:
    argv: "{{ pgproxy_command.split() + pgproxy_form_options }}"
  vars:
    pgproxy_command: >-
      pgproxy form --secret-file /etc/pgproxy/form.secret --wait {{ pgproxy_wait }} --yes -o json
      {{ '--dry-run' if ansible_check_mode else '' }} {{ '--vip ' ~ pgproxy_vip if pgproxy_vip else '' }}
      {% for host in groups[pgproxy_group] | map('extract', hostvars) %}
      {{ '--witness' if host.pgproxy_witness | default(false) | bool else '' }}
      {{ host.pgproxy_address | default(host.ansible_host) | default(host.inventory_hostname) }}
      {% endfor %}
  when: not (ansible_check_mode and pgproxy_secret_file is changed)
  check_mode: false
  register: pgproxy_form
  changed_when: pgproxy_form.stdout is search('"(changed|would_change)":true')
