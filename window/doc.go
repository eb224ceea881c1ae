// Package window divides a queue's records into windows, and sorts the records of each window.
//
// A window is all records of a queue in a span of time, and usually becomes one object in the
// bucket. Large objects are cheap to store and query, but a record is not in the lake until its
// window closes. Rules sets the balance: for example, close at 128 MiB, after 5 minutes or at the
// full hour, whichever comes first.
//
// The package provides two steps:
//
//   - Cutter gets timestamps and sizes from package source, and emits the bounds of each window.
//   - SortJob runs after package commit has listed a window's appends. (An append is the records
//     that one push put into one partition.) SortJob orders the list by partition and offset.
//
// Neither step reads a clock or the log, so the same input always gives the same windows. Each
// closing rule has a worked example in testdata/transcripts.
package window
