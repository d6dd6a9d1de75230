---
# One host runs this file. pgproxy_hosts has the result of describe.yaml for each member in the play.
- name: Choose a member that responds
  ansible.builtin.set_fact:
    pgproxy_contact: "{{ (pgproxy_hosts | sort(attribute='silent') | first).name }}"
    pgproxy_outdated: []

# The settings come first, because they may repair a problem.
- name: Apply the settings
  ansible.builtin.include_tasks: settings.yaml

- name: Update the members
  when: pgproxy_hosts | rejectattr('formed') | list | length == 0
  delegate_to: "{{ pgproxy_contact }}"
  block:
    - name: Wait for a cluster without problems, at most {{ pgproxy_wait }}
      ansible.builtin.command: pgproxy status --wait {{ '0s' if pgproxy_check_mode or pgproxy_refused else pgproxy_wait }}
      check_mode: false
      register: pgproxy_health
      changed_when: false
      failed_when: pgproxy_health.rc != 0 and not (pgproxy_check_mode or pgproxy_refused)

    - name: Read the running versions
      ansible.builtin.command: pgproxy status --cluster main -o json
      when: pgproxy_health.rc == 0
      check_mode: false
      register: pgproxy_status
      changed_when: false

    # The running version decides, so an interrupted update continues in the next run.
    - name: Compare them with the installed versions
      ansible.builtin.set_fact:
        pgproxy_outdated: "{{ pgproxy_outdated + [{'name': item.name, 'vips': pgproxy_member.vip | default([], true) | length}] }}"
      when: pgproxy_health.rc == 0 and pgproxy_member.version | default('') != item.version
      loop: "{{ pgproxy_hosts }}"
      loop_control:
        label: "{{ item.name }}"
      vars:
        pgproxy_member: >-
          {{ (pgproxy_status.stdout | from_json).watchdog.members | selectattr('address', 'match', pgproxy_pattern) | first }}
        pgproxy_pattern: '\[?{{ item.address | regex_escape }}\]?:\d+$'

- name: Restart one host at a time, and the holder of the virtual IP last
  ansible.builtin.include_tasks: restart.yaml
  loop: "{{ pgproxy_outdated | sort(attribute='vips') | map(attribute='name') | list }}"
  loop_control:
    loop_var: pgproxy_turn

- name: Apply the settings again, because the earlier release may not have known a key
  ansible.builtin.include_tasks: settings.yaml
  when: pgproxy_refused and pgproxy_outdated | length > 0

- name: Report that pgproxy has refused the settings
  ansible.builtin.fail:
    msg: "{{ pgproxy_apply.stderr_lines | default([], true) or 'pgproxy config apply could not be run' }}"
  when: pgproxy_refused
