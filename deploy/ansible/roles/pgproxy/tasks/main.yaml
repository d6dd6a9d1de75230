---
- name: Check the variables
  ansible.builtin.assert:
    that:
      - ansible_facts.pkg_mgr == "apt"
      - pgproxy_secret | length > 0
      - ansible_forks >= ansible_play_batch | length
    fail_msg: The role needs apt, pgproxy_secret, and a fork for each host (--forks), because the hosts wait for each other.
    quiet: true

- name: Install the packages
  ansible.builtin.import_tasks: install.yaml

# With --check, the package has not been installed.
- name: Set up the cluster
  when: not (ansible_check_mode and pgproxy_install_needed)
  block:
    - name: Form the cluster
      ansible.builtin.import_tasks: form.yaml

    - name: Maintain the cluster
      ansible.builtin.import_tasks: maintain.yaml
      when: not (ansible_check_mode and pgproxy_form is changed)
