#!/usr/bin/env bash
# Runs every fuzz target of the module for a time each, FUZZERS (default 2) side by side with one worker each, and prints a line a target. What
# fails is printed whole, and its input is left in testdata/fuzz of the package: it belongs in the commit that mends it.
# usage: test/fuzz.sh TIME [package folder ...], with TIME as timeout of GNU coreutils takes it: 60s, 5m, 2h
set -euo pipefail
cd "$(dirname "$0")/.."

time=${1:?usage: test/fuzz.sh TIME [package folder ...]}
shift
packages=("$@")
if ((${#packages[@]} == 0)); then
	mapfile -t packages < <(go list -f '{{.Dir}}' ./... | sed "s|^$PWD/||" | while read -r dir; do
		if grep -qs '^func Fuzz' "$dir"/*_test.go; then echo "$dir"; fi
	done)
fi
bins=$(mktemp -d)
trap 'rm -rf "$bins"' EXIT

# one FOLDER TARGET: the binary is built once a package, so that two targets of it do not build it twice. By default the search for the shortest
# input with the same coverage may take a minute, which here is all there is.
#
# The time ends with an interrupt, not with -test.fuzztime. At that deadline Go's fuzzer may wake before the context of its workers is cancelled, and then
# reports "context deadline exceeded" as a failure of the target (Go 1.26, internal/fuzz.CoordinateFuzzing). An interrupt has no such race. But it is
# also a pass if nothing has run yet, or while a failing input is being minimized, so a target must have run inputs and must have left none behind.
one() {
	local out bin cache kept execs
	bin=$BINS/${1//\//-}
	cache=$(go env GOCACHE)/fuzz/$(go list "./$1")
	cd "$1" || return 1
	kept=$(echo "testdata/fuzz/$2"/*)
	if ! out=$(timeout --foreground --preserve-status --signal INT --kill-after 2m "$TIME" \
		"$bin" -test.run '^$' -test.fuzz "^$2\$" -test.fuzzminimizetime 2s -test.fuzzcachedir "$cache" -test.parallel 1 2>&1); then
		printf 'FAIL  %-20s %s\n%s\n' "$1" "$2" "$out"
	elif [[ $(echo "testdata/fuzz/$2"/*) != "$kept" ]]; then
		printf 'FAIL  %-20s %s left a failing input in testdata/fuzz\n%s\n' "$1" "$2" "$out"
	elif ! execs=$(grep -oE 'execs: [1-9][0-9]*|baseline coverage: [1-9][0-9/]*' <<<"$out"); then
		printf 'FAIL  %-20s %s ran no input in %s\n%s\n' "$1" "$2" "$TIME" "$out"
	else
		printf 'ok    %-20s %-20s %s, %s\n' "$1" "$2" "$TIME" "$(tail -1 <<<"$execs")"
		return 0
	fi
	return 1
}
export -f one
export BINS=$bins TIME=$time

for package in "${packages[@]}"; do
	go test -c -fuzz . -o "$bins/${package//\//-}" "./$package"
	grep -ho '^func Fuzz[A-Za-z0-9_]*' "$package"/*_test.go | sed "s|^func |$package |" >>"$bins/targets"
done
echo "$(wc -l <"$bins/targets") fuzz targets, $time each"
xargs -P "${FUZZERS:-2}" -n 2 bash -c 'one "$0" "$1"' <"$bins/targets"
