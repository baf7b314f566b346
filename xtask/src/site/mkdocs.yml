# `cargo xtask site` appends `nav`, which it derives from docs/README.md.
site_name: Baton
site_description: The manual of Baton, a high-availability daemon for Linux
docs_dir: pages
site_dir: html
use_directory_urls: false
strict: true

theme:
  name: material
  # The site loads nothing from other servers.
  font: false

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists
  - toc:
      permalink: true
      toc_depth: 3
      # These are the anchors that GitHub generates, so the same links work in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
