---
- name: Check the variables
  ansible.builtin.assert:
    that:
      - ansible_facts.pkg_mgr == "apt"
      - pgproxy_secret | length > 0
      - ansible_forks >= ansible_play_batch | length
    fail_msg: The role needs apt, pgproxy_secret, and a fork for each host (--forks), because the hosts wait for each other.
    quiet: true

# ansible_check_mode reflects only --check, and not the keyword check_mode of a play, a block or a role.
- name: Run a command that check mode skips
  ansible.builtin.command: echo real
  register: pgproxy_probe
  changed_when: false

- name: Note the mode
  ansible.builtin.set_fact:
    pgproxy_check_mode: "{{ pgproxy_probe.stdout | default('') != 'real' }}"
    pgproxy_host: {}

- name: Install the packages
  ansible.builtin.import_tasks: install.yaml

# In check mode, the package has not been installed.
- name: Set up this host
  when: not (pgproxy_check_mode and pgproxy_install_needed)
  block:
    - name: Form the cluster
      ansible.builtin.import_tasks: form.yaml

    - name: Describe the member
      ansible.builtin.import_tasks: describe.yaml
      when: not (pgproxy_check_mode and pgproxy_form is changed)

# Only the strategy linear keeps the hosts in step. Under every strategy, exactly one host is the last in this group. It
# does the remaining work for all hosts, one step after the other.
- name: Note that this host is ready
  ansible.builtin.group_by:
    key: pgproxy_ready
  throttle: 1
  changed_when: false

- name: Maintain the cluster
  ansible.builtin.include_tasks: maintain.yaml
  when: pgproxy_ready | length == pgproxy_batch | length and pgproxy_ready | last == inventory_hostname and pgproxy_hosts | length > 0
  vars:
    pgproxy_batch: "{{ ansible_play_batch | select('in', groups[pgproxy_group]) | list }}"
    pgproxy_ready: "{{ groups.pgproxy_ready | select('in', pgproxy_batch) | list }}"
    pgproxy_hosts: "{{ pgproxy_batch | map('extract', hostvars, 'pgproxy_host') | select | list }}"

- name: Report the failure of pgproxy form
  ansible.builtin.fail:
    msg: "{{ pgproxy_form.stderr_lines[-5:] if pgproxy_form.stderr | default('') else pgproxy_form.msg }}"
  when: pgproxy_form is failed
