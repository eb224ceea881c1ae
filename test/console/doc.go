// Package console tests the web console in Chromium, and `queen status`, against real processes.
//
// It needs chromium on PATH. With SCREENSHOTS=directory, it saves a picture of each state.
package console
