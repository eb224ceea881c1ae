// Package source is the first stage of the sink. It finds the new appends of a queue and passes
// their timestamps and sizes to the window stage. (An append is the records that one push put into
// one partition.) The source never reads payloads.
//
// The window stage may close a window only when no more records can arrive for that span of time.
// So the source reads up to a watermark: the log's safe time, minus a margin called the guard.
// Every append that this node has not applied yet will have a timestamp after the safe time. With a
// safe time of 12:00:10 and a guard of 5 s, the source passes on everything before 12:00:05.
//
// There are two readers:
//
//   - Headers is the source of one pipeline run. It reads from the queue's position up to the
//     watermark, and then ends. A program that mirrors one queue needs nothing else.
//   - Discovery serves a sink with thousands of queues, most of them idle. It polls the log once
//     for all queues, adds new appends to the open window of each idle queue, and asks for a
//     pipeline only when a window is due or the backlog is large. An idle queue costs one Feed and
//     no goroutine.
//
// A Feed is Discovery's state for one queue. The Feed makes sure that Discovery and a pipeline
// never fill the same window at the same time:
//
//	Watch(queue, window, start)
//	      |
//	      v                Done()
//	   running ---------------------------> idle: Discovery fills the window
//	      ^                                   |
//	      +-----------------------------------+
//	        start(): a window is due, or the backlog is large
//
// While the feed is running, the caller owns the window. The caller runs pipelines for as long as
// Feed.Fill reports work, retries after errors, and then calls Done. Feed.Close removes the queue
// in either state. The example shows this loop.
//
// Read window.Cutter next.
package source
