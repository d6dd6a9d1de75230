#!/usr/bin/env bash
# Recreates the README's picture of the status page: it starts the demo, cuts off the primary's host and
# takes a screenshot during the failover. It needs root and Debian's package chromium.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
CGO_ENABLED=0 go build -trimpath -o bin/tools/ ./test/screenshot
make demo DEMO_EXEC='bin/tools/screenshot docs/images/status-page.png'
