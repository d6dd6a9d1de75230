---
- name: Update the member {{ pgproxy_turn }}
  delegate_to: "{{ pgproxy_turn }}"
  check_mode: "{{ pgproxy_check_mode }}"
  block:
    - name: Restart pgproxy
      ansible.builtin.systemd:
        name: pgproxy
        state: restarted

    - name: Wait until the cluster is complete again
      ansible.builtin.command: pgproxy status --wait {{ pgproxy_wait }}
      changed_when: false
