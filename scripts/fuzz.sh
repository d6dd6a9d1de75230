#!/usr/bin/env bash
# Runs each fuzz target in the given directories (by default, the whole repository) for the given time or number of
# inputs. A time limit can expire while go test minimizes an input, which go test reports as a failure. A count avoids
# that.
# usage: scripts/fuzz.sh 10m | scripts/fuzz.sh 10000x [DIR...]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
fuzztime=${1:?usage: scripts/fuzz.sh DURATION|COUNTx [DIR...]}
shift

count=0
while read -r dir; do
	names=$(grep -hoE '^func Fuzz\w+' "$dir"/*_test.go | cut -d' ' -f2)
	for name in $names; do
		echo "fuzz $dir $name for $fuzztime"
		go -C "$dir" test -vet=off -run '^$' -fuzz "^$name\$" -fuzztime "$fuzztime" .
		count=$((count + 1))
	done
done < <(grep -rlE --include='*_test.go' '^func Fuzz' "${@:-.}" | xargs -r -n1 dirname | sort -u)

if [ "$count" -eq 0 ]; then
	echo "no fuzz target found" >&2
	exit 1
fi
echo "fuzz: $count targets, $fuzztime each: ok"
