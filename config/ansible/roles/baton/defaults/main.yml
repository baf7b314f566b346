---
baton_package_file: ""
baton_local_settings: ""
