#!/usr/bin/env bash
# Runs every fuzz target for TIME (such as 60s or 5m), FUZZERS at a time (default 2). A failing input
# is left in the package's testdata/fuzz; commit it with the fix.
# usage: test/fuzz.sh TIME [package directory ...]
set -euo pipefail
cd "$(dirname "$0")/.."
export CGO_ENABLED=0 # as in the Makefile

time=${1:?usage: test/fuzz.sh TIME [package directory ...]}
shift
packages=("$@")
if ((${#packages[@]} == 0)); then
	mapfile -t packages < <(go list -f '{{.Dir}}' ./... | sed "s|^$PWD/||" | while read -r dir; do
		if grep -qs '^func Fuzz' "$dir"/*_test.go; then echo "$dir"; fi
	done)
fi
bins=$(mktemp -d)
trap 'rm -rf "$bins"' EXIT

# fuzz_target DIRECTORY TARGET runs one target from the package's prebuilt test binary.
#
# The run is ended by an interrupt, not by -test.fuzztime: at that deadline Go's fuzzer has a race
# that reports "context deadline exceeded" as a failure (Go 1.26, internal/fuzz.CoordinateFuzzing).
# An interrupted run also passes if nothing has run yet, or while a failing input is being
# minimized, so both cases are checked here.
fuzz_target() {
	local out bin cache corpus execs
	bin=$BINS/${1//\//-}
	cache=$(go env GOCACHE)/fuzz/$(go list "./$1")
	cd "$1" || return 1
	corpus=$(echo "testdata/fuzz/$2"/*)
	if ! out=$(timeout --foreground --preserve-status --signal INT --kill-after 2m "$TIME" \
		"$bin" -test.run '^$' -test.fuzz "^$2\$" -test.fuzzminimizetime 2s -test.fuzzcachedir "$cache" -test.parallel 1 2>&1); then
		printf 'FAIL  %-20s %s\n%s\n' "$1" "$2" "$out"
	elif [[ $(echo "testdata/fuzz/$2"/*) != "$corpus" ]]; then
		printf 'FAIL  %-20s %s left a failing input in testdata/fuzz\n%s\n' "$1" "$2" "$out"
	elif ! execs=$(grep -oE 'execs: [1-9][0-9]*|baseline coverage: [1-9][0-9/]*' <<<"$out"); then
		printf 'FAIL  %-20s %s ran no input in %s\n%s\n' "$1" "$2" "$TIME" "$out"
	else
		printf 'ok    %-20s %-20s %s, %s\n' "$1" "$2" "$TIME" "$(tail -1 <<<"$execs")"
		return 0
	fi
	return 1
}
export -f fuzz_target
export BINS=$bins TIME=$time

for package in "${packages[@]}"; do
	go test -c -fuzz . -o "$bins/${package//\//-}" "./$package"
	grep -ho '^func Fuzz[A-Za-z0-9_]*' "$package"/*_test.go | sed "s|^func |$package |" >>"$bins/targets"
done
echo "$(wc -l <"$bins/targets") fuzz targets, $time each"
xargs -P "${FUZZERS:-2}" -n 2 bash -c 'fuzz_target "$0" "$1"' <"$bins/targets"
