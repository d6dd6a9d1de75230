#!/usr/bin/env bash
# Builds the manual as a static site in bin/site. It uses the mdBook 0.5 in PATH, or else unpacks conda-forge's into
# bin/mdbook, which needs micromamba.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

PATH=$PWD/bin/mdbook/bin:$PATH
if [[ $(mdbook --version 2>/dev/null) != 'mdbook v0.5.'* ]]; then
	if ! command -v micromamba >/dev/null; then
		echo "site: install mdBook 0.5, or micromamba so that this script can fetch it" >&2
		exit 1
	fi
	micromamba create -q -y -p "$PWD/bin/mdbook" --override-channels -c conda-forge mdbook=0.5.2
fi

# The pages keep their paths, so that their relative links work in the repository and on the site.
book=$(mktemp -d)
trap 'rm -rf "$book"' EXIT
mkdir "$book/src"
cp -r --parents ./*.md LICENSE docs deploy/grafana deploy/prometheus/pgproxy.rules.yml "$book/src"
cp packaging/site/* "$book"
scripts/site-navigation.sh >"$book/src/SUMMARY.md"
mdbook build --dest-dir "$PWD/bin/site" "$book"
echo "Open file://$PWD/bin/site/index.html"
