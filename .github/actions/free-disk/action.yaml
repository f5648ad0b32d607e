name: Free disk space
description: >-
  Removes preinstalled SDKs that Umbel does not use. GitHub guarantees only 14 GB of free disk, and the frameworks alone
  take 7 GB. Self-hosted runners are left alone.

runs:
  using: composite
  steps:
    - if: runner.environment == 'github-hosted' && runner.os == 'Linux'
      shell: bash
      run: |
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup /usr/share/swift /usr/lib/jvm \
          /opt/hostedtoolcache/CodeQL /usr/local/julia* /usr/local/share/powershell /usr/local/share/chromium \
          /opt/az /opt/google /opt/microsoft /usr/lib/google-cloud-sdk
        docker image prune --all --force
        df -h /
