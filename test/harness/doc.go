// Package harness runs the real programs for the test suites of this module: the queen binary, a
// real S3 gateway, a proxy between the two that can hold a request, and the two audits of the
// lake. It uses only loopback, and kills only processes it started.
//
// Assertions about Queen are in package e2e, not here. Read broker.go first.
package harness
