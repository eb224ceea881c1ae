#!/usr/bin/env bash
# usage: steps.sh [-j JOBS] COMMAND...
#
# Runs the commands in order, JOBS at a time, and then prints the result, the duration and the CPU
# time of each. A failed command does not stop the others, but makes the exit status 1. With more
# than one job, the output of a command appears when that command has ended.
set -u

if [[ $1 == --step ]]; then # one command, started by xargs below
	dir=$2 jobs=$3 step=$4 out=$2/$$
	echo "==> $step"
	result=ok
	TIMEFORMAT='%0R %0U %0S'
	if ((jobs > 1)); then exec 3>"$out.log"; else exec 3>&1; fi
	{ time bash -c "$step" >&3 2>&3 3>&-; } 2>"$out.time" || result=FAIL
	read -r real user system < <(tail -1 "$out.time")
	printf '%-4s %5d s %5d s of CPU  %s\n' "$result" "$real" $((user + system)) "$step" >"$out.result"
	((jobs == 1)) || { cat "$out.log" && rm "$out.log"; }
	echo "<== $(<"$out.result")"
	cat "$out.result" >>"$dir/summary"
	[[ $result == ok ]]
	exit
fi

jobs=1
if [[ $1 == -j ]]; then
	jobs=$2
	shift 2
fi
dir=$(mktemp -d) || exit
# After an interruption, show what the unfinished commands have printed.
trap 'find "$dir" -name "*.log" -exec cat {} +; rm -r "$dir"' EXIT
status=0
printf '%s\0' "$@" | xargs -0 -n 1 -P "$jobs" "$0" --step "$dir" "$jobs" || status=1
echo
cat "$dir/summary"
printf '%10d s in total\n' "$SECONDS"
exit "$status"
