#!/usr/bin/env bash
# Looks for flaky tests: runs them COUNT times in random order, first one package at a time with no
# other load, and then while a busy loop runs on every core. A failed package prints its seed, and
# `go test -shuffle=SEED` repeats that order.
# usage: test/stress.sh COUNT [flag of go test ...] package ...
set -u
cd "$(dirname "$0")/.." || exit

count=${1:?usage: test/stress.sh COUNT [flag of go test ...] package ...}
shift
go_test=("${GO:-go}" test -short -vet=off -shuffle=on -count="$count" -timeout 2h)
status=0

echo "without load"
"${go_test[@]}" -p 1 "$@" || status=1

echo "with every core busy"
for _ in $(seq "$(getconf _NPROCESSORS_ONLN)"); do
	# The loop ends with this script, even if the script is killed.
	while kill -0 $$ 2>/dev/null; do :; done &
done
"${go_test[@]}" "$@" || status=1
exit "$status"
