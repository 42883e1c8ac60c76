# Each ecosystem gets one pull request a month. An incompatible update of a crate gets its own.
version: 2
updates:
  - package-ecosystem: cargo
    directories: [/, /tests/fuzz, /crates/host/link/generator]
    schedule:
      interval: monthly
    groups:
      crates:
        update-types: [minor, patch]

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]

  - package-ecosystem: npm
    directories: [/helm/monitoring, /tests/services/azure, /tests/browser, /tests/services/evm, /tests/services/watcher]
    schedule:
      interval: monthly
    groups:
      test-tools:
        patterns: ["*"]
