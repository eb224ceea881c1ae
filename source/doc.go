// Package source finds new appends below the watermark and passes them to the window stage. The
// watermark is the log's safe time, read before the headers, minus the guard.
//
// The work is divided as follows:
//
//   - Discovery, one per sink (tenant), polls the log for changed queues. It keeps a Feed, without
//     a goroutine, for each queue that the sink runs on this node. It fills the feed's window from
//     append headers, and starts the queue's pipeline when a window is due or the backlog is large.
//   - Headers, one per running pipeline: the generator for stages.Source. It reads append headers
//     from the queue's position up to the watermark, cuts them into batches, and ends. It never
//     touches bodies.
//   - The sink owns the pipelines: start, run, errors, back-off, and the position. It asks
//     Feed.Fill whether another run is needed at once.
//
// The states of a Feed:
//
//	Watch(queue, window, start)
//	      |                                    Fill: is there anything to do?
//	      v                Done()
//	   running ---------------------------> idle       Discovery fills the window
//	      ^                                   |
//	      +-----------------------------------+
//	        start(), once: a window is due, or the backlog is large
//
//	feed.Close() at any time: unregistered, start is not called again
//
// So a queue never has more than one pipeline and one reader, and while it is idle or filling it
// costs only a Feed. A failed pipeline is started again at the poll after Done, which the sink
// calls when its back-off is over. See the example.
//
// The package is independent of leases, intents and the rules for closing windows. Read
// window.Cutter next.
package source
