---
# The package reloads a running agent, so the hosts are upgraded one at a time.
- name: Install the package from a repository
  ansible.builtin.package:
    name: baton
  throttle: 1
  when: not baton_package_file

- name: Copy the package file
  ansible.builtin.copy:
    src: "{{ baton_package_file }}"
    dest: /var/cache/baton{{ baton_package_file | splitext | last }}
    mode: "0644"
  when: baton_package_file | length > 0
  register: baton_copy

# In check mode, a new package file has not been copied.
- name: Install the .deb
  ansible.builtin.apt:
    deb: /var/cache/baton.deb
  throttle: 1
  when: baton_package_file.endswith(".deb") and not (ansible_check_mode and baton_copy is changed)

- name: Install the .rpm
  ansible.builtin.dnf:
    name: /var/cache/baton.rpm
    disable_gpg_check: true
  throttle: 1
  when: baton_package_file.endswith(".rpm") and not (ansible_check_mode and baton_copy is changed)
