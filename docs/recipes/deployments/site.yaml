- name: Release the shop
  hosts: all
  gather_facts: false
  tasks:
    - name: Refuse to run without the lock
      ansible.builtin.assert:
        that: lookup('env', 'COTERIE_LOCK') is match('deploy/')
        fail_msg: run this playbook with ./deploy

    - name: Migrate the database
      ansible.builtin.command: migrate --token {{ lookup('env', 'COTERIE_FENCING_TOKEN') }}
      run_once: true
