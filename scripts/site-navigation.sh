#!/usr/bin/env bash
# Prints the navigation of the site as mdBook's SUMMARY.md. Each section of docs/README.md from "Guide" on becomes a
# chapter without a page, which folds, and each page that it links to becomes a subchapter.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# mdBook copies the first chapter to index.html, so that chapter must be in the top directory.
printf '%s\n' '# Summary' '' '[Overview](README.md)' '[Contents](docs/README.md)' ''
awk '
BEGIN { listed["README.md"] = 1 }
/^## Guide$/ { begun = 1 }
!begun { next }
sub(/^## /, "") { print "- [" $0 "]()"; next }
{
	while (match($0, /\[[^]]+\]\([^)#]+\.md\)/)) {
		split(substr($0, RSTART + 1, RLENGTH - 2), link, /\]\(/)
		$0 = substr($0, RSTART + RLENGTH)
		page = "docs/" link[2]
		sub(/^docs\/\.\.\//, "", page)
		if (!listed[page]++) print "  - [" link[1] "](" page ")"
	}
}' docs/README.md
