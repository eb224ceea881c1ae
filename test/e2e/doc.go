// Package e2e holds the suites that run real processes: the broker as its users run it, a real S3
// gateway, kill -9, strace, real readers.
//
// Start with guide_test.go, which is the example of Queen MQ's guide; then crash_test.go and
// kill_test.go, which test exactly-once delivery. Package harness starts the processes.
//
// A test calls t.Parallel unless it keeps the cores busy for long, or has a tight time limit.
package e2e
