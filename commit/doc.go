// Package commit implements the sink's exactly-once protocol on the broker's KV store. A lease
// gives one process ownership of a queue, a fence guards each of its writes, an intent fixes a
// window before it is uploaded, and the commit pointer advances once the whole window is in the
// bucket.
//
//	Lease.Acquire
//	Ledger.Recover   read the start entry, the commit pointer and any open intent
//	IntentStage      write [fence, intent], wait until it is applied locally, list the window
//	                 (other packages sort, encode and upload it)
//	CommitStage      write [fence, commit pointer]
//
// Invariants (contract S3 to S6, B1, B2):
//
//   - Every write of start entry, intent or pointer is one batch of two required operations: the
//     lease entry rewritten at the version this node wrote last, and the target entry at the
//     version it saw last.
//   - After an unknown outcome or a failed precondition, all entries are read back through the log
//     to determine what happened. See Ledger.
//   - At most one intent is open: the intent of window k+1 waits for the commit of window k.
//   - A window is listed after its intent, from a view in which that intent is the open one,
//     whether it is written for the first time or redone.
//
// Presence entries record which nodes are alive. Package sink uses them to distribute the queues.
//
// Start reading at Ledger, then IntentStage and CommitStage. DESIGN.md gives the rationale.
package commit
