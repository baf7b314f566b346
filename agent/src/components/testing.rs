//! Builds snapshots for the tests of components.
