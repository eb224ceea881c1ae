// Package window cuts a queue's appends into windows and puts a window's appends in the order of
// its object.
//
// It is pure: batches, watermarks and requests to close go in, and windows come out. It reads
// neither a clock nor the log. Package source feeds it, and package commit writes the intent of
// each window. Each closing rule has a transcript in testdata. Read Cutter first, then Sort.
package window
