// Package console tests the web console in Chromium, and `queen status`, against real processes.
//
// It needs chromium on PATH. With SCREENSHOTS=directory, it saves a picture of each state.
// The directory must exist, and its path must be absolute. docs/images/console.png is healthy.png.
package console
