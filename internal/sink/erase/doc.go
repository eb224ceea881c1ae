// Package erase removes named records from the log, the objects and the Iceberg table of a queue. It overwrites
// objects that have no other copy, so read "Erasure" in docs/internals/guarantees.md before you change it.
//
// Any node stores a request in the queue's sinkstate.Erasure entry. The queue's owner does the rest, in slices
// of about 20 seconds. After each slice, the entry says where the next one continues, on whichever node.
//
//	entry.go    takes requests and confirmations; input.go stores the names of the records
//	eraser.go   takes the steps, and decides what an error means; memory.go reserves their memory
//	locate.go   finds the windows of the records; batch.go works on several windows at once
//	check.go    looks for the records before anything is changed
//	window.go   changes the manifest and the objects of one window
//	table.go    replaces the files that the table lists
//	file.go     downloads and uploads a file; rows.go reads its rows, and copy.go writes those that stay
//
// The tests need a whole node:
//
//	go test ./internal/node -run Eras
package erase
