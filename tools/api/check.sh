#!/bin/sh
# Compares the Go API that docs/api.md promises with the baseline in this directory, and fails on an incompatible change.
# With -write, it records the baseline instead. Run it through make, whose -trimpath keeps local paths out of the baseline.
#
# usage: tools/api/check.sh APIDIFF [-write]
set -eu

apidiff=$1
module=github.com/pgproxy/pgproxy

# These names are the server side of package pcp. They may change, and so may their fields and methods.
server='Answer|Cluster|Config|CutOffAfter|Default|Deps|HookResult|MaxMoveDrain|MemberStatus|New|NewTakeoverPlan|Nodes'
server="$server|Pgpool[A-Za-z0-9]*|Reloaded|Server|SharedDeps|Token|WatchdogStatus"

exported=$(mktemp)
trap 'rm -f "$exported"' EXIT
status=0
for package in pcp pcp/page; do
	baseline=$(dirname "$0")/$(basename $package).gz
	if [ "${2-}" = -write ]; then
		"$apidiff" -w "$exported" $module/$package
		gzip -9n <"$exported" >"$baseline"
		continue
	fi
	gzip -d <"$baseline" >"$exported"
	# apidiff exits with 0 even if it finds a change. It prints a line for each, such as "- (*Client).Nodes: removed".
	changes=$("$apidiff" -incompatible "$exported" $module/$package)
	if [ $package = pcp ]; then
		changes=$(printf '%s\n' "$changes" | sed -E "/^- (\(\*)?($server)[).:]/d")
	fi
	if [ -n "$changes" ]; then
		printf 'incompatible changes to the Go API of %s:\n%s\n' $package "$changes" >&2
		status=1
	fi
done
exit $status
