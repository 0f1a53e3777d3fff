name: Set up the test environment
description: Installs Python and every server that the tests need on Ubuntu. With CI=true, a missing server fails its tests.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v5
      with:
        python-version: "3.11"
        cache: pip
        cache-dependency-path: requirements-dev.lock

    # The test matrix installs other Pythons and servers with it, and skips those rows without it.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        micromamba-binary-path: ${{ runner.temp }}/bin/micromamba

    # Service containers would not do: tests that kill or reconfigure a server start their own from these programs.
    # The runner image has Google Chrome, which the browser tests accept.
    - name: Install the servers
      shell: bash
      run: |
        echo "$RUNNER_TEMP/bin" >> "$GITHUB_PATH"
        sudo apt-get update
        sudo DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
          mariadb-server pgbouncer postgresql rabbitmq-server redis-server
        sudo systemctl stop mariadb pgbouncer postgresql redis-server
        sudo systemctl start rabbitmq-server
        sudo rabbitmqctl await_startup
