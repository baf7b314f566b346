---
- name: Install Baton
  ansible.builtin.import_tasks: install.yml

- name: Create the configuration directory
  ansible.builtin.file:
    path: /etc/baton
    state: directory
    mode: "0755"

# Replacing the key of a running cluster would separate its members.
- name: Install the cluster key
  ansible.builtin.copy:
    content: "{{ baton_cluster_key | trim }}\n"
    dest: /etc/baton/cluster.key
    mode: "0600"
    force: false
  no_log: true

- name: Install the local settings
  ansible.builtin.copy:
    content: |
      [this]
      name = {{ baton_name | default(inventory_hostname_short) | to_json }}
      managed_by = "Ansible"
      {{ baton_local_settings }}
    dest: /etc/baton/baton.local.toml
    mode: "0600"
  diff: false

- name: Validate and install the configuration
  ansible.builtin.copy:
    content: "{{ baton_configuration }}"
    dest: /etc/baton/baton.toml
    mode: "0600"
    validate: baton check %s
  diff: false

# In check mode, a new machine has no unit to inspect.
- name: Look for the installed agent
  ansible.builtin.stat:
    path: /usr/bin/baton
  register: baton_binary

- name: Start the agent
  ansible.builtin.systemd_service:
    name: baton
    state: started
    enabled: true
  register: baton_start
  when: baton_binary.stat.exists or not ansible_check_mode

# Unlike a handler, this comparison also completes a run that was interrupted before the reload.
- name: Compare the files with those that were last loaded
  ansible.builtin.command: sha256sum --check --status /var/lib/baton/ansible.sha256
  register: baton_loaded
  changed_when: false
  failed_when: false
  check_mode: false

# The reload returns when the agent has rejoined the cluster.
- name: Reload one agent at a time
  ansible.builtin.systemd_service:
    name: baton
    state: reloaded
  throttle: 1
  when: baton_loaded.rc != 0 and baton_start is not skipped and baton_start.status.ActiveState == "active"

- name: Record the files that were loaded
  ansible.builtin.shell: sha256sum /etc/baton/baton.toml /etc/baton/baton.local.toml >/var/lib/baton/ansible.sha256
  when: baton_loaded.rc != 0
  changed_when: true
