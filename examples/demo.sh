#!/bin/sh
# Runs the example of Queen MQ's guide: three records go to two partitions of a queue, and from
# there into a bucket, as one object and its manifest. `make demo` runs this script.
#
# Usage: examples/demo.sh PATH-OF-QUEEN [DIRECTORY]
set -eu
PATH="$(cd "$(dirname "$1")" && pwd):$PATH"
dir=${2:-$(mktemp -d "${TMPDIR:-/tmp}/queen-demo-XXXXXX")}
cd "$dir"

# The demo must not reach a broker or a bucket that this shell is set up for.
for name in $(env | sed -nE 's/^((QUEEN|JWT)_[A-Z0-9_]*)=.*/\1/p'); do
	unset "$name"
done

# run prints a command, and runs it.
run() {
	printf '\n$ %s\n' "$1"
	eval "$1"
}

echo "Starting a broker and a local S3 store in $dir"
PORT=0 QUEEN_KAFKA_PORT=0 QUEEN_S3_QUEUES=orders QUEEN_S3_FORMAT=jsonl QUEEN_S3_MAX_WINDOW_MS=300000 \
	queen dev --s3-port 0 >banner.txt &
queen=$!
trap 'kill "$queen" 2>/dev/null && wait "$queen"' EXIT
trap 'exit 130' INT TERM
until grep -qs Ctrl-C banner.txt; do
	kill -0 "$queen" 2>/dev/null || exit 1
	sleep 0.1
done
QUEEN_BROKER=$(sed -n 's|^ *Console *\(.*\)/$|\1|p' banner.txt)
export QUEEN_BROKER

push() { run "queen push orders --partition $1 '$2'"; }
push cust-1 '{"order":1,"status":"new","total":42.00}'
push cust-2 '{"order":2,"status":"new","total":17.50}'
push cust-1 '{"order":1,"status":"paid","total":42.00}'
run 'queen sink flush orders --timeout 1m'
run 'find queen-dev/lake -type f | sort'
run 'cat queen-dev/lake/queen/_queen/*/*/windows/*.json; echo'
run 'queen lake cat queen-dev/lake'
run "queen lake verify queen-dev/lake --broker $QUEEN_BROKER"

printf '\nThe lake stays in %s/queen-dev/lake. To keep a broker running, use `make dev`.\n' "$dir"
