// Package stages connects processing steps into a pipeline. A step is a function that turns one
// value into another (see Map), or a Stage, which may emit any number of values. The Pipeline runs
// each step on its own goroutine, keeps the values in order, and stops all steps at the first error.
//
// Queen's S3 sink is such a pipeline. The sink mirrors a queue to a bucket one window at a time,
// where a window is all records of the queue in a span of time:
//
//	stage   package  emits      task
//	source  source   Batch      read the timestamps and sizes of new records
//	window  window   Window     decide where each window ends
//	intent  commit   *Job       store the window's bounds in the log, and list its records
//	sort    window   *Job       order the list by partition and offset
//	encode  encode   Chunk      read the records and write them in a file format
//	upload  upload   Pending    send the bytes to the bucket
//	upload  upload   *Uploaded  complete the last object, then send the manifest
//	commit  commit              store in the log that the window is complete
//
// This package defines the values in the third column (except upload.Pending), and the Budget that
// limits the memory of all pipelines together. Some of these values describe appends. An append
// is the records that one push put into one partition.
//
// The package example shows the runtime alone. examples/csv composes the same stages with a format
// of its own, and docs/stages.md gives the two rules that keep such a pipeline exactly-once.
//
// # Relation to go-streams
//
// Source, Via, Map and Sink return the interfaces of github.com/reugn/go-streams, so an operator of
// that library can stand between two stages. Map is the library's FlatMap with errors and
// cancellation, and the sink runs window.SortJob and upload.Finish on it.
//
// The other stages need more than a function from one value to the next: the encoder streams its
// output, the intent stage continues after it has emitted a job, and the upload keeps state between
// chunks. The library's windows store their elements and take no watermark, whereas ours store only
// sizes and close by the log's clock.
package stages
