---
# The detour through JSON decrypts the values from Ansible Vault, and avoids YAML's anchors.
- name: Apply the shared configuration
  ansible.builtin.command:
    cmd: >-
      pgproxy config apply - -o json {{ '' if pgproxy_remove_other_settings | bool else '--merge' }}
      {{ '--dry-run' if pgproxy_check_mode else '' }}
    stdin: "{{ pgproxy_settings | to_json | from_json | to_nice_yaml(width=65536) }}"
  delegate_to: "{{ pgproxy_contact }}"
  when: pgproxy_settings is not none
  no_log: true
  check_mode: false
  register: pgproxy_apply
  changed_when: pgproxy_apply.stdout | default('') is search('"(changed|would_change)":true')
  failed_when: false

- name: Note whether pgproxy has refused it
  ansible.builtin.set_fact:
    pgproxy_refused: "{{ pgproxy_settings is not none and pgproxy_apply.rc | default(1) != 0 }}"

- name: Show the result and the warnings
  ansible.builtin.debug:
    msg: "{{ [(pgproxy_apply.stdout | from_json).done | default('')] + pgproxy_apply.stderr_lines }}"
  when: pgproxy_settings is not none and not pgproxy_refused
