---
argument_specs:
  main:
    short_description: Install, configure and upgrade Baton without interrupting its clients
    options:
      baton_cluster_key:
        description: The contents of a key file from `baton key generate`. An existing key is never replaced.
        type: str
        required: true
        no_log: true
      baton_configuration:
        description: The contents of baton.toml without [this]. Its `key_file` must be /etc/baton/cluster.key.
        type: str
        required: true
        no_log: true
      baton_local_settings:
        description: Further lines for this host's [this] section.
        type: str
        no_log: true
      baton_package_file:
        description: A .deb or .rpm on the control node. Without it, the package comes from the host's repositories.
        type: str
