name: All tests
on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - id: list
        run: echo "parts=$(make -s parts | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"
  part:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-latest
    # The tests use Debian's packages, and create network namespaces and loop devices.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init --shm-size 2g
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: git config --global --add safe.directory "$PWD"
      - if: contains(fromJSON('["helm", "conversion", "more-versions", "restores", "site"]'), matrix.part) || startsWith(matrix.part, 'major') || endsWith(matrix.part, 'lives')
        uses: mamba-org/setup-micromamba@v2
      - run: make test-all ALL=1 PART=${{ matrix.part }}
