#!/usr/bin/env bash
# usage: test/stress.sh RUNS SECONDS PATTERN [PACKAGE...]
#
# Looks for flaky tests. Each top-level test that matches PATTERN runs up to RUNS times, as often as fits
# into SECONDS, but in each pass at least once with 1, 2 and 8 threads. The default packages are those
# whose tests link raft or the sink.
#
# There are two passes. The first runs six tests per core, which delays goroutines at random points.
# The second gives each test a core. That is slow, so it gets only 5 % of the runs and of the time.
#
# Each test has its own process, so that a panic or a hang hides no other failure. The output of a
# failed test stays in bin/stress.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
out=$PWD/bin/stress

runs=${1:?usage: test/stress.sh RUNS SECONDS PATTERN [PACKAGE...]} seconds=$2 pattern=$3
shift 3
go=${GO:-go}

# repeat PERCENT DIRECTORY TEST runs a test in batches, until it fails or has used up its share.
repeat() {
	local binary=$out/${2//\//-} threads=(1 2 8) goal=$((runs * $1 / 100)) milliseconds=$((seconds * $1 * 10))
	local log=$binary.$3.$1.log finished=0 batch=0 count=1 spent=0 took TIMEFORMAT=%3R
	cd "$2" || return

	while ((count > 0)); do
		local flags=(-test.run "^$3\$" -test.count "$count" -test.cpu "${threads[batch % 3]}")
		if ! took=$({ time "$binary" "${flags[@]}" -test.v -test.timeout 5m >"$log" 2>&1; } 2>&1); then
			echo "FAIL $2 $3 after $finished runs, with ${flags[*]:2}: $log" | tee -a "$out/results"
			return 1
		fi
		grep -q "^--- SKIP: $3 " "$log" && break
		((finished += count, batch += 1, spent += 10#${took//[.,]/} + 1))

		# Each number of threads gets one run, and then a third of the runs that still fit.
		if ((batch >= 3)); then
			local fit=$(((milliseconds - spent) * finished / spent)) batches=$((3 - batch % 3))
			((fit < goal - finished)) || fit=$((goal - finished))
			count=$(((fit + batches - 1) / batches))
		fi
	done

	rm "$log"
	echo "ok $2 $3 $finished runs in $spent ms" >>"$out/results"
}
export -f repeat
export out runs seconds

if (($#)); then
	packages=$("$go" list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' "$@") || exit
else
	packages=$("$go" list -test -f '{{.ImportPath}} {{join .Deps " "}} ' ./... |
		sed -nE 's,^([^ ]+)\.test .* (github.com/hashicorp/raft|queen/internal/sink)[ /].*,\1,p') || exit
fi

rm -rf "$out" && mkdir -p "$out"
for package in $packages; do
	dir=${package#queen/}
	"$go" test -c -vet=off -ldflags=-w -o "$out/${dir//\//-}" "$package" || exit
	"$out/${dir//\//-}" -test.list "$pattern" | sed -n "s|^Test|$dir Test|p" >>"$out/tests" || exit
done
[[ -s $out/tests ]] || { echo "no test matches $pattern" >&2 && exit 1; }

# pass TESTS-PER-CORE PERCENT repeats all tests. Sorting by name mixes the packages, and so the load.
pass() {
	local jobs=$(($1 * $(getconf _NPROCESSORS_ONLN)))
	echo "$(wc -l <"$out/tests") tests, $jobs at a time"
	sort -k 2 "$out/tests" | xargs -P "$jobs" -n 2 bash -c 'repeat "$@"' repeat "$2"
}

status=0
pass 6 95 || status=1
pass 1 5 || status=1

awk '$1 == "ok" {runs += $4} $1 == "FAIL" {failed++} END {print runs + 0, "runs passed,", failed + 0, "failed"}' "$out/results"
exit "$status"
