---
- name: Wait for a complete cluster
  ansible.builtin.command: pgproxy status --wait {{ '0s' if ansible_check_mode else pgproxy_wait }} --cluster main -o json
  check_mode: false
  register: pgproxy_status
  changed_when: false
  failed_when: pgproxy_status.rc != 0 and not ansible_check_mode

- name: Read the installed version
  ansible.builtin.command: pgproxy version
  check_mode: false
  register: pgproxy_installed
  changed_when: false

# The running version decides, so an interrupted update continues in the next run.
- name: Compare it with the running version
  ansible.builtin.set_fact:
    pgproxy_outdated: "{{ pgproxy_member.version | default('') != pgproxy_installed.stdout.split()[1].rstrip(',') }}"
    pgproxy_holds_vip: "{{ pgproxy_member.vip | default([], true) | length > 0 }}"
  vars:
    pgproxy_member: >-
      {{ (pgproxy_status.stdout | from_json).watchdog.members | selectattr('address', 'match', pgproxy_pattern) | first }}
    pgproxy_pattern: '\[?{{ pgproxy_address | default(ansible_host) | regex_escape }}\]?:\d+$'

- name: Restart one host at a time, and the holder of the virtual IP last
  ansible.builtin.include_tasks: restart.yaml
  loop: >-
    {{ ansible_play_batch | map('extract', hostvars) | selectattr('pgproxy_outdated', 'defined') | selectattr('pgproxy_outdated')
    | sort(attribute='pgproxy_holds_vip') | map(attribute='inventory_hostname') }}
  loop_control:
    loop_var: pgproxy_turn

- name: Apply the shared configuration
  ansible.builtin.command:
    cmd: pgproxy config apply - -o json {{ '--dry-run' if ansible_check_mode else '' }}
    stdin: "{{ pgproxy_settings | default({}, true) | combine(pgproxy_clients, pgproxy_metrics, recursive=true) | to_nice_yaml }}"
  vars:
    pgproxy_clients: "{{ {} if pgproxy_client_networks is none else {'auth': {'networks': pgproxy_client_networks} } }}"
    pgproxy_metrics: "{{ {} if pgproxy_metrics_networks is none else {'metrics': {'networks': pgproxy_metrics_networks} } }}"
  when: pgproxy_settings is not none and inventory_hostname == ansible_play_batch[0]
  check_mode: false
  register: pgproxy_apply
  changed_when: pgproxy_apply.stdout is search('"(changed|would_change)":true')

- name: Admit the networks without replacing the shared configuration
  ansible.builtin.command:
    argv: >-
      {{ ['pgproxy', 'config', 'set', '-o', 'json', item.key ~ '=' ~ (item.value | to_json)] + (['--dry-run'] if ansible_check_mode else []) }}
  loop: "{{ {'auth.networks': pgproxy_client_networks, 'metrics.networks': pgproxy_metrics_networks} | dict2items }}"
  when: item.value is not none and pgproxy_settings is none and inventory_hostname == ansible_play_batch[0]
  check_mode: false
  register: pgproxy_admit
  changed_when: pgproxy_admit.stdout is search('"(changed|would_change)":true')
