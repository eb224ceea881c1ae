// Package stages is the runtime that connects stages into a pipeline. It also defines the values
// that flow between the stages of the S3 sink, and the memory budget that they share.
//
// Start with the example in example_test.go. The sink's own pipeline, in
// internal/sink/pipeline.go, is composed the same way:
//
//	source -> window -> intent -> sort -> encode -> upload -> commit
//
// # Relation to go-streams
//
// github.com/reugn/go-streams supplies only three interfaces: Source, Flow and Sink. None of its
// operators runs in production. They cannot return an error or be cancelled, and they panic on an
// element of the wrong type, whereas a failed upload or a lost lease must stop every stage, release
// its memory and report the cause. So the runtime is our own. Because it implements those
// interfaces, flows and sinks written for go-streams can still be connected to it.
package stages
