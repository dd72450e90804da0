name: Free disk space
description: Deletes SDKs that the project does not use. A runner may have only 14 GB free, which the test builds fill.
runs:
  using: composite
  steps:
  - shell: bash
    run: |
      sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup /opt/hostedtoolcache/CodeQL
      df -h .
