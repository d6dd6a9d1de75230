---
- name: Update the member {{ pgproxy_turn }}
  when: inventory_hostname == pgproxy_turn
  any_errors_fatal: true
  block:
    - name: Restart pgproxy
      ansible.builtin.systemd:
        name: pgproxy
        state: restarted

    - name: Wait until the cluster is complete again
      ansible.builtin.command: pgproxy status --wait {{ pgproxy_wait }}
      changed_when: false
