#!/usr/bin/env bash
# Runs each argument as a command, then prints the result and duration of each. A failed step does
# not stop the later ones, but makes the exit status 1.
set -u

status=0
summary=()
for step in "$@"; do
	echo "==> $step"
	start=$SECONDS
	result=ok
	if ! bash -c "$step"; then
		result=FAIL
		status=1
	fi
	line=$(printf '%-4s %5d s  %s' "$result" $((SECONDS - start)) "$step")
	echo "<== $line"
	summary+=("$line")
done
printf '%s\n' "" "${summary[@]}"
printf '%10d s  total\n' "$SECONDS"
exit "$status"
