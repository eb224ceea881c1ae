// Package stages connects processing steps into a pipeline. A step is a Stage: it takes one value
// at a time and emits any number of values. The Pipeline runs each stage on its own goroutine,
// keeps the values in order, and stops all stages at the first error.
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
//	upload  upload   *Uploaded  send the objects to the bucket, then the manifest
//	commit  commit              store in the log that the window is complete
//
// This package defines the values in the third column, and the Budget that limits the memory of all
// pipelines together. Some of these values describe appends. An append is the records that one push
// put into one partition.
//
// The package example shows the runtime alone. examples/csv composes the seven stages with a format
// of its own, and docs/stages.md gives the two rules that keep such a pipeline exactly-once.
//
// # Relation to go-streams
//
// Source, Via and Sink return the interfaces of github.com/reugn/go-streams, so a go-streams
// operator can stand between any two stages. Queen's own sink uses no such operator. A failed
// upload or a lost sink lease must stop every stage, release its memory and report the cause, but
// go-streams operators cannot return an error or be cancelled.
package stages
