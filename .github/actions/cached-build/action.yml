name: Cached build
description: Restores the tools and the build of this commit. The first job saves them when it ends.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        git config --global --add safe.directory "$PWD"
        rustup component add clippy rustfmt
        # Cargo rebuilds whatever is older than its sources, and a checkout gives them the current time.
        find . -exec touch --no-dereference --date=2000-01-01 {} +
    - uses: actions/cache@v4
      with:
        key: build-${{ github.sha }}
        path: |
          target/debug
          /usr/local/cargo/bin
          /usr/local/cargo/.crates*
          /usr/local/cargo/registry
